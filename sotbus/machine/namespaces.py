"""Processes in PID namespaces below this one, such as those of containers (pid_namespaces(7)).

Such a process has two pids. It knows only the inner one, which is therefore the one in its identity
(:class:`~sotbus.machine.processes.ProcessId`). Only the outer one may be used here to inspect or signal it.
"""

from __future__ import annotations

import os

from sotbus.machine import PROC, system
from sotbus.machine.processes import INITIAL_PID_NAMESPACE, ProcessId, is_alive, pid_namespace, stat_fields


def inner_pid(pid: int, proc: str = PROC) -> int:
    """Return the pid that a process has in its own PID namespace. *Errors*: OSError."""
    pids = _list_pids(pid, proc)
    return pids[-1] if pids else pid


def is_in_container(pid: int, proc: str = PROC) -> bool:
    """Check whether a process is in a PID namespace below this one. One that has exited counts as such.

    The pid 0 stands for a process that is not visible from here, and so not below.
    """
    if not pid or pid_namespace(pid, proc) == pid_namespace("self", proc):
        return False
    try:  # a process can keep others from reading its namespace, but not its status
        return len(_list_pids(pid, proc)) > len(_list_pids("self", proc))
    except OSError:
        return True


def _list_pids(pid: int | str, proc: str) -> list[int]:
    """Return a process's pid in each namespace, outermost first; ``[]`` before Linux 4.1. *Errors*: OSError."""
    with open(f"{proc}/{pid}/status", "rb") as file:
        line = next((line for line in file if line.startswith(b"NSpid:")), b"")
    return [int(word) for word in line.split()[1:]]


def outer_pid(process: ProcessId, proc: str = PROC) -> int:
    """Return the pid that a process of another namespace has in this one, or 0 if it is not visible or has exited.

    This searches all of this user's processes. *Errors*: OSError if the search failed.
    """
    for pid in system.own_pids(proc) if process.pidns != INITIAL_PID_NAMESPACE else ():
        try:
            is_same_age = (stat_fields(pid, proc) or [])[19:20] == [str(process.start)]
            if is_same_age and pid_namespace(pid, proc) == process.pidns and inner_pid(pid, proc) == process.pid:
                return pid
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
    return 0


def is_alive_inside(process: ProcessId, own_namespace: str, proc: str = PROC) -> bool | None:
    """Check whether a process of another namespace is running. Return None if that cannot be seen from here.

    Only the initial namespace shows all processes.
    """
    try:
        if pid := outer_pid(process, proc):
            return is_alive(pid, process.start, proc)
    except OSError:
        return None
    return False if own_namespace == INITIAL_PID_NAMESPACE else None


def has_folder(pid: int, path: str, proc: str = PROC) -> bool:
    """Check whether an absolute path names the same folder for the process ``pid`` as for this one."""
    try:
        return os.path.samefile(f"{proc}/{pid}/root{path}", path)
    except OSError:
        return False
