"""A process that is named by its pid and its start, and whether it runs."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest.mock import patch

import pytest
from support.system import pidfd_open
from support.world import WAIT_S

from sotbus.comm import Box
from sotbus.machine.process_watch import PIDFD_SHARE, Processes
from sotbus.machine.processes import ProcessId, start_ticks

pytestmark = pytest.mark.quick


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as made:
        yield made


def named(processes: Processes, pid: int) -> ProcessId:
    return processes.named(pid, int(start_ticks(pid) or 0))


@pytest.mark.parametrize("has_pidfds", [True, False])
def test_a_process_counts_as_ended_even_if_it_is_not_reaped(child: subprocess.Popen[bytes], has_pidfds: bool) -> None:
    processes = Processes(Box.here({}))
    one = named(processes, child.pid)
    with patch.object(os, "pidfd_open", pidfd_open if has_pidfds else refuse, create=True):
        assert processes.runs(one)
        assert processes.runs(one)
        assert not processes.runs(processes.named(one.pid, one.start + 1)), "another one had this pid"
        assert not processes.runs(ProcessId(one.pid, one.start, one.pidns, "another"))
        child.kill()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert not processes.runs(one), "it is a zombie"
        child.wait()
        assert not processes.runs(one)


def refuse(_pid: int, _flags: int = 0) -> int:
    raise PermissionError


def open_pidfds() -> int:
    """How many descriptors of processes this process has."""
    found = 0
    for fd in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # the one that the folder was listed by
            found += "pidfd" in os.readlink(f"/proc/self/fd/{fd}")
    return found


@patch.object(os, "pidfd_open", pidfd_open, create=True)
def test_the_number_of_kept_descriptors_is_limited() -> None:
    with patch.object(os, "sysconf", lambda _: 5 * PIDFD_SHARE):
        processes = Processes(Box.here({}))
    before = open_pidfds()
    children = [subprocess.Popen(["sleep", "60"]) for _ in range(8)]
    try:
        assert all(processes.runs(named(processes, one.pid)) for one in children)
        assert open_pidfds() == before + 5
        version = processes.version()
        assert processes.runs(named(processes, children[-1].pid))
        assert processes.version() != version  # its exit would go unnoticed
        del processes
        assert open_pidfds() == before
    finally:
        for one in children:
            one.kill()
            one.wait()


def test_two_threads_that_ask_first_both_see_that_it_runs(child: subprocess.Popen[bytes]) -> None:
    processes = Processes(Box.here({}))
    one = named(processes, child.pid)
    both = threading.Barrier(2)

    def open_together(pid: int) -> int:
        both.wait(WAIT_S)
        return pidfd_open(pid)

    with patch.object(os, "pidfd_open", open_together, create=True), ThreadPoolExecutor(2) as threads:
        assert list(threads.map(processes.runs, [one, one])) == [True, True]


@patch.object(os, "pidfd_open", pidfd_open, create=True)
def test_the_version_changes_when_a_process_exits_and_its_descriptor_is_closed(child):
    processes, before = Processes(Box.here({})), open_pidfds()
    one = named(processes, child.pid)
    version = processes.version()
    assert processes.runs(one)
    assert (processes.version(), open_pidfds()) == (version, before + 1)
    child.kill()
    child.wait()
    assert (processes.version(), open_pidfds()) == (version + 1, before)
    assert not processes.runs(one)
    assert processes.version() == version + 1
