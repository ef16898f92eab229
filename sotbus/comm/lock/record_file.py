"""The file that holds a lock record: the lock itself, a reclaim marker, and the temp file that is linked to either.

See "The registry lock" in the sot-comm specification.
"""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import close_quietly, create_file, remove_quietly, touch_folder, write_whole
from sotbus.files import sync_file
from sotbus.machine import file_systems

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.lock.holder import Holder

TEMP_PREFIX = ".registry.lock.tmp."
TEMP_MARK = "x"
"""What the random part of a temp file's name begins with; the field before it, a start tick, never does."""


def link_record(target: str, folder: str, record: Holder) -> bool:
    """Write a record into a temp file and hard-link it to ``target``; False where something is there already.

    Two processes of two containers may have the same record, so the temp file's name ends in random digits. A link that
    failed is a success where ``target`` is the temp file (a lost answer on NFS).

    *Errors*: OSError. The temp file is removed in every case.
    *Cancellation*: KeyboardInterrupt removes the new target again.
    """
    temp = f"{folder}/{TEMP_PREFIX}{record.leaf}.{TEMP_MARK}{os.urandom(4).hex()}"
    fd = create_file(temp, os.O_RDWR, file_systems.open_file)
    try:
        write_whole(fd, f"{record}\n".encode())
        sync_file(fd, data_only=True)  # else a power loss leaves a lock that names nobody, to be removed by hand
        try:
            os.link(temp, target)
        except OSError as error:
            if is_file_of(fd, target):
                return True
            if isinstance(error, FileExistsError):
                return False
            raise OSError(error.errno, f"cannot hard-link in {folder}: {error.strerror}") from error
        return True
    except OSError:
        raise
    except BaseException:
        if is_file_of(fd, target):
            remove_quietly(target)
        raise
    finally:
        close_quietly(fd)
        remove_quietly(temp)


def is_file_of(fd: int, path: str) -> bool:
    """Whether a path names the open file. The path is opened, since stat(2) can be stale on NFS.

    False on any error: fstat(2) fails with ESTALE if another box has removed the file since it was opened.
    """
    try:
        touch_folder(os.path.dirname(path))
        other = open_record(path)
        try:
            return os.path.samestat(os.fstat(fd), os.fstat(other))
        finally:
            close_quietly(other)
    except OSError:
        return False


def open_record(path: str) -> int:
    """Open a record for reading; never through a link, and without waiting for a FIFO. *Errors*: OSError."""
    return file_systems.open_file(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)


def read_first_line(path: str) -> str:
    """The first line of a lock file, opened by path. *Errors*: OSError."""
    fd = open_record(path)
    try:
        return first_line_of(fd)
    finally:
        os.close(fd)


def first_line_of(fd: int) -> str:
    """The first line of an open record, at most 4 KiB. *Errors*: OSError."""
    return os.read(fd, 4096).split(b"\n", 1)[0].decode("utf-8", "replace")


def lock_age(path: str) -> str:
    """How old a lock is by its file's time, as ``<n>s``, or ``unknown``."""
    try:
        return f"{max(0, int(time.time() - os.lstat(path).st_mtime))}s"
    except OSError:
        return "unknown"
