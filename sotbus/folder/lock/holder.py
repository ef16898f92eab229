"""The registry lock's holder: its record, the files that store a record, and the proof that a holder is dead.

A record is the line ``name:machine:boot:pidns:pid:start``. It is stored in the lock file, and in the marker files that
a process creates to take over a dead holder's lock. Both are written as a temp file and then hard-linked into place.
See "The registry lock" in the sot-comm specification.
"""

import os
import time
from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

from sotbus.folder.folder import SharedFiles, close_quietly, create_file, remove_quietly, touch_folder, write_whole
from sotbus.machine import system
from sotbus.machine.box import UNKNOWN, Box
from sotbus.machine.processes import pid_namespace, start_ticks


class HolderState(StrEnum):
    """Whether the process that holds a lock still runs."""

    ALIVE = "alive"
    DEAD = "dead"
    UNPROVABLE = "unprovable"


NAME_BYTES = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-")

TEMP_PREFIX = ".registry.lock.tmp."
TEMP_RANDOM_PREFIX = "x"
"""The letter that begins the random part of a temp file's name.

It distinguishes that part from the process start time before it, which is also a number.
"""


class Holder(NamedTuple):
    """The identity of a process, as it is recorded in the registry's lock file.

    An unknown field is ``-`` or empty, and is never taken as proof that two processes match.
    """

    name: str
    machine: str
    boot: str
    pidns: str
    pid: str
    start: str

    def __str__(self) -> str:
        return f"{self.name}:{self.machine}:{self.boot}:{self.pidns}:{self.pid}:{self.start}"

    @property
    def leaf(self) -> str:
        """The holder's identity in a form for file names, with ``.`` in place of each ``:``."""
        return str(self).replace(":", ".")

    @property
    def names_a_file(self) -> bool:
        """Whether the record is safe to use in a file name. A record read from disk may contain any text."""
        return all(c in NAME_BYTES or c == ":" for c in str(self))

    @property
    def can_prove(self) -> bool:
        """Whether this process knows its machine, boot, PID namespace or start time.

        Without any of them it cannot prove that another holder of the lock is dead.
        """
        return any(known(field) for field in (self.machine, self.boot, self.pidns, self.start))

    @property
    def is_one_process(self) -> bool:
        """Whether these fields identify exactly one process.

        A PID and start time are not enough, because they can repeat in another boot or PID namespace. Those two must be
        known as well.
        """
        return known(self.boot) and known(self.pidns) and known(self.start)

    @property
    def provable(self) -> bool:
        """Whether any box could prove this holder dead. If not, its lock can only be removed by hand."""
        if not known(self.boot) or not valid_pid(self.pid):
            return False
        return known(self.pidns) or (known(self.machine) and known(self.name))

    @property
    def described(self) -> str:
        return f"{self.name} pid {self.pid} start {self.start}"


def known(field: str) -> bool:
    """Check whether a field of a lock holder's identity has a value, that is, is neither empty nor ``-``."""
    return field not in ("", UNKNOWN)


def valid_pid(text: str) -> bool:
    """Check whether a text is a decimal PID that has no leading zero and fits in 32 bits."""
    return text.isascii() and text.isdigit() and text[0] != "0" and len(text) <= 10 and int(text) < 2**32


def parse(line: str) -> Holder | None:
    """Parse a lock file's first line. Return None unless it has six fields and a numeric PID."""
    fields = line.split(":")
    if len(fields) != 6 or not fields[4].isascii() or not fields[4].isdigit():
        return None
    return Holder(*fields)


def name_in_record(host: str) -> str:
    """Convert a host name to the form used in lock files, with ``_`` for characters outside ``A-Za-z0-9._-``."""
    return "".join(c if c in NAME_BYTES else "_" for c in host) or UNKNOWN


def own_record(box: Box, *, fresh: bool) -> Holder:
    """Build the identity that this process writes into the registry's lock file.

    :param fresh: whether reads on the registry's file system always return the latest data.

    If ``fresh`` is false, or /proc does not show this process, only the host name and PID are filled in. Other
    processes then can never prove this one dead, and so never take over its lock.
    """
    name = name_in_record(box.declared_host)
    pid = os.getpid()
    start = _own_start(pid, box.proc) if fresh else None
    if start is None:
        return Holder(name, UNKNOWN, UNKNOWN, UNKNOWN, str(pid), UNKNOWN)
    pidns = pid_namespace(pid, box.proc)
    return Holder(name, box.machine_id or UNKNOWN, box.boot_id or UNKNOWN, pidns or UNKNOWN, str(pid), start)


def _own_start(pid: int, proc: str) -> str | None:
    """Return the calling process's start time in clock ticks since boot. ``pid`` must be ``os.getpid()``.

    Return None if /proc is missing, or shows this process under another PID because it belongs to another PID
    namespace.
    """
    try:
        return start_ticks(pid, proc) if system.shows_own_pid(proc) else None
    except OSError:
        return None


