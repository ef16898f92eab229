"""The processes that a test has started with a scratch home, including detached ones."""

import os
import signal
from contextlib import suppress
from pathlib import Path

import psutil

from sotbus.machine.processes import environ_at_start
from support import crashes
from support.keeper import is_keeper_of
from support.world import until


def processes_with_home(home, variables=("HOME",)):
    """Yield each pid that has ``home`` in one of the variables, including those that are forked meanwhile."""
    seen = set()
    while new := set(psutil.pids()) - seen:
        seen |= new
        yield from (pid for pid in sorted(new) if _has_home(pid, home, variables))


def kill_processes_with_home(home, variables=("HOME",)):
    for pid in processes_with_home(home, variables):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    crashes.read_home(home)


def _has_home(pid, home, variables):
    if environ := _environ(pid):
        return str(home) in map(environ.get, variables)
    return is_keeper_of(pid, home)  # a keeper is a shell, and macOS withholds a shell's environment


def _environ(pid):
    if found := environ_at_start(pid, "/proc"):
        return found
    until(lambda: not _is_in_exec(pid))
    return environ_at_start(pid, "/proc")


def _is_in_exec(pid):
    """During execve(2) a process has memory, but no code and no environment yet (proc_pid_stat(5))."""
    with suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        vsize, startcode = int(fields[20]), int(fields[23])
        return vsize > 0 and startcode == 0
    return False
