"""SIGKILL of a supervisor, a node or ``sotbus run`` around a job's end: one notice, never two and never none.

The first tests kill between any two system calls, and then start the next node. For a node they skip the calls that
leave no trace on disk. The other tests use real processes, and cause one fault at a chosen step.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import sys
from collections.abc import Callable
from functools import partial
from itertools import groupby
from pathlib import Path

import pytest
from faults.aftermath import by_another_process, in_order
from faults.full_disk import FullDisk
from faults.killpoints import TRACELESS, KillPoint, uncounted
from faults.survival import survive
from support.agents import Agent, Bench, U, V
from support.federation import Federation
from support.job_node import JobNode
from support.jobs import listed, only_notice, read_mail, until_notice
from support.node_world import NodeWorld
from support.paths import TESTS
from support.phone import with_phone
from support.world import ENTRY, WAIT_S, World, until

from sotbus.bus.jobs.source import JobKind
from sotbus.bus.jobs.supervisor import Supervisor
from sotbus.machine import system
from sotbus.machine.processes import stat_fields
from sotbus.protocols import JobStatus
from sotbus.testing import FakeScheduler

pytestmark = [pytest.mark.faults, pytest.mark.slow]

TRUE, UNKNOWN = "failed 3", "unknown None"
"""The outcome and exit status in a notice. Every job here exits with status 3."""


def saved_state(world: World, first_life: Callable[[JobNode], object] = id) -> Callable[[], None]:
    """Build the state of a node whose session ``U`` is this process, and return the function that restores it."""
    state, template, agent = world.base / "state", world.base / "template", os.getpid()

    def build() -> None:
        node = JobNode(world)
        node.register(U, agent)
        first_life(node)
        node.close()

    def restore() -> None:
        shutil.rmtree(state)
        shutil.copytree(template, state)

    by_another_process(build)
    shutil.copytree(state, template, ignore=shutil.ignore_patterns("bell"))
    return restore


def supervise(node: JobNode) -> Supervisor:
    """Start a job of ``U`` with this process as its supervisor, and wait until its command has exited."""
    job, folder = node.track(U, JobKind.RUN, JobStatus("")), node.folder
    os.makedirs(folder.root, 0o700, exist_ok=True)
    os.mkfifo(folder.bell)
    os.open(folder.bell, os.O_RDWR)  # as a running node does
    paths = {"log": folder.log(job.id), "status": folder.status(job.id), "bell": folder.bell}
    command = ["/bin/sh", "-c", "echo loss is nan; exit 3"]
    supervisor = Supervisor(
        {**paths, "system": system.SOURCE, "id": job.id, "command": command, "environ": [], "umask": 0o022},
        signals=os.pipe()[0],
    )
    supervisor.start()
    os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
    return supervisor


def only_result(node: JobNode, session: str) -> str:
    """Run a node until it has told ``session``, check that this has one notice, and return the job's result in it."""
    node.serve_until_told(session)
    (line,) = node.unread(session)
    assert node.store.read("SELECT count(*) FROM notices") == [(1,)]
    result = "{outcome} {exit_status}".format(**line["sotbus"]["notice"])
    assert line["msg"].endswith("| loss is nan") == (
        result == TRUE and line["sotbus"]["notice"]["source"] == JobKind.RUN
    )
    return result


def sweep_node(
    name: str,
    a_life: Callable[[], None],
    prepare: Callable[[], None],
    next_node: Callable[[], JobNode],
    told: str = U,
    first_told: str = U,
) -> None:
    """Kill a node at each step of a notice to ``first_told``, and check that only ``told`` has it afterwards."""
    stages = set()

    def next_life() -> str:
        node = next_node()
        stored = node.store.read("SELECT state FROM notices WHERE target = ?", [first_told])
        stage = f"{stored[0][0] if stored else 'none'}, {len(node.unread(first_told))} filed"
        assert only_result(node, told) == TRUE
        assert len(node.unread(U) + node.unread(V)) == 1
        return stage

    survive(name, a_life, prepare, lambda _: stages.add(by_another_process(next_life)), TRACELESS)
    assert stages == {"none, 0 filed", "pending, 0 filed", "pending, 1 filed", "unread, 1 filed"}


def test_a_killed_supervisor_gives_one_notice_with_the_true_outcome_or_an_unknown_one(shm_world: World) -> None:
    results = []

    def a_life() -> None:
        with uncounted():
            node = JobNode(shm_world)
            supervisor = supervise(node)
            node.close()
        supervisor.finish()

    def check(_: KillPoint) -> None:
        results.append(by_another_process(lambda: only_result(JobNode(shm_world), U)))

    made = survive("a supervisor, from its command's exit", a_life, saved_state(shm_world), check)
    assert [result for result, _ in groupby(results)] == [UNKNOWN, TRUE]
    known_from = results.index(TRUE)
    assert made[known_from - 1] == "rename"
    assert in_order(["write", "fsync", "fsync"], made[known_from:])  # the bell rings only after that


@pytest.mark.parametrize("told", [U, V], ids=["same conversation", "cleared before the restart"])
def test_a_node_killed_after_the_bell_files_one_notice(shm_world: World, told: str) -> None:
    agent = os.getpid()

    def a_life() -> None:
        with uncounted():
            node = JobNode(shm_world)
            supervise(node).finish()
        node.serve_until_told(U)

    def next_node() -> JobNode:
        node = JobNode(shm_world)
        if told == V:
            node.clear(U, V, agent)
        return node

    sweep_node(
        "a command's end" + (", then /clear" if told == V else ""), a_life, saved_state(shm_world), next_node, told
    )