def check_holder(
    record: Holder | None,
    me: Holder,
    start_of: Callable[[int], str | None] = start_ticks,
    is_over: Callable[[], bool] = lambda: True,
) -> tuple[HolderState, str]:
    """Return whether the process that holds a lock is ``ALIVE``, ``DEAD`` or ``UNPROVABLE``, and the reason.

    A holder from this boot and PID namespace is looked up by its PID. One from an earlier boot of this machine is
    ``DEAD``. Any other is ``UNPROVABLE``, which means that it may still be running.

    :param me: the calling process's record.
    :param start_of: returns a local PID's start tick, or None if there is no such process. It may raise OSError.
    :param is_over: returns whether the holder's boot has ended. It is called only if the holder has this machine's id
        and host name but another boot id. On a shared mount that could be a running clone of this machine; on a local
        disk it is always an earlier boot (:mod:`sotbus.folder.lock.boots`).
    """
    if record is None:
        return HolderState.UNPROVABLE, "its record names no holder"
    if not me.can_prove:
        return HolderState.UNPROVABLE, "this box cannot prove a death"
    same_boot = known(record.boot) and record.boot == me.boot
    if same_boot and known(record.pidns) and record.pidns == me.pidns:
        return _state_here(record, start_of)
    if _is_other_boot(record, me):
        if not valid_pid(record.pid):
            return HolderState.UNPROVABLE, f"its pid {record.pid} is invalid"
        if not is_over():
            return HolderState.UNPROVABLE, "it may be another machine with the same host name and machine id"
        return HolderState.DEAD, "its machine has rebooted since"
    if not _looks_like_this_machine(record, me):
        return HolderState.UNPROVABLE, "it is on another machine"
    return HolderState.UNPROVABLE, "it is in another pid namespace"


def may_be_on_clone(record: Holder, me: Holder) -> bool:
    """Check whether a holder that is ``UNPROVABLE`` is so only because it may run on a clone of this machine."""
    return me.can_prove and _is_other_boot(record, me) and valid_pid(record.pid)


def _looks_like_this_machine(record: Holder, me: Holder) -> bool:
    same_id = known(record.machine) and record.machine == me.machine
    return same_id and known(record.name) and record.name == me.name


def _is_other_boot(record: Holder, me: Holder) -> bool:
    return _looks_like_this_machine(record, me) and known(record.boot) and known(me.boot) and record.boot != me.boot


def _state_here(record: Holder, start_of: Callable[[int], str | None]) -> tuple[HolderState, str]:
    """Look up a lock holder's PID, and return ``ALIVE``, ``DEAD`` or ``UNPROVABLE`` with the reason.

    The holder must be from this boot and this PID namespace.
    """
    if not valid_pid(record.pid):
        return HolderState.UNPROVABLE, f"its pid {record.pid} is invalid"
    try:
        start = start_of(int(record.pid))
    except OSError:
        return HolderState.UNPROVABLE, "its /proc entry cannot be read"
    if start is None:
        return HolderState.DEAD, "it has exited"
    if known(record.start) and start != record.start:
        return HolderState.DEAD, "its pid now names another process"
    return HolderState.ALIVE, "it is running"


def link_record(files: SharedFiles, target: str, folder: str, record: Holder) -> bool:
    """Create the lock or marker file ``target`` atomically, with a process's identity as its contents.

    The identity is written to a temp file, which is then hard-linked to ``target``. Return True if ``target`` was
    created, and False if it already exists.

    Processes in different containers may have the same identity, so the temp file's name ends in random digits. An
    error from link(2) is ignored if the link was in fact created, as happens when an NFS reply is lost.

    *Errors*: OSError. The temp file is removed in every case.
    *Cancellation*: KeyboardInterrupt removes the new target again.
    """
    temp = f"{folder}/{TEMP_PREFIX}{record.leaf}.{TEMP_RANDOM_PREFIX}{os.urandom(4).hex()}"
    fd = create_file(temp, os.O_RDWR, files.opener)
    try:
        write_whole(fd, f"{record}\n".encode())
        system.sync_file(fd, data_only=True)  # else a power loss leaves a lock that names nobody, to be removed by hand
        try:
            os.link(temp, target)
        except OSError as error:
            if is_same_file(files, fd, target):
                return True
            if isinstance(error, FileExistsError):
                return False
            raise OSError(error.errno, f"cannot hard-link in {folder}: {error.strerror}") from error
        return True
    except OSError:
        raise
    except BaseException:
        if is_same_file(files, fd, target):
            remove_quietly(target)
        raise
    finally:
        close_quietly(fd)
        remove_quietly(temp)


def is_same_file(files: SharedFiles, fd: int, path: str) -> bool:
    """Check whether a path refers to the open file. The path is opened, because stat(2) can be stale on NFS.

    Return False on any error: fstat(2) fails with ESTALE if another box has removed the file since it was opened.
    """
    try:
        touch_folder(os.path.dirname(path))
        other = open_record(files, path)
        try:
            return os.path.samestat(os.fstat(fd), os.fstat(other))
        finally:
            close_quietly(other)
    except OSError:
        return False


def open_record(files: SharedFiles, path: str) -> int:
    """Open a lock or marker file for reading, without following a symbolic link or blocking on a FIFO.

    *Errors*: OSError.
    """
    return files.opener(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)


def read_first_line(files: SharedFiles, path: str) -> str:
    """Return the first line of a lock or marker file, which identifies its creator. *Errors*: OSError."""
    fd = open_record(files, path)
    try:
        return read_record_line(fd)
    finally:
        os.close(fd)


def read_record_line(fd: int) -> str:
    """Read the first line of an open lock or marker file, up to 4 KiB. *Errors*: OSError."""
    return os.read(fd, 4096).split(b"\n", 1)[0].decode("utf-8", "replace")


def lock_age(path: str) -> str:
    """Format a lock file's age as ``<n>s``, or return ``unknown``."""
    try:
        return f"{max(0, int(time.time() - os.lstat(path).st_mtime))}s"
    except OSError:
        return "unknown"
