"""What tests do to the system: calls that fail, and processes that end with the test."""

from __future__ import annotations

import ctypes
import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.process import BaseProcess
from typing import Any

import pytest

from support.tools import require_linux, skip_or_fail


def refuse(number: int) -> Callable[..., Any]:
    """A system call that fails with this error."""

    def call(*_: object, **__: object) -> None:
        raise OSError(number, os.strerror(number))

    return call


def pidfd_open(pid: int) -> int:
    """``os.pidfd_open``, which conda's Python lacks. Skips the test if the kernel has none."""
    require_linux()  # elsewhere the number is that of another call
    fd = ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0)
    if fd >= 0:
        return fd
    if ctypes.get_errno() in (errno.ENOSYS, errno.EPERM):
        skip_or_fail("needs pidfd_open (Linux 5.3)")
    raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def running(*processes: BaseProcess, wait_s: float = 0) -> Iterator[None]:
    """Start the processes; each is ended and reaped after.

    :param wait_s: how long each may go on after the block.
    """
    try:
        for process in processes:
            process.start()
        yield
        for process in processes if wait_s else ():
            process.join(wait_s)
    finally:
        for process in processes:
            if process.pid is not None:
                process.kill()
                process.join()


def syncs_and_links(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Each file that is synced or linked from now on, by its name at that time."""
    require_linux()
    log: list[str] = []
    real_fsync, real_link = os.fsync, os.link

    def fsync(fd: int) -> None:
        log.append("fsync " + os.path.basename(os.readlink(f"/proc/self/fd/{fd}")))
        real_fsync(fd)

    def link(source: str, target: str) -> None:
        log.append("link " + os.path.basename(source))
        real_link(source, target)

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(os, "link", link)
    return log
