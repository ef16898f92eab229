"""Jobs: how soon the end of one wakes its session, and what waiting for it costs."""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus_slurm.records import QUEUE_FIELDS

from benchmarks.harness import RegressionLimit, at_most, cpu_s, memory_mib, ms, pss_mib, ratio, sized, until, until_idle
from benchmarks.node_place import NodePlace, must
from benchmarks.ssh_links import start_sshd
from benchmarks.wakes import idle_session, send_to_wake
from sotbus.bus.jobs import control
from sotbus.client.connection import encode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from sotbus.wire.results import Job

ROUNDS = sized(20, 1)
WAKE_TARGET, SUPERVISOR_MIB = 10, 20
HUGE_LOG = 10 * 10**9
JOBS, COMMANDS = sized(500, 2), sized(100, 1)
"""The number of jobs on an idle node, and how many of the local ones are commands. The rest are tracked processes."""

IDLE_S = sized(60.0, 0.1)
"""Long enough to include two queries of Slurm, and the tasks that run once a minute."""

REMOTE_S = sized(125.0, 0.1)
"""Long enough to include two queries of a cluster, and too short for a third."""

PR_SET_CHILD_SUBREAPER = 36

SQUEUE = """\
#!{python} -IS
import os, sys, time
if "--version" in sys.argv:
    print("slurm 22.05.8")
    sys.exit()
options = dict(word.split("=", 1) for word in sys.argv if "=" in word)
delimiter, fields = options["--Format"].rpartition(":0")[2], {fields!r}
minutes, seconds = divmod(int(time.time()) - {started}, 60)
for job in options["--jobs"].split(","):
    row = dict(JobID=job, State="RUNNING", exit_code="0:0", SubmitTime={started}, StartTime={started}, RestartCnt=0)
    row.update(TimeUsed=f"{{minutes}}:{{seconds:02}}", UserID=os.getuid(), NodeList="gpu1", Name="train", WorkDir="/")
    print(*(row.get(field, "N/A") for field in fields), sep=delimiter, end=delimiter + "\\n")
"""
"""A stand-in for Slurm's ``squeue``, in which every job is running."""


class JobEnd(NamedTuple):
    """The figures of one job: the time from its command's exit to the wake, and its supervisor's memory in MiB."""

    wake_s: float
    peak_rss: float
    waiting_pss: float


def woken(base: Path) -> None:
    """Compare the wake after a command's exit with that after a send, and a job with a huge log with a usual one."""
    place = NodePlace(base, "vm")
    sends, small, huge = [], [], []
    with place.running() as node, _adopting_orphans():
        _end_a_job(place, node, 0)
        before = memory_mib(node, "VmHWM")
        for _ in range(ROUNDS):
            sends.append(send_to_wake(place))
            small.append(_end_a_job(place, node, 0))
            huge.append(_end_a_job(place, node, HUGE_LOG))
        growth = memory_mib(node, "VmHWM") - before
    small_s, huge_s = ([end.wake_s for end in ends] for ends in (small, huge))
    small_rss, huge_rss = (max(end.peak_rss for end in ends) for ends in (small, huge))
    print(f"woken after a send's response: {ms(sends)}")
    print(f"after a command's exit: {ms(small_s)}; with a log of 10 GB: {ms(huge_s)}")
    print(f"a supervisor that waits: {max(end.waiting_pss for end in small):.1f} MiB PSS")
    at_most("after an exit / after a send", ratio(small_s, sends), WAKE_TARGET)
    at_most("a supervisor's peak RSS", max(small_rss, huge_rss), SUPERVISOR_MIB, "MiB")
    at_most("huge log / small log, time", ratio(huge_s, small_s), RegressionLimit(1.3))
    at_most("huge log / small log, the supervisor's peak RSS", huge_rss / small_rss, RegressionLimit(1.05))
    at_most("growth of the node's peak RSS over all jobs", growth, RegressionLimit(5), "MiB")


def woken_with_slurm(base: Path) -> None:
    """Measure the wake on a node that asks ``squeue`` what each command submitted. The stand-in answers at once."""
    place = NodePlace(base, "vm")
    _write_program(base / "squeue", f"#!/bin/sh\necho >> {base}/calls\n")
    config = f'plugins = ["filesystem", "claude", "slurm"]\n[plugin.slurm]\nprograms = "{base}"\n'
    (place.config / "vm.toml").write_text(config)
    sends, ends = [], []
    with place.running() as node, _adopting_orphans():
        for _ in range(ROUNDS):
            sends.append(send_to_wake(place))
            ends.append(_end_a_job(place, node, 0))
    assert (base / "calls").read_text().count("\n") >= ROUNDS, "Slurm was not asked"
    wakes = [end.wake_s for end in ends]
    print(f"woken after a send's response: {ms(sends)}; after a command's exit: {ms(wakes)}")
    at_most("after an exit / after a send", ratio(wakes, sends), WAKE_TARGET)
    at_most("a supervisor's peak RSS", max(end.peak_rss for end in ends), SUPERVISOR_MIB, "MiB")


def _end_a_job(place: NodePlace, node: int, hole: int) -> JobEnd:
    """Run and measure one job of an idle session. :param hole: the bytes in its log before the last lines."""
    with idle_session(place) as (address, until_woken), _gate() as (command, finish):
        job = _start(place, command, address)
        with open(job.log, "a") as log:
            log.truncate(hole)
            log.writelines(f"epoch {number}: loss 0.25\n" for number in range(100))
        with place.connect_agent() as sock:
            supervisor = must(sock, encode(1, "job", {"id": job.id}))["pid"]
        until_idle(node, supervisor)
        pss = pss_mib(supervisor)
        begun = time.perf_counter()
        finish()
        until_woken()
        wake_s = time.perf_counter() - begun
    usage = os.wait4(supervisor, 0)[2]
    os.unlink(job.log)
    notice = json.loads((place.base / f"state/sotbus/mail/instance/{address.partition('@')[0]}.jsonl").read_text())
    assert (notice["sotbus"]["notice"]["outcome"], notice["msg"][-19:]) == ("succeeded", "epoch 99: loss 0.25"), notice
    return JobEnd(wake_s, usage.ru_maxrss / 1024, pss)


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    """Become the parent of detached supervisors, since only a parent learns the peak memory of a process's life."""
    prctl = ctypes.CDLL(None).prctl
    prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


