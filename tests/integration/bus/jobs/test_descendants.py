"""The processes that a job starts: which ones a cancellation ends, and which ones its result lists."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import suppress

import pytest
from support.agents import OWN
from support.macos import MacPython
from support.setup_home import setup_home
from support.sshd import Sshd
from support.tools import require_root, require_tool
from support.world import until

from sotbus.api import ancestry
from sotbus.bus.jobs import descendants, supervisor
from sotbus.machine import linux, macos, processes
from sotbus.machine.process_watch import send_signal
from sotbus.machine.processes import is_alive, start_ticks

pytestmark = pytest.mark.quick

PYTHON = shlex.quote(sys.executable)

WORKER = """sh -c 'echo $$ >$0; exec sleep 600'"""
"""A command that writes its pid to the file that follows, and waits."""


class Job:
    """A shell script under a real supervisor, without a node. The order is that of the first release."""

    def __init__(self, folder, script, environ=os.environ, python=(sys.executable, "-IS"), system=linux, **options):
        self.folder, self._started = folder, {}
        ours, theirs = socket.socketpair()
        environ = {**environ, processes.JOB_VARIABLE: os.urandom(6).hex()}
        with ours, ours.makefile("rwb", buffering=0) as lines:
            with theirs:
                subprocess.run([*python, supervisor.__file__], stdin=theirs, cwd=folder, env=environ, **options)
            self.supervisor = self.watch(int(lines.readline()))
            order = {name: str(folder / name) for name in ("log", "status", "bell")}
            order |= {"id": 1, "system": system.SOURCE, "command": ["bash", "-c", script], "umask": 0o022}
            order["environ"] = [[os.fsencode(text).decode("latin-1") for text in item] for item in environ.items()]
            ours.sendall(json.dumps(order).encode() + b"\n")
            assert lines.readline() == b"null\n"

    def watch(self, pid):
        self._started[pid] = start_ticks(pid)
        return pid

    def pid(self, name):
        """Wait for a file that holds a pid. That process is killed after the test."""
        path = self.folder / name
        return self.watch(int(until(lambda: path.exists() and path.read_text())))

    def runs(self, pid):
        return is_alive(pid, self._started[pid])

    def result(self):
        until(lambda: not self.runs(self.supervisor))
        return json.loads((self.folder / "status").read_text())

    def cancel(self):
        send_signal(self.supervisor, self._started[self.supervisor], supervisor.CANCEL)
        return self.result()

    def close(self):
        for pid, start in self._started.items():
            with suppress(OSError):
                send_signal(pid, start, supervisor.CANCEL if pid == self.supervisor else signal.SIGKILL)


@pytest.fixture
def start(tmp_path):
    jobs = []

    def start(script, **options):
        (folder := tmp_path / f"job{len(jobs)}").mkdir()
        jobs.append(Job(folder, script, **options))
        return jobs[-1]

    yield start
    for job in jobs:
        job.close()


@pytest.fixture(params=["linux", "macos"])
def system(request, tmp_path):
    """The options of a job on each system."""
    return {"python": (MacPython(tmp_path / "mac").python, "-I"), "system": macos} if request.param == "macos" else {}


def test_supervisor_knows_a_job_by_the_same_signs_as_the_node():
    for name in ("JOB_VARIABLE", "SUPERVISOR_SCRIPT"):
        assert getattr(descendants, name) == getattr(processes, name)


def test_cancel_ends_other_groups_other_sessions_and_orphans(start, system):
    hidden = "" if system else "env -i"  # macOS knows an orphan in another session only by its environment
    job = start(
        f"""
        setsid {WORKER} session &
        (setsid {hidden} {WORKER} daemon &)
        (env -i {WORKER} orphan &)
        {WORKER} stopped &
        for m in a b; do timeout 5400 {WORKER} group; done
        """,
        **system,
    )
    workers = [job.pid(name) for name in ("session", "daemon", "orphan", "group", "stopped")]
    until(lambda: all(processes.arguments_of(pid)[:1] == ["sleep"] for pid in workers))
    os.kill(workers[-1], signal.SIGSTOP)
    bystander = start(f"{WORKER} worker", **system)
    other = bystander.pid("worker")
    result = job.cancel()
    assert (result["cancelled"], result["returncode"], result["left"]) == (True, -signal.SIGTERM, [])
    assert (list(filter(job.runs, workers)), bystander.runs(other)) == ([], True)


def test_cancel_lets_a_handler_clean_up_and_then_ends_what_it_left(start):
    job = start(f"save() {{ sleep 0.2 && touch saved; sleep 600 & exit; }}; trap save TERM; {WORKER} worker & wait")
    job.pid("worker")
    assert (job.cancel()["left_count"], (job.folder / "saved").exists()) == (0, True)


@pytest.mark.slow
def test_result_lists_what_still_runs_with_parents_first(start, system):
    job = start(f"({WORKER} child & exec {WORKER} parent) & until test -s child -a -s parent; do :; done", **system)
    wanted = [[job.pid(name), "sleep 600"] for name in ("parent", "child")]
    result = job.result()
    assert (result["returncode"], result["left"], result["left_count"]) == (0, wanted, 2)
    assert all(job.runs(pid) for pid, _ in wanted)


def test_helpers_that_end_with_the_command_are_not_listed(start):
    tracker = "from multiprocessing import resource_tracker; resource_tracker.ensure_running()"
    result = start(f"exec > >(tee copy); echo last; exec {PYTHON} -c '{tracker}'").result()
    assert (result["left"], result["output"]) == ([], "last\n")


@pytest.mark.slow
def test_process_of_another_user_is_listed_after_a_cancellation(start):
    require_root("to start a process as another user")
    without_kill = (require_tool("setpriv", "util-linux"), "--bounding-set=-kill", sys.executable, "-IS")
    job = start("setpriv --reuid=65534 sleep 600 & echo $! >other; wait", python=without_kill)
    other = job.pid("other")
    until(lambda: processes.arguments_of(other)[:1] == ["sleep"])
    assert job.cancel()["left"] == [[other, "sleep 600"]]


@pytest.mark.slow
def test_cancel_spares_the_node_and_other_jobs(start, nodes):
    sotbus = shlex.join(OWN)
    script = f"""
        {sotbus} serve & echo $! >node
        until {sotbus} jobs; do sleep 0.1; done
        {sotbus} run -- {WORKER} running
        {sotbus} run -- sh -c 'sleep 600 & echo $! >left; echo $PPID >ended'
        {WORKER} own
    """
    bell = nodes.base / "state/sotbus/jobs/bell"
    job = start(f"ln -s {bell} bell\n{script}", environ=nodes.environ())
    spared = [job.pid(name) for name in ("node", "running", "left")]
    own = job.pid("own")
    until(lambda: processes.stat_fields(spared[-1])[1] == str(job.supervisor))
    assert job.cancel()["left"] == []
    assert (list(filter(job.runs, spared)), job.runs(own)) == (spared, False)


@pytest.mark.slow
def test_node_that_a_job_started_on_demand_is_neither_listed_nor_ended(start, tmp_path):
    with setup_home(tmp_path) as home:
        home.run("setup", "--yes")
        for script, end in (("", Job.result), (f"{WORKER} own", lambda job: job.pid("own") and job.cancel())):
            home.kill(json.loads(home.run("node", "--json"))["pid"])
            environ = home.environ | {"PATH": f"{home.environ['PATH']}:{os.defpath}"}
            job = start(f"until {PYTHON} -m sotbus jobs; do sleep 0.1; done; {script}", environ=environ)
            assert (end(job)["left"], len(home.nodes())) == ([], 1)


def test_program_that_an_adopted_node_runs_is_not_part_of_the_job(start):
    job = start(f"(env -i sh -c '\"$@\"; :' sh {WORKER} waker serve --detached log &); env -i {WORKER} own")
    waker, own = job.pid("waker"), job.pid("own")
    assert (ancestry(waker).job, bool(ancestry(own).job)) == ("", True)


@pytest.mark.slow
def test_ssh_control_master_and_its_proxy_are_neither_listed_nor_ended(start, tmp_path):
    with Sshd(tmp_path / "sshd", {"HOME": tmp_path}, "AllowTcpForwarding local\n") as sshd:
        ssh = f"{sshd.bin}/ssh -oControlMaster=auto -oControlPersist=600 -S master"
        for script, end in (("true", Job.result), ("'touch ~/in; cat'", Job.cancel)):
            job = start(
                f"""
                {ssh} -oProxyCommand='{sshd.bin}/ssh -W %h:%p jump' hpc true
                {ssh} -O check hpc 2>&1 | tr -dc 0-9 >pid; mv pid shared
                {"true" if end is Job.result else "sleep 600"} | {ssh} hpc {script} | cat
                """
            )
            job.pid("shared")
            until(lambda end=end: end is Job.result or (tmp_path / "in").exists())
            assert end(job)["left"] == []
            through_master = f"{ssh} -oProxyCommand=false hpc true"
            assert subprocess.run(through_master, shell=True, cwd=job.folder).returncode == 0


@pytest.mark.slow
def test_tmux_server_is_listed_but_never_ended(start):
    tmux = f"{require_tool('tmux', 'tmux')} -f /dev/null -S socket"
    job = start(f"{tmux} new -d {WORKER} pane; {tmux} display -p '#{{pid}}' >server; {WORKER} own")
    shared = [job.pid("server"), job.pid("pane")]
    job.pid("own")
    assert [pid for pid, _ in job.cancel()["left"]] == shared == list(filter(job.runs, shared))
