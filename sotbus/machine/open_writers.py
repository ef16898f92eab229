"""Detection of Linux processes that have a file open for writing, by taking a read lease (fcntl(2), Leases)."""

from __future__ import annotations

import errno
import fcntl
import os
import signal

from sotbus.machine.files import open_regular

F_SETSIG = getattr(fcntl, "F_SETSIG", 10)
"""The fcntl command that chooses which signal a lease holder gets. Some Python builds do not define it.

It is 10 on x86, ARM, RISC-V, POWER and s390 (asm-generic/fcntl.h). A wrong number gives EINVAL.
"""


def has_open_writers(path: str) -> bool:
    """Return whether any process on this machine, including this one, has the file open for writing.

    Return False if the kernel cannot tell: for another user's file, or if leases are not supported.

    *Errors*: OSError if the file cannot be opened.
    """
    if not hasattr(fcntl, "F_SETLEASE"):
        return False
    fd = open_regular(path)
    try:
        # If a process opens the file in the microseconds before the lease is released, the kernel sends us a
        # signal. The default one, SIGIO, would terminate this process.
        fcntl.fcntl(fd, F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as error:
        return error.errno == errno.EAGAIN
    finally:
        os.close(fd)
    return False
