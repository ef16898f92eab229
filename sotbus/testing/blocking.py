"""Detection of code that blocks trio's thread, by the functions that it calls and by the time that it takes."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

import trio

PROCESS_WAITS = (subprocess.Popen.wait.__code__, subprocess.Popen.communicate.__code__)
"""The methods in which ``subprocess.run`` and its relatives wait for a process."""

SOCKET_WAITS = frozenset(["_accept", "recv", "recv_into", "recvfrom"])
"""The methods in which a blocking socket waits for its peer."""

REMEDY = "use trio's own functions, such as trio.run_process, or trio.to_thread.run_sync"


class BlockingWatch(trio.abc.Instrument):
    """A record of the calls that waited on trio's thread, and of the longest time for which one task kept it.

    Calls that wait for a timer, a process or a peer count even if they return at once, as they do in most tests. Calls
    on files do not, because they seldom wait.
    """

    def __init__(self) -> None:
        self.waits: list[str] = []
        self.longest_step_s = 0.0
        self._step_began = time.monotonic()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        del task
        self._step_began = time.monotonic()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        del task
        self.longest_step_s = max(self.longest_step_s, time.monotonic() - self._step_began)

    def note_call(self, frame: FrameType, event: str, function: Any) -> None:
        """Record a call if it waits. This is a hook for ``sys.setprofile``."""
        if event == "c_call" and _is_waiting_builtin(function):
            self.waits.append(f"{function.__qualname__}, at {_locate_caller(frame)}")
        elif event == "call" and _is_waiting_for_process(frame):
            self.waits.append(f"subprocess.{frame.f_code.co_qualname}, at {_locate_caller(frame)}")


@contextmanager
def watch_blocking() -> Iterator[BlockingWatch]:
    """Watch trio's thread during the block."""
    watch = BlockingWatch()
    before = sys.getprofile()
    trio.lowlevel.add_instrument(watch)
    sys.setprofile(watch.note_call)
    try:
        yield watch
    finally:
        sys.setprofile(before)
        trio.lowlevel.remove_instrument(watch)
        watch.after_task_step(trio.lowlevel.current_task())


def _locate_caller(frame: FrameType) -> str:
    """Return the file and line of the innermost call from outside the standard library."""
    while frame.f_back is not None and frame.f_globals.get("__name__", "").partition(".")[0] in sys.stdlib_module_names:
        frame = frame.f_back
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"


def _is_waiting_builtin(function: Any) -> bool:
    owner = getattr(function, "__self__", None)
    if isinstance(owner, socket.socket):
        return function.__name__ in SOCKET_WAITS and owner.getblocking()
    return function in (time.sleep, os.system)


def _is_waiting_for_process(frame: FrameType) -> bool:
    if frame.f_code not in PROCESS_WAITS or frame.f_back is None:
        return False
    is_trios_own = frame.f_back.f_globals.get("__package__") == "trio"  # it reaps a process that has ended
    return not is_trios_own and frame.f_locals["self"].returncode is None
