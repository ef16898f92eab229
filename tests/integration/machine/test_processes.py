"""Tests of process inspection that need other processes."""

from __future__ import annotations

import os
import subprocess

import pytest

from sotbus.api import ancestry
from sotbus.machine import processes

pytestmark = pytest.mark.quick


def test_a_real_child_is_alive_until_it_has_been_reaped_and_never_again() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        start = processes.start_ticks(child.pid)
        assert start is not None
        assert processes.is_alive(child.pid, int(start))
        child.communicate(b"", timeout=30)
    assert not processes.is_alive(child.pid, int(start))


def test_a_process_that_has_ended_and_was_not_reaped_is_not_alive() -> None:
    with subprocess.Popen(["true"]) as child:
        start = processes.start_ticks(child.pid)
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert not processes.is_alive(child.pid, start)


def test_the_ancestors_of_a_real_process_are_this_one_and_its_own() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        found = ancestry(child.pid)
        child.communicate(b"", timeout=30)
    assert found.chain[0].pid == os.getpid()
    assert found.chain[1].pid == os.getppid()
    assert found.readable
