"""Marks on the replies that ``sotbus ask`` has already printed, so that a poll does not show them again.

A mailbox's cursor cannot skip a line, so it cannot pass a reply while earlier mail is unread. The reply is marked
instead, with a line in a file beside the cursor. If that file is lost, the reply is shown twice.

A node marks a notice in the same way when it passes the notice on to another conversation. Only the mailboxes in the
node's state folder have marks.

A program that asks and never polls collects marks without end. Readers therefore turn marks into spans of adjacent
lines, which they skip unread. Now and then a reader appends its spans to the file as a summary, so that the next one
need only look up the later marks. A summary is checked against the mailbox before each use.
"""

import json
import os
import zlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from sotbus.errors import SotbusError
from sotbus.folder.folder import Folder, close_quietly, remove_quietly
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.mailbox.blocks import end_of_last_line, lines_backwards, newlines_between
from sotbus.machine.files import error_reason
from sotbus.wire.stored_message import StoredMessage

SUFFIX = ".shown"

SUMMARY = b"spans "
"""The start of a summary: ``spans CRC MARKS_END READ_TO INODE TAIL_CRC``, followed by four numbers for each span."""

SUMMARY_WORTH_BYTES, SPAN_WORTH_BYTES = 4096, 64
"""Bytes that a reader must have searched before it appends a summary: in any case, and more for each span."""

TAIL_BYTES = 1024
"""Bytes at the end of the last span by which a summary recognises its mailbox. An inode number can be reused."""

MARKS_AT_ONCE = 20_000
"""Maximum number of marks in memory when there is no valid summary, as after a prune."""


class LineSpan(NamedTuple):
    """Adjacent lines of a mailbox: bytes ``start`` to ``end``, and the lines after number ``before`` up to ``last``."""

    start: int
    end: int
    before: int
    last: int


def covers(spans: Sequence[LineSpan], offset: int) -> bool:
    """Check whether a byte of the mailbox is in one of these sorted spans."""
    if not spans:
        return False
    from bisect import bisect_right

    index = bisect_right(spans, offset, key=lambda span: span.start)
    return index > 0 and offset < spans[index - 1].end


def gaps(spans: Sequence[LineSpan], whole: LineSpan) -> Iterator[LineSpan]:
    """Yield the parts of ``whole`` that are outside these sorted spans."""
    start, before = whole.start, whole.before
    for span in spans:
        if span.start >= whole.end:
            break
        if span.start > start:
            yield LineSpan(start, span.start, before, span.before)
        if span.end > start:
            start, before = span.end, span.last
    if start < whole.end:
        yield LineSpan(start, whole.end, before, whole.last)


def marks_path(folder: Folder, key: str) -> str:
    return folder.inbox(key).removesuffix(".jsonl") + SUFFIX


def mark_for(message_id: object, ts: object) -> bytes:
    """Build the line that marks a reply as already shown.

    It includes the time as well as the message ID, because a sender can reuse an ID after a prune.
    """
    return json.dumps([message_id, ts]).encode()


def _parse_mark(line: bytes) -> bytes:
    """Return the mark that matches a mailbox line, or ``b""`` if the line is neither a reply nor a notice."""
    stored = StoredMessage.parse(line) if b'"re":' in line or b'"notice":' in line else None
    if stored is None or not stored.filing_id:
        return b""
    return mark_for(stored.filing_id, stored.ts)