@contextmanager
def _gate() -> Iterator[tuple[list[str], Callable[[], None]]]:
    """Yield a command that waits, and a function that makes all its processes exit, as leaving the context does."""
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb") as gate:
        yield ["cat", f"/proc/{os.getpid()}/fd/{reader}"], gate.close


def _start(place: NodePlace, command: Sequence[str], to: str = "") -> Job:
    return control.start(place.client("lab"), control.JobCommand(command, place.environ, 0o022, "", to))


def idle(base: Path) -> None:
    """Measure three idle nodes with a session and 500 jobs each: local ones, the same without pidfds, and Slurm's.

    The CPU time of ``squeue`` itself is not included.
    """
    places = {name: NodePlace(base, name) for name in ("local", "no-pidfd", "slurm")}
    (base / "sitecustomize.py").write_text("import os, signal\ndel os.pidfd_open, signal.pidfd_send_signal\n")
    places["no-pidfd"].environ["PYTHONPATH"] = str(base)
    _write_squeue(base)
    config = f'plugins = ["filesystem", "slurm"]\n[plugin.slurm]\nprograms = "{base}"\n'
    (places["slurm"].config / "slurm.toml").write_text(config)
    with ExitStack() as stack:
        nodes = {name: stack.enter_context(place.running()) for name, place in places.items()}
        command, finish = stack.enter_context(_gate())
        processes = [stack.enter_context(subprocess.Popen(command)) for _ in range(JOBS - COMMANDS)]
        stack.callback(finish)  # before the processes are waited for
        local = [places["local"], places["no-pidfd"]]
        for place in local:
            _track(place, [f"pid:{process.pid}" for process in processes])
            for _ in range(COMMANDS):
                _start(place, command)
        _track(places["slurm"], [f"slurm:{number + 1}" for number in range(JOBS)])
        until_idle(*nodes.values())
        before, begun = {name: cpu_s(pid) for name, pid in nodes.items()}, time.perf_counter()
        time.sleep(IDLE_S)
        used = {name: 100 * (cpu_s(pid) - before[name]) / (time.perf_counter() - begun) for name, pid in nodes.items()}
        for place in places.values():
            assert [(job["outcome"], job.get("trouble", "")) for job in _jobs(place)] == [("", "")] * JOBS
        begun = time.perf_counter()
        finish()
        until(lambda: all(job.get("notice") == "unread" for place in local for job in _jobs(place)), "the notices")
        print(f"all {2 * JOBS} local jobs end at once: their notices are filed in {time.perf_counter() - begun:.1f} s")
    for name, percent in used.items():
        at_most(f"idle with {JOBS} jobs, {name}", percent, 1, "% of a core")


def remote(base: Path) -> None:
    """Measure an idle node with 500 jobs on a cluster, behind a real sshd. Its ssh processes are included."""
    place, cluster = NodePlace(base, "laptop"), NodePlace(base, "hpc")
    cluster.own_environ["PATH"] = f"{base}:{os.defpath}"
    if (sshd := start_sshd(base, cluster)) is None:
        return
    _write_squeue(base)
    place.environ["PATH"] = f"{sshd.bin}:{os.environ['PATH']}"
    (place.config / "laptop.toml").write_text('plugins = ["filesystem", "slurm"]\n[plugin.slurm]\nclusters = ["hpc"]\n')
    with sshd, place.running() as node:
        _track(place, [f"slurm:{number + 1}@hpc" for number in range(JOBS)])
        until_idle(node)
        own, children, logins = cpu_s(node), _children_cpu_s(node), sshd.log().count("Accepted")
        begun = time.perf_counter()
        time.sleep(REMOTE_S)
        elapsed_s = time.perf_counter() - begun
        own, children = cpu_s(node) - own, _children_cpu_s(node) - children
        logins = sshd.log().count("Accepted") - logins
        assert [(job["state"], job.get("trouble", "")) for job in _jobs(place)] == [("RUNNING", "")] * JOBS
    print(f"in {elapsed_s:.0f} s: {logins} logins; CPU time of the node {own:.2f} s, of its ssh {children:.2f} s")
    assert logins == REMOTE_S // 60, "not one login a minute"
    at_most(f"idle with {JOBS} jobs on a cluster, with ssh", 100 * (own + children) / elapsed_s, 1, "% of a core")


def _children_cpu_s(pid: int) -> float:
    """Return the CPU time of the children that a process has reaped: ``cutime`` and ``cstime`` in proc(5)."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def _write_squeue(folder: Path) -> None:
    text = SQUEUE.format(python=sys.executable, fields=QUEUE_FIELDS, started=int(time.time()))
    _write_program(folder / "squeue", text)


def _write_program(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


def _track(place: NodePlace, jobs: Sequence[str]) -> None:
    """Make this process a session of the node, and track jobs for it."""
    place.register()
    with place.connect_agent() as sock:
        for job in jobs:
            must(sock, encode(1, "track", {"job": job}))


def _jobs(place: NodePlace) -> list[dict[str, Any]]:
    return [json.loads(line) for line in place.sotbus("jobs", "--json").splitlines()]


BENCHMARKS = (woken, woken_with_slurm, idle, remote)
