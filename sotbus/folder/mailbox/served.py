"""The record of the requests that a service has begun and finished beyond its mailbox's cursor.

The cursor cannot pass a request that is still running. The record describes the lines after it as adjacent *steps*: one
for each unfinished request, and one for each run of finished lines. Its size therefore depends only on the number of
unfinished requests.

Each change appends the whole record as one line with a checksum, and the last valid line counts. A step is checked
against the mailbox before each use. So a record that is missing, torn or outdated can repeat a request, but not skip
one. Steps have sizes instead of offsets, because a prune moves the lines.
"""

from __future__ import annotations

import os
import zlib

from sotbus.folder.folder import make_folder, open_regular, read_file, replace_file, write_whole
from sotbus.folder.mailbox.blocks import count_lines, line_before
from sotbus.folder.mailbox.cursor import cksum
from sotbus.folder.mailbox.shown_replies import LineSpan

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.folder.folder import Folder

RUNNING, LEFT, SUSPECT, DONE = STATES = ("running", "left", "suspect", "done")
"""The states of a step.

A request is ``LEFT`` if it is unfinished but its handler is not running. It is ``SUSPECT`` instead if that handler was
running when the service died.
"""

REWRITE_BYTES = 16 << 10
"""Bytes that are appended to a record's file before it is started afresh."""


class Step:
    """The lines after number ``before`` up to ``last``, which take ``size`` bytes. ``hash`` is that of the last one.

    :param deaths: how often the service has died while this request was the only one running.
    """

    __slots__ = ("before", "deaths", "hash", "last", "size", "state")

    def __init__(self, state: str, before: int, last: int, size: int, hash_: str, deaths: int = 0) -> None:
        self.state = state
        self.before = before
        self.last = last
        self.size = size
        self.hash = hash_
        self.deaths = deaths


def record_path(folder: Folder, key: str) -> str:
    name = os.path.basename(folder.inbox(key)).removesuffix(".jsonl")
    return f"{folder.state}/sotbus-served-{name}"


def read(folder: Folder, key: str) -> list[Step]:
    """Return a mailbox's recorded steps, or none if it has no valid record. *Errors*: OSError.

    Call this before reading the cursor, because the record is trimmed behind it.
    """
    try:
        data = read_file(record_path(folder, key))
    except FileNotFoundError:
        return []
    while data:
        data, _, line = data.rpartition(b"\n")
        steps = _parse(line)
        if steps is not None:
            return steps
    return []


def _parse(line: bytes) -> list[Step] | None:
    """Parse one version of a record: ``CRC STEP,STEP,...``. Return None if it is torn or invalid."""
    checksum, _, text = line.partition(b" ")
    if not text or checksum != b"%d" % zlib.crc32(text):
        return None
    steps = []
    try:
        for item in text.decode("ascii").split(","):
            state, before, last, size, hash_, deaths = item.split(" ")
            steps.append(Step(state, int(before), int(last), int(size), hash_, int(deaths)))
    except ValueError:
        return None
    return steps if all(step.state in STATES for step in steps) else None


def _format(steps: Iterable[Step]) -> bytes:
    items = (f"{step.state} {step.before} {step.last} {step.size} {step.hash} {step.deaths}" for step in steps)
    text = ",".join(items).encode()
    # The first newline ends a torn line. The last one ends this line, if a power loss turns the next into zeros.
    return b"\n%d %s\n" % (zlib.crc32(text), text)


def locate(steps: Iterable[Step], inbox: int, read_to: int, lines_read: int) -> list[tuple[Step, LineSpan]]:
    """Find the steps that follow the cursor, up to the first that does not match the mailbox.

    :param inbox: the open mailbox.
    :param read_to: the cursor's byte offset, which follows ``lines_read`` lines.

    *Errors*: OSError.
    """
    located = []
    start = read_to
    before = lines_read
    for step in steps:
        if step.last <= before:
            continue
        if step.before > before:  # the cursor has moved back, as after a power loss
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
        self._path = record_path(folder, key)
        self._room = 0  # the first write starts afresh

    def write(self, steps: Iterable[Step]) -> None:
        """Replace the recorded steps.

        *Durability*: the record outlasts this process, but a power loss may bring an older one back.
        *Errors*: OSError; the previous record then stands.
        """
        line = _format(steps)
        if len(line) > self._room:
            make_folder(self._folder.state)
            replace_file(self._path, line)
            self._room = REWRITE_BYTES
            return
        try:
            self._append(line)
        except OSError:
            self._room = 0  # its folder may be gone
            raise
        self._room -= len(line)

    def _append(self, line: bytes) -> None:
        fd = open_regular(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        try:
            write_whole(fd, line)
        finally:
            os.close(fd)  # on NFS this sends the line to the server