class MarksFile:
    """The marks that a mailbox has when this context manager is entered; none if their file cannot be opened.

    Enter it before reading the cursor, because the file is removed once the cursor has passed all marks.
    """

    def __init__(self, folder: Folder, key: str) -> None:
        self._files = folder.files
        self._path = "" if folder.own_manager is None else marks_path(folder, key)
        self._fd = -1
        self._end = 0
        self._searched_bytes = 0

    def __enter__(self) -> "MarksFile":
        try:
            if self._path:
                self._fd = self._files.open(self._path)
                self._end = end_of_last_line(self._fd, os.fstat(self._fd).st_size)
        except OSError:
            pass
        return self

    def __exit__(self, *_: object) -> None:
        if self._fd >= 0:
            close_quietly(self._fd)

    def __bool__(self) -> bool:
        return self._end > 0

    def find_spans(self, inbox: int, read_to: int, lines_read: int) -> list[LineSpan]:
        """Return the marked lines that follow the cursor, in order.

        :param inbox: the open mailbox.
        :param read_to: the cursor's byte offset, which follows ``lines_read`` lines.

        *Errors*: OSError.
        """
        if not self:
            return []
        summed_to, spans = self._load_summary(inbox, read_to)
        spans = [span for span in spans if span.end > read_to]
        if spans and spans[0].start < read_to:
            spans[0] = LineSpan(read_to, spans[0].end, lines_read, spans[0].last)
        unread = None
        for marks in self._read_marks(summed_to):
            unread = unread or self._measure(inbox, spans, read_to, lines_read)
            spans = merge([*spans, *self._search(inbox, list(gaps(spans, unread)), marks)])
        if self._searched_bytes >= SUMMARY_WORTH_BYTES + SPAN_WORTH_BYTES * len(spans):
            self._save_summary(inbox, read_to, spans)
        return spans

    def _read_marks(self, start: int) -> Iterator[set[bytes]]:
        """Yield the marks after a byte offset in batches, newest first."""
        marks: set[bytes] = set()
        for _, line in lines_backwards(self._fd, start, self._end):
            if line.startswith(b"["):
                marks.add(line)
                self._searched_bytes += len(line)
            if len(marks) == MARKS_AT_ONCE:
                yield marks
                marks = set()
        if marks:
            yield marks

    def _measure(self, inbox: int, spans: Sequence[LineSpan], read_to: int, lines_read: int) -> LineSpan:
        """Return all lines after the cursor. Only those after the last span need counting."""
        start = read_to
        before = lines_read
        if spans:
            start = spans[-1].end
            before = spans[-1].last
        end = end_of_last_line(inbox, os.fstat(inbox).st_size)
        self._searched_bytes += end - start
        return LineSpan(read_to, end, lines_read, before + newlines_between(inbox, start, end))

    def _search(self, inbox: int, unmarked: Sequence[LineSpan], marks: set[bytes]) -> Iterator[LineSpan]:
        """Yield the line of each mark, and remove the mark from ``marks``. A new mark's line is near the end."""
        for gap in reversed(unmarked):
            number = gap.last
            for start, line in lines_backwards(inbox, gap.start, gap.end):
                self._searched_bytes += len(line)
                if (mark := _parse_mark(line)) in marks:
                    marks.remove(mark)
                    yield LineSpan(start, start + len(line) + 1, number - 1, number)
                if not marks:
                    return
                number -= 1

    def _load_summary(self, inbox: int, read_to: int) -> tuple[int, list[LineSpan]]:
        """Return how many bytes of this file the last valid summary covers, and its spans."""
        for _, line in lines_backwards(self._fd, 0, self._end):
            if not line.startswith(SUMMARY):
                continue
            checksum, _, text = line.removeprefix(SUMMARY).partition(b" ")
            if checksum != b"%d" % zlib.crc32(text):  # torn by a full disk or a power loss
                continue
            summed_to, summed_from, inode, tail, *numbers = map(int, text.split())
            spans = [LineSpan(*numbers[at : at + 4]) for at in range(0, len(numbers), 4)]
            if (inode, tail) != _identify(inbox, spans):  # a prune has moved the lines
                break
            if summed_from <= read_to:
                return summed_to, spans
        return 0, []

    def _save_summary(self, inbox: int, read_to: int, spans: Sequence[LineSpan]) -> None:
        """Append a summary. Errors are ignored: the next reader then searches again."""
        numbers = [self._end, read_to, *_identify(inbox, spans)]
        for span in spans:
            numbers += span.start, span.end, span.before, span.last
        text = " ".join(map(str, numbers)).encode()
        try:
            with open(self._files.open(self._path, os.O_WRONLY | os.O_APPEND), "ab", buffering=0) as file:
                if os.path.sameopenfile(file.fileno(), self._fd):
                    file.write(b"\n%s%d %s\n" % (SUMMARY, zlib.crc32(text), text))
        except OSError:
            return


def _identify(inbox: int, spans: Sequence[LineSpan]) -> tuple[int, int]:
    """Return a mailbox's inode, and the checksum of the end of its last span."""
    end = spans[-1].end if spans else 0
    size = min(end, TAIL_BYTES)
    return os.fstat(inbox).st_ino, zlib.crc32(os.pread(inbox, size, end - size))


def merge(spans: list[LineSpan]) -> list[LineSpan]:
    """Sort spans, and join those that touch or overlap."""
    merged: list[LineSpan] = []
    for span in sorted(spans, key=lambda span: span.start):
        if not merged or merged[-1].end < span.start:
            merged.append(span)
        elif merged[-1].end < span.end:
            merged[-1] = LineSpan(merged[-1].start, span.end, merged[-1].before, span.last)
    return merged


def add(folder: Folder, key: str, message_id: str, ts: str) -> None:
    """Record that ``sotbus ask`` has printed a reply, so that a poll does not show it again.

    *Durability*: the record is not synced to disk. *Errors*: SotbusError if it cannot be written.
    """
    path = marks_path(folder, key)
    try:
        with open(folder.files.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT), "ab", buffering=0) as file:
            file.write(b"\n%s\n" % mark_for(message_id, ts))  # the first newline ends a torn line
    except OSError as error:
        raise SotbusError(f"cannot write {path} ({error_reason(error)}); the reply will be shown again") from error


def remove_passed(folder: Folder, key: str, read_to: int) -> None:
    """Delete the file that lists a mailbox's already shown replies, if the whole mailbox has been read.

    ``read_to`` is the byte offset up to which the mailbox has been read. Errors are ignored.
    """
    path = marks_path(folder, key)
    if folder.own_manager is None or not os.path.lexists(path):
        return
    try:
        # Without the lock, a reply could be filed and marked between the check and the removal.
        with folder.own_manager.hold(folder.inbox_lock(key), False, 0):
            if os.stat(folder.inbox(key)).st_size == read_to:
                remove_quietly(path)
    except (OSError, LockTimeoutError):
        return
