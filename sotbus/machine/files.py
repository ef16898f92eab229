"""Helpers for safely opening, reading and syncing files, and for their ownership.

Another process may have put a special file at a path. Opening a FIFO blocks, and opening a terminal can make it the
controlling terminal. So files are opened non-blocking, and the descriptor is checked before any read or write (open(2),
fifo(7)).
"""

from __future__ import annotations

import errno
import os
import stat
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

LEASE_S = 2.0
"""How long to retry opening a file on which another process holds a lease, in seconds.

A non-blocking open fails until the lease ends. An NFS server takes leases for its clients (fcntl(2), Leases; RFC 8881,
10.4).
"""

LEASE_PAUSE_S = 0.01

MAX_FILE_BYTES = 64 << 20
"""Maximum size of a file that is read into memory whole. It is far above any real settings file, registry or record."""

READ_BYTES = 1 << 16
"""Size of a file's first read; later ones double. A buffer of 128 KiB or more costs an mmap(2) and a munmap(2)."""

_KINDS = (
    (stat.S_ISDIR, "a folder"),
    (stat.S_ISFIFO, "a FIFO"),
    (stat.S_ISSOCK, "a socket"),
    (stat.S_ISCHR, "a device"),
    (stat.S_ISBLK, "a device"),
)

FIRST_LINE_BYTES = 8192

KEPT_FOLDER = stat.S_ISVTX | 0o700
"""The mode of a folder whose new files get the sticky bit, for which ``systemd-tmpfiles`` spares them."""


def is_there(path: str) -> bool:
    """Return whether a path exists. A dangling symbolic link counts.

    *Errors*: OSError if that cannot be determined, where ``os.path.exists`` would return False.
    """
    try:
        os.lstat(path)
    except FileNotFoundError:
        return False
    return True


def file_version(path: str) -> tuple[int, int, int] | None:
    """Return a value that changes with a file's content or permissions, or None if the file cannot be examined.

    On NFS it can lag behind another machine's change.
    """
    try:
        found = os.stat(path)
    except (OSError, ValueError):
        return None
    return found.st_ino, found.st_ctime_ns, found.st_size


def open_regular(
    path: str,
    flags: int = os.O_RDONLY,
    mode: int = 0o600,
    *,
    follow: bool = False,
    opener: Callable[[str, int, int], int] | None = None,
) -> int:
    """Open a regular file and return its descriptor.

    A file that root creates is given to the folder's owner (:func:`give_away`). A new file may get the sticky bit
    (:func:`inherit_sticky`). If another process holds a lease on the file, the call waits up to ``LEASE_S``.

    :param flags: the flags for open(2); those that prevent blocking are added.
    :param mode: the permissions of a newly created file.
    :param follow: whether the file may be a symbolic link. Links among its parent folders are always followed.
    :param opener: makes the system call; ``os.open`` by default.

    *Errors*: OSError; ELOOP for a link and EINVAL for any other non-regular file, with the file type in the message.
    """
    return open_with_status(path, flags, opener or os.open, mode, follow)[0]


def open_with_status(
    path: str, flags: int, opener: Callable[[str, int, int], int], mode: int = 0o600, follow: bool = False
) -> tuple[int, os.stat_result]:
    """Open a file as :func:`open_regular` does, and also return its fstat(2), which saves the caller a call."""
    flags |= os.O_NONBLOCK | os.O_NOCTTY | (0 if follow else os.O_NOFOLLOW)
    try:
        try:
            fd = opener(path, flags, mode)
        except BlockingIOError:
            fd = _open_after_lease(path, flags, mode, opener)
    except OSError as error:
        if error.errno == errno.ELOOP and not follow and os.path.islink(path):
            raise OSError(errno.ELOOP, "it is a symbolic link") from error
        if error.errno in (errno.ENXIO, errno.ENODEV):  # a FIFO without a reader, or a socket
            _check_regular(os.stat(path, follow_symlinks=follow).st_mode)
        raise
    try:
        found = os.fstat(fd)
        if not stat.S_ISREG(found.st_mode):
            _check_regular(found.st_mode)
        may_be_new = flags & os.O_CREAT and found.st_size == 0
        if may_be_new and not found.st_mode & stat.S_ISVTX:
            inherit_sticky(path, fd)
        if may_be_new and found.st_uid == 0 and give_away(fd, path, found):
            found = os.fstat(fd)
    except BaseException:
        os.close(fd)
        raise
    return fd, found


def read_whole(path: str | os.PathLike[str], limit: int = MAX_FILE_BYTES) -> bytes:
    """Read a file that the user chose, which may be a link, a pipe or a device, unless it is over ``limit`` bytes.

    *Errors*: OSError. For a larger file it is EFBIG, with the limit in ``strerror`` and the path in ``filename``.
    """
    fd = os.open(path, os.O_RDONLY | os.O_NOCTTY)
    try:
        return read_to_end(fd, path, limit)
    finally:
        os.close(fd)


