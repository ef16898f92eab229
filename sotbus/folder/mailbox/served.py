"""The record of the requests that a service has begun and finished beyond its mailbox's cursor.

The cursor cannot pass a request that is still running. The record describes the lines after it as adjacent *steps*: one
for each unfinished request, and one for each run of finished lines. Its size therefore depends only on the number of
unfinished requests.

Each change appends the whole record as one line with a checksum, and the last valid line counts. A step is checked
against the mailbox before each use, so the record of another mailbox skips no request. Steps have sizes instead of
offsets, because a prune moves the lines.

A line that says that a request begins is synced. So a power loss can undo only that a request has just finished.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.folder.folder import make_folder, replace_file, sync_folder, write_whole
from sotbus.folder.mailbox.blocks import count_lines, line_before
from sotbus.folder.mailbox.cursor import cksum
from sotbus.folder.mailbox.shown_replies import LineSpan
from sotbus.machine import system

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sotbus.folder.folder import Folder


class StepState(StrEnum):
    """How far a service has got with the lines of a step."""

    WAITING = "waiting"
    """The request has certainly never begun."""
    RUNNING = "running"
    LEFT = "left"
    """It may have begun, but its handler is not running."""
    SUSPECT = "suspect"
    """Its handler was running when the service died."""
    DONE = "done"


REWRITE_BYTES = 16 << 10
"""Bytes that are appended to a record's file before it is started afresh."""


@dataclass(eq=False, repr=False)
class ServedStep:
    """The lines after number ``before`` up to ``last``, which take ``size`` bytes. ``hash`` is that of the last one.

    :param deaths: how often the service has died while this request was the only one running.
    """

    state: StepState
    before: int
    last: int
    size: int
    hash: str
    deaths: int = 0


def read(folder: Folder, key: str) -> list[ServedStep]:
    """Return a mailbox's recorded steps, or none if it has no valid record. *Errors*: OSError.

    Call this before reading the cursor, because the record is trimmed behind it.
    """
    try:
        data = folder.files.read(folder.served_record(key))
    except FileNotFoundError:
        return []
    return parse_record(data)


def parse_record(data: bytes) -> list[ServedStep]:
    """Return the steps in the last valid line of a record's file, or none if it has no such line."""
    while data:
        data, _, line = data.rpartition(b"\n")
        steps = _parse(line)
        if steps is not None:
            return steps
    return []


def _parse(line: bytes) -> list[ServedStep] | None:
    """Parse one version of a record: ``CRC STEP,STEP,...``. Return None if it is torn or invalid."""
    checksum, _, text = line.partition(b" ")
    if not text or checksum != b"%d" % zlib.crc32(text):
        return None
    steps = []
    try:
        for item in text.decode("ascii").split(","):
            state, before, last, size, hash_, deaths = item.split(" ")
            steps.append(ServedStep(StepState(state), int(before), int(last), int(size), hash_, int(deaths)))
    except ValueError:
        return None
    return steps


def _format(steps: Iterable[ServedStep]) -> bytes:
    items = (f"{step.state} {step.before} {step.last} {step.size} {step.hash} {step.deaths}" for step in steps)
    text = ",".join(items).encode()
    # The first newline ends a torn line. The last one ends this line, if a power loss turns the next into zeros.
    return b"\n%d %s\n" % (zlib.crc32(text), text)


def last_begun(steps: Sequence[ServedStep]) -> int:
    """Return the number of the last line that a service may have begun, by its record."""
    trimmed = steps[0].before if steps else 0
    return max((step.last for step in steps if step.state != StepState.WAITING), default=trimmed)


def has_finished(steps: Sequence[ServedStep], lines_read: int) -> bool:
    """Check whether :func:`locate` may find finished lines after the cursor."""
    if steps and steps[0].before > lines_read:
        return True
    return any(step.state == StepState.DONE and step.last > lines_read for step in steps)


def locate(steps: Iterable[ServedStep], inbox: int, read_to: int, lines_read: int) -> list[tuple[ServedStep, LineSpan]]:
    """Find the steps that follow the cursor, up to the first that does not match the mailbox.

    The record is trimmed behind the cursor, which a power loss can move back. The lines between them are then finished,
    and get a step of their own.

    :param inbox: the open mailbox.
    :param read_to: the cursor's byte offset, which follows ``lines_read`` lines.

    *Errors*: OSError.
    """
    unread = [step for step in steps if step.last > lines_read]
    if not unread or unread[0].before <= lines_read:
        return _match(unread, inbox, read_to, lines_read)
    lines_done, done_to = count_lines(inbox, unread[0].before, lines_read, read_to)
    located = _match(unread, inbox, done_to, lines_done)
    if not located:
        return []
    _, last_line = line_before(inbox, done_to)
    finished = ServedStep(
        StepState.DONE, before=lines_read, last=lines_done, size=done_to - read_to, hash=cksum(last_line)
    )
    return [(finished, LineSpan(read_to, done_to, lines_read, lines_done)), *located]


def _match(steps: Iterable[ServedStep], inbox: int, start: int, before: int) -> list[tuple[ServedStep, LineSpan]]:
    """Find adjacent steps in a mailbox, from the offset ``start``, which follows ``before`` lines."""
    located = []
    for step in steps:
        if step.before > before:
            break
        end = start + step.size
        if step.before < before:  # the cursor is inside it
            _, end = count_lines(inbox, step.last, before, start)
        if end <= start or os.pread(inbox, 1, end - 1) != b"\n":
            break
        _, last_line = line_before(inbox, end)
        if cksum(last_line) != step.hash:
            break
        located.append((step, LineSpan(start, end, before, step.last)))
        start = end
        before = step.last
    return located


class RecordWriter:
    """The writer of one mailbox's record, for the process that serves it."""

    def __init__(self, folder: Folder, key: str) -> None:
        self._folder = folder
        self._path = folder.served_record(key)
        self._room = 0  # the first write starts afresh

    def write(self, steps: Iterable[ServedStep], syncs: bool = False) -> None:
        """Replace the recorded steps.

        *Durability*: the record outlasts this process, and with ``syncs`` a power loss too.
        *Errors*: OSError; the record is then the previous one or this one.
        """
        line = _format(steps)
        room = self._room
        self._room = 0  # after an error, the kernel may have dropped the data, or the file may be gone
        if len(line) > room:
            self._start_afresh(line)
            self._room = REWRITE_BYTES
        else:
            self._append(line, syncs)
            self._room = room - len(line)

    def sync(self) -> None:
        """Sync what this writer has last written. *Errors*: OSError."""
        with suppress(FileNotFoundError):
            self._append(b"", syncs=True)

    def _start_afresh(self, line: bytes) -> None:
        """Replace the file. Its name is synced too, since a later append syncs only its data."""
        make_folder(self._folder.state)
        replace_file(self._path, line)
        sync_folder(self._folder.state)
        sync_folder(os.path.dirname(self._folder.state))

    def _append(self, line: bytes, syncs: bool) -> None:
        fd = self._folder.files.open(self._path, os.O_WRONLY | os.O_APPEND)
        try:
            write_whole(fd, line)
            if syncs:
                system.sync_file(fd, data_only=True)
        finally:
            os.close(fd)  # on NFS this sends the line to the server
