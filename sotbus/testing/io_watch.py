"""Detection of I/O in a call, by using a profiler hook to record the built-in I/O functions that it calls."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

IO_MODULES = frozenset(["_io", "_posixsubprocess", "_socket", "_ssl", "fcntl", "io", "mmap", "nt", "posix", "select"])
"""The built-in modules whose functions and methods reach files, sockets and processes."""

HARMLESS = frozenset(["fspath", "getpid", "_path_normpath", "_path_splitroot_ex", "_path_splitroot"])
"""The functions in ``IO_MODULES`` that do no I/O."""

IN_MEMORY = (io.StringIO, io.BytesIO)
"""The streams whose methods do no I/O. ``shlex.split`` reads from one."""


def record_io(call: Callable[[], Any]) -> tuple[Any, list[str]]:
    """Run ``call``. Return its result and the names of the I/O functions that it called in this thread."""
    seen: list[str] = []

    def note(_frame: FrameType, event: str, function: Any) -> None:
        if event != "c_call":
            return
        owner = getattr(function, "__self__", None)
        module = getattr(function, "__module__", None) or type(owner).__module__
        if module in IO_MODULES and function.__name__ not in HARMLESS and not isinstance(owner, IN_MEMORY):
            seen.append(f"{module}.{function.__name__}")

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        answer = call()
    finally:
        sys.setprofile(before)
    return answer, seen