def read_tail(path: str, size: int = 4 << 20) -> bytes:
    """Return the last ``size`` bytes of a file, or ``b""`` if it cannot be read."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            return os.pread(fd, size, max(0, os.fstat(fd).st_size - size))
        finally:
            os.close(fd)
    except (OSError, ValueError):
        return b""


def read_lines_backwards(path: str, size: int = 4 << 20) -> Iterator[bytes]:
    """Yield the whole lines in the last ``size`` bytes of a file, last first and without newlines.

    It reads little more than the caller takes. A file that cannot be read has no lines.
    """
    try:
        with open(path, "rb", buffering=0, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
            end, step, rest = os.fstat(file.fileno()).st_size, 16 << 10, b""
            first = max(0, end - size)
            while end > first:
                start = max(first, end - step)
                rest, *lines = (os.pread(file.fileno(), end - start, start) + rest).split(b"\n")
                yield from filter(None, reversed(lines))
                end, step = start, step * 4
            if rest and not first:
                yield rest
    except (OSError, ValueError):
        return


def read_regular(path: str, *, follow: bool = False, opener: Callable[[str, int, int], int] | None = None) -> bytes:
    """Return the content of a regular file of at most ``MAX_FILE_BYTES``. See :func:`open_regular` for the options.

    *Errors*: OSError, also for a larger file or a special file such as a FIFO.
    """
    fd = open_regular(path, follow=follow, opener=opener)
    try:
        return read_to_end(fd, path)
    finally:
        os.close(fd)


def read_to_end(fd: int, path: str | os.PathLike[str], limit: int = MAX_FILE_BYTES) -> bytes:
    """Read a file descriptor to its end, and return the bytes. ``path`` is only used in errors.

    *Errors*: OSError; EFBIG if there are more than ``limit`` bytes.
    """
    parts: list[bytes] = []
    size = 0
    try:
        while size <= limit:  # fstat(2) gives no size for a pipe, a device or a file in /proc
            if not (part := os.read(fd, max(READ_BYTES, size))):
                return b"".join(parts)
            parts.append(part)
            size += len(part)
    except OSError as error:
        error.filename = os.fspath(path)
        raise
    stated = f"{limit} bytes" if limit % (1 << 20) else f"{limit >> 20} MiB"
    raise OSError(errno.EFBIG, f"it is larger than the limit of {stated}", os.fspath(path))


def first_line(path: str) -> str | None:
    """Return the stripped first line of a small text file, or None if the file is unreadable or the line is empty."""
    try:
        with open(open_regular(path, follow=True), "rb", buffering=0) as file:
            lines = file.read(FIRST_LINE_BYTES).splitlines()
        return (lines[0].decode("utf-8", "replace").strip() or None) if lines else None
    except OSError:
        return None


def has_no_reader(fd: int) -> bool:
    """Return whether the other end of a pipe or Unix socket is closed, even if some of its data is still unread."""
    import select

    poll = select.poll()
    poll.register(fd, select.POLLOUT)  # on macOS an empty mask reports nothing, and POLLIN also a half-close
    return any(flags & (select.POLLERR | select.POLLHUP) for _, flags in poll.poll(0))


def give_away(fd: int, path: str, made: os.stat_result | None = None) -> bool:
    """If running as root, change the owner of a new file or folder to the owner of its parent folder.

    That user could otherwise not open it. Return whether the owner changed.

    A file that is not empty, or that has several hard links, keeps its owner. It may not be new at all, but a secret
    file of root's that someone hard-linked to this path.

    :param made: the file's fstat(2), if the caller already has it.
    """
    if os.geteuid() != 0:
        return False
    made = made or os.fstat(fd)
    if made.st_uid != 0 or (stat.S_ISREG(made.st_mode) and (made.st_size or made.st_nlink != 1)):
        return False
    above = os.stat(os.path.dirname(path) or ".")
    if above.st_uid == 0:
        return False
    try:
        os.fchown(fd, above.st_uid, above.st_gid)
    except OSError:
        return False
    return True


def inherit_sticky(path: str, fd: int | None = None) -> None:
    """Set the sticky bit of a file or folder if the folder above it has the mode ``KEPT_FOLDER``. Ignore errors.

    :param fd: a descriptor of the file, if the caller has one.
    """
    target = path if fd is None else fd
    try:
        if stat.S_IMODE(os.stat(os.path.dirname(path)).st_mode) == KEPT_FOLDER:
            os.chmod(target, stat.S_IMODE(os.stat(target).st_mode) | stat.S_ISVTX)
    except OSError:
        return


def user_name(uid: int) -> str:
    """Format a user for a message: ``jane (uid 1000)``, or ``uid 1000`` if the user has no name here."""
    import pwd

    try:
        return f"{pwd.getpwuid(uid).pw_name} (uid {uid})"
    except KeyError:
        return f"uid {uid}"


def error_reason(error: OSError) -> str:
    """Describe an OSError. If another user's file or folder caused a permission error, name its owner."""
    text = error.strerror or str(error)
    path = error.filename
    if error.errno not in (errno.EACCES, errno.EPERM) or not isinstance(path, str):
        return text
    while True:
        try:
            owner = os.lstat(path).st_uid
            break
        except OSError:  # missing, or inside an inaccessible folder
            if path == os.path.dirname(path):
                return text
            path = os.path.dirname(path)
    return text if owner == os.geteuid() else f"{text}: {path} belongs to {user_name(owner)}"


def _open_after_lease(path: str, flags: int, mode: int, opener: Callable[[str, int, int], int]) -> int:
    """Retry an open until another process releases its lease, for up to ``LEASE_S``. *Errors*: OSError."""
    deadline = time.monotonic() + LEASE_S
    while True:
        time.sleep(LEASE_PAUSE_S)
        try:
            return opener(path, flags, mode)
        except BlockingIOError as error:
            if time.monotonic() >= deadline:
                raise OSError(
                    errno.EAGAIN,
                    f"another process, or an NFS client, has held a lease on it for more than {LEASE_S:g}s",
                ) from error


def _check_regular(mode: int) -> None:
    """Check that a mode is that of a regular file. *Errors*: OSError, which names the file type."""
    if stat.S_ISREG(mode):
        return
    what = next((name for is_kind, name in _KINDS if is_kind(mode)), "a special file")
    raise OSError(errno.EINVAL, f"it is {what}, not a regular file")