def test_a_node_killed_after_a_schedulers_answer_files_one_notice(shm_world: World) -> None:
    scheduler = FakeScheduler(interval_s=0)
    running = scheduler.find(scheduler.submit())
    scheduler.finish(running.id, 3)

    def a_life() -> None:
        with uncounted():
            node = JobNode(shm_world, scheduler)
        node.serve_until_told(U)

    prepare = saved_state(shm_world, lambda node: node.track(U, scheduler.name, running))
    sweep_node("a scheduler job's end", a_life, prepare, lambda: JobNode(shm_world, scheduler))


def test_a_node_killed_while_it_redirects_a_notice_gives_it_only_to_the_successor(shm_world: World) -> None:
    agent = os.getpid()

    def first_life(node: JobNode) -> None:
        supervise(node).finish()
        node.serve_until_told(U)
        node.receipts.index.update()  # its many writes are not the subject here
        node.clear(U, V, agent)

    def a_life() -> None:
        with uncounted():
            node = JobNode(shm_world)
        node.serve_until_told(V)

    prepare = saved_state(shm_world, first_life)
    sweep_node("the redirection of a notice after /clear", a_life, prepare, lambda: JobNode(shm_world), V, first_told=V)


def test_a_node_killed_before_it_learns_that_another_node_filed_a_notice_leaves_one_copy(
    federation: Federation, gated
) -> None:
    here, there = federation.site("bob.laptop"), federation.site("bob.gpu")
    federation.star(here, there)
    steps = here.runtime / "steps"
    here.node_program = (sys.executable, str(TESTS / "support" / "stepping_node.py"))
    here.begin = partial(here.begin, env={"TEST_STEPS": str(steps)})
    federation.start()
    near, far = here.agent("near"), there.agent("far")
    for filed, to in enumerate(["far@bob.gpu", "@far"]):
        job = gated(near, "--to", to)
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(str(steps))
            listener.listen()
            listener.settimeout(WAIT_S)
            job.finish("exit 3")
            while here.process.process.poll() is None:
                with listener.accept()[0] as paused:
                    if b"after asking" in paused.recv(256) and len(there.texts()) > filed:
                        here.process.end(signal.SIGKILL)
        steps.unlink()
        here.start()
        here.until_linked()
        until_notice(near, job.id, "sent")
        assert [line["sotbus"]["notice"]["job"] for line in far.mail()] == [job.id]


KILLED_RUN = """\
import os, runpy, signal, socket, sys
from sotbus.client.node import NodeClient

last_step, entry = sys.argv.pop(1), sys.argv.pop(1)
call, sendall = NodeClient.call, socket.socket.sendall

def reach(step):
    if step == last_step:
        os.kill(os.getpid(), signal.SIGKILL)

def send_command(*arguments):
    sendall(*arguments)
    reach("command sent")

def register(self, request, *arguments):
    if request.op != "supervise":
        return call(self, request, *arguments)
    print(request.pid, flush=True)
    reach("supervisor started")
    response = call(self, request, *arguments)
    reach("supervisor registered")
    socket.socket.sendall = send_command
    return response

NodeClient.call = register
runpy.run_path(entry, run_name="__main__")
"""
"""The ``sotbus`` command, which prints its supervisor's pid and kills itself after the given step."""


def test_a_killed_run_starts_no_command_or_one_with_a_notice(bench: Bench) -> None:
    agent = bench.agent("pi")
    agent.join("trainer")
    ran = agent.folder / "ran"

    def kill_run_after(step: str) -> None:
        words = ("run", "--", "sh", "-c", "echo once >>ran; exit 3")
        status, out, errors = agent.command(sys.executable, "-c", KILLED_RUN, step, str(ENTRY), *words)
        assert status == -signal.SIGKILL, errors
        until(lambda: (stat_fields(int(out)) or "Z")[0] == "Z")

    for step in ("supervisor started", "supervisor registered"):
        kill_run_after(step)
        until(lambda: not listed(agent))
        assert (ran.exists(), read_mail(agent)) == (False, []), step
    kill_run_after("command sent")
    (job_id,) = listed(agent)
    assert (only_notice(agent, job_id)[1]["exit_status"], ran.read_text()) == (3, "once\n")


def test_jobs_that_end_on_a_full_disk_get_their_true_notices_once_there_is_room(
    small_tmpfs: Path, nodes: NodeWorld, gated, request: pytest.FixtureRequest
) -> None:
    disk, phone = FullDisk(small_tmpfs), with_phone(nodes)
    nodes.serve(env={"XDG_STATE_HOME": str(small_tmpfs)})
    agent = Agent(nodes, "pi", "project")
    request.addfinalizer(agent.end)
    agent.join("trainer")
    earlier, not_stored, not_written = gated(agent), gated(agent), gated(agent)
    earlier.finish()
    only_notice(agent, earlier.id)  # the next listing finds it read, and cannot store that

    disk.fill(leave=0)
    not_written.finish("exit 4")
    phone.until_told("cannot write (No space left on device)")
    assert listed(agent)[not_written.id]["exit_status"] == 4
    disk.fill(leave=4096)  # room for a status file, but not for the node's commit
    not_stored.finish("exit 3")
    until(lambda: listed(agent)[not_stored.id]["exit_status"] == 3)

    disk.free()
    for job in (not_stored, not_written):
        until_notice(agent, job.id, "unread")
    notices = [line["sotbus"]["notice"] for line in read_mail(agent)]
    assert sorted((notice["job"], notice["exit_status"]) for notice in notices) == [
        (not_stored.id, 3),
        (not_written.id, 4),
    ]
    assert len(phone.lines()) == 1
