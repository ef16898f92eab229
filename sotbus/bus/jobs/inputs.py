"""The choice of the caller's descriptors that a local job inherits. Nothing here reads from them."""

from __future__ import annotations

import fcntl
import os
import re
import select
import shlex
import stat
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.bus.jobs.interpreters import does_nothing, reads_script
from sotbus.errors import BadRequest
from sotbus.machine import system
from sotbus.machine.standard_input import (
    has_data,
    is_file_at_start,
    is_stream_of_neighbour,
    is_unshared,
    open_files,
    pipe_name,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

SCRIPT_S = 3.0
"""Seconds to wait for the first byte of a script. An agent's shell tool may leave a pipe open that never gets any."""

NAMED = re.compile(r"(?:/fd/|[<>]&)(\d{1,9})")
"""A mention of a descriptor in a command's argument."""

WITHHELD = (
    "note: the job does not get this command's standard input, and its reads will fail; "
    "add --stdin to pass the input, or '< /dev/null' for an empty one"
)


def open_stdin(argv: Sequence[str], is_asked: bool, notify: Callable[[str], object]) -> int:
    """Return a new descriptor, above 2, to be a command's standard input. Give a note if input is withheld.

    It gets input that is meant for it: a file at its start, or a pipe that nobody else reads. The rest of a list that a
    ``while read`` loop is working through stays with that loop. A here-document in dash looks just the same, so
    the command's reads then fail, as under ``nohup``: it must not take withheld input for an empty one.

    :param is_asked: whether ``--stdin`` was given.

    *Errors*: BadRequest if the command would wait for a terminal, or would succeed without having run anything.
    """
    is_open = _is_inherited(0) and not os.isatty(0)
    is_idle = False
    if is_open and reads_script(argv):
        is_idle = not select.select([0], [], [], 0 if is_asked else SCRIPT_S)[0]
        is_coming = is_idle and (is_asked or is_stream_of_neighbour(0, 1))
        if is_coming or has_data():
            return _copy_stdin()
    if does_nothing(argv):
        hint = "name a script file, or add a here-document: sotbus run -- bash <<'EOF' ..."
        raise BadRequest(
            f"{shlex.join(argv)} reads its script from standard input, but there is none",
            hint=f"{hint}; if a slow program writes the script, add --stdin" if is_idle else hint,
        )
    if is_asked and os.isatty(0):
        raise BadRequest("a job cannot read from the terminal", hint="use --stdin with a pipe or with '< FILE'")
    has_input = is_open and (is_asked or has_data() or is_stream_of_neighbour(0, 1))
    if not has_input:
        return _open(os.devnull, "rb")
    is_own_pipe = stat.S_ISFIFO(os.fstat(0).st_mode) and is_unshared()
    if is_asked or is_own_pipe or is_file_at_start():
        return _copy_stdin()
    notify(WITHHELD)
    return _open(os.devnull, "wb")


def _copy_stdin() -> int:
    """Return a new descriptor of standard input, above 2.

    A file at its start is opened again if possible, so that the job does not move the position of its caller.
    """
    if is_file_at_start():
        with suppress(OSError):
            return _open("/dev/fd/0", "rb")
    return fcntl.fcntl(0, fcntl.F_DUPFD_CLOEXEC, 3)


def _open(path: str, mode: str) -> int:
    """Open a file as a descriptor above 2, also if a standard stream is closed."""
    with open(path, mode) as file:
        return fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, 3)


def other_descriptors(argv: Sequence[str], notify: Callable[[str], object]) -> list[int]:
    """Return the inherited descriptors above 2 that a command gets.

    These are all that its arguments name, and of the others those on which no caller can be waiting. A caller may wait
    for a lock to be released, or for the end of a socket, a terminal, or an unnamed pipe that this process writes to.
    """
    named = {int(number) for word in argv for number in NAMED.findall(word)}
    try:
        listed = {int(name) for name in os.listdir("/dev/fd")}
    except OSError:
        listed = named
    passed = []
    for fd in sorted(fd for fd in listed if fd > 2 and _is_inherited(fd)):
        if fd not in named and system.holds_lock(fd):
            notify(
                "note: the job does not keep its caller's file lock; for that, use: sotbus run -- flock FILE COMMAND"
            )
        elif fd in named or not _may_be_awaited(fd):
            passed.append(fd)
    return passed


def _is_inherited(fd: int) -> bool:
    """Return whether a descriptor is open, and was not opened by Python, which makes its own close on exec."""
    try:
        return os.get_inheritable(fd)
    except OSError:
        return False


def _may_be_awaited(fd: int) -> bool:
    mode = os.fstat(fd).st_mode
    if not stat.S_ISFIFO(mode) or fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
        return stat.S_ISSOCK(mode) or os.isatty(fd)
    if _is_named_pipe(fd):
        return False
    if any(_is_inherited(own) and os.path.sameopenfile(fd, own) for own in (1, 2)):
        return True
    # The exception is "3> >(tee log)", a pipe that the shell has made for this command alone.
    return pipe_name(fd) in open_files(os.getppid()) or not is_stream_of_neighbour(fd, 0)


def _is_named_pipe(fd: int) -> bool:
    """Return whether a pipe is on a file system, and not on the device that all unnamed pipes share."""
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb"):
        return os.fstat(fd).st_dev != os.fstat(reader).st_dev
