"""Reading a mailbox and moving its cursor (sot-comm v1, The inbox).

A poll takes a :class:`Snapshot` of the unread lines with :func:`look_at`, shows them, and then calls :func:`advance`.
:class:`History` gives access to all lines, read or not.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from sotbus.errors import FolderError, SotbusError
from sotbus.folder.folder import SharedFiles, close_quietly, refresh_folder, replace_file
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.lock.manager_record import reads_under_lock
from sotbus.folder.lock.managers import hold_for_reading
from sotbus.folder.mailbox import blocks, cursor, shown_replies
from sotbus.folder.mailbox.blocks import count_lines, end_of_last_line, line_before, lines_between, whole_lines_between
from sotbus.folder.mailbox.cursor import Hint, cksum
from sotbus.folder.mailbox.shown_replies import LineSpan, MarksFile
from sotbus.machine.files import error_reason, is_there
from sotbus.wire import message, plain_lines
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from contextlib import AbstractContextManager

    from sotbus.folder.context import Context
    from sotbus.folder.folder import Folder
    from sotbus.folder.mailbox.cursor import Cursor
    from sotbus.folder.mailbox.served import ServedStep
    from sotbus.folder.protocols import LockManager


@dataclass(eq=False, repr=False)
class Position:
    """A line boundary in an inbox: byte offset ``at``, which follows ``count`` lines.

    ``last`` is the line that ends at the boundary, or ``b""`` if it was not loaded. ``cut_back`` is true if the last
    line that the recipient read has since been removed or replaced. The position is then one line before the saved
    cursor.
    """

    count: int
    at: int
    last: bytes = b""
    cut_back: bool = False


def locate_cursor(fd: int, cursor: Cursor, hint: Hint | None = None) -> Position:
    """Find a cursor's position in an open inbox.

    :param hint: a line's location from an earlier poll, which saves counting from the start. It is ignored if wrong.

    *Errors*: OSError.
    """
    if cursor.stamp:
        return _by_stamp(fd, cursor.stamp)
    wanted = cursor.count or 0
    if wanted == 0:
        return Position(0, 0)
    if hint is not None and cursor.hash and hint.count <= wanted and hint.holds(fd):
        reached, end = count_lines(fd, wanted, hint.count, hint.end)
        if reached == wanted:
            _, line = line_before(fd, end)
            if cksum(line) == cursor.hash:
                return Position(wanted, end, line)
    reached, end = count_lines(fd, wanted, 0, 0)
    start, line = line_before(fd, end)
    if reached < wanted:
        one_less = reached == wanted - 1 and bool(cursor.hash)
        return Position(reached, end, line, cut_back=True) if one_less else Position(0, 0)
    if cursor.hash and cksum(line) != cursor.hash:
        return Position(wanted - 1, start, cut_back=True)
    return Position(wanted, end, line)


def _by_stamp(fd: int, stamp: str) -> Position:
    """Find the position of a legacy timestamp cursor: before the first line with a later ``ts``.

    A timestamp in the future comes from a wrong clock and would hide all mail, so it means the start of the inbox.
    """
    if stamp > message.stamp():
        return Position(0, 0)
    count, at, last = 0, 0, b""
    for line in lines_between(fd, 0, end_of_last_line(fd, os.fstat(fd).st_size)):
        if StoredMessage.parse_or_empty(line).ts > stamp:
            break
        count, at, last = count + 1, at + len(line) + 1, line
    return Position(count, at, last)


class _InboxDescriptor:
    """An inbox's file descriptor, which is closed when the last reference is dropped."""

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        close_quietly(self.fd)


class Snapshot:
    """The unread lines of an inbox, as they were at one moment.

    ``cursor`` is the mailbox's saved read position. The snapshot begins there, at byte ``start``. ``offset`` is the
    number of lines before that byte, and ``before`` is the last of those lines. ``cut_back`` is true if the last read
    line has since been removed or replaced (see :class:`Position`).

    ``total`` counts all lines of the inbox. ``last`` is the last line, which occupies bytes ``last_start`` to ``end``
    of the file with this ``inode``. ``marks`` locate the later lines that count as read: the replies that
    ``sotbus ask`` has already printed, and the requests that a service has finished.

    At most one block of lines is in memory; the others are read from the file on demand. That is safe because lines
    never change. A snapshot that was taken with ``one_block`` ends with that block, and ``has_more`` if lines follow.
    One that was taken with ``lazy`` reads the file to count its lines when ``total`` is first used.
    """

    def __init__(
        self, place: Position, first: bytes, file: _InboxDescriptor | None = None, lines: int | None = None
    ) -> None:
        """Create a snapshot that starts at ``place``.

        :param first: the first block of complete lines. Without ``file``, it must hold all of them.
        :param lines: the number of lines with ``file``, if they have been counted.
        """
        self.offset = place.count
        self.start = place.at
        self.cut_back = place.cut_back
        self.before = place.last
        self.cursor: Cursor | None = None
        self.marks: Sequence[LineSpan] = ()
        self.inode = 0
        self.has_more = False
        self._first = first
        self._file = file
        self._lines = first.count(b"\n") if file is None else lines
        self.end = place.at + len(first)
        begin = first.rfind(b"\n", 0, -1) + 1
        self.last = first[begin:-1] if first else place.last
        self.last_start = self.end - len(self.last) - 1

    @property
    def total(self) -> int:
        """The number of lines up to ``end``. *Errors*: see :meth:`blocks`."""
        if self._lines is None:
            start, lines = self.start, 0
            if self.marks and start < self.marks[-1].end <= self.end:  # the lines up to there are counted already
                start, lines = self.marks[-1].end, self.marks[-1].last - self.offset
            self._lines = lines + sum(block.count(b"\n") for block in self._blocks_between(start, self.end))
        return self.offset + self._lines

    @property
    def has_lines(self) -> bool:
        """Whether any line follows the cursor."""
        return self.end > self.start

    @property
    def new_bytes(self) -> int:
        """The size of :meth:`new_blocks`. No I/O."""
        return sum(end - start for start, end in self._new_ranges(self.start))

    @property
    def lines(self) -> list[bytes]:
        """All lines after the cursor, without their newlines. *Errors*: see :meth:`blocks`."""
        return list(self.each_line())

    def each_line(self) -> Iterator[bytes]:
        """Yield the lines after the cursor without their newlines, keeping only one block in memory."""
        for block in self.blocks():
            yield from block[:-1].split(b"\n")

    def flagged_lines(self) -> Iterator[tuple[bytes, bool]]:
        """Yield each line after the cursor, and whether it is a reply that ``ask`` has already shown."""
        start = self.start
        for line in self.each_line():
            yield line, shown_replies.covers(self.marks, start)
            start += len(line) + 1

    def new_spans(self) -> Iterator[LineSpan]:
        """Yield the parts of the snapshot between the replies that ``ask`` has already shown."""
        return shown_replies.gaps(self.marks, LineSpan(self.start, self.end, self.offset, self.total))

    def _new_ranges(self, start: int) -> Iterator[tuple[int, int]]:
        """Yield the offsets of :meth:`new_spans` from byte ``start`` on, without counting any lines."""
        for span in shown_replies.gaps(self.marks, LineSpan(start, self.end, 0, 0)):
            yield span.start, span.end

    def numbered_blocks(self) -> Iterator[tuple[int, bytes]]:
        """Yield the number of each new block's last line, and the block; see :meth:`new_blocks`."""
        for span in self.new_spans():
            number = span.before
            for block in self._blocks_between(span.start, span.end):
                number += block.count(b"\n")
                yield number, block

    def new_blocks(self, start: int = 0) -> Iterator[bytes]:
        """Yield the unread lines in blocks. The replies that ``ask`` has already shown are skipped, at no cost.

        :param start: a line boundary, before which all lines are left out.
        """
        for begin, end in self._new_ranges(max(start, self.start)):
            yield from self._blocks_between(begin, end)

    def new_lines(self) -> Iterator[bytes]:
        """Yield the lines of :meth:`new_blocks`, without their newlines."""
        for block in self.new_blocks():
            yield from block[:-1].split(b"\n")

    def shown_head(self) -> Snapshot:
        """Return a snapshot that advances the cursor past the leading replies that ``ask`` has already shown.

        *Errors*: SotbusError.
        """
        if self._file is None or not self.marks or self.marks[0].start != self.start:
            return self.head([])
        try:
            start, line = line_before(self._file.fd, self.marks[0].end)
        except OSError as error:
            raise _unfinished(error) from error
        last = Snapshot(Position(self.marks[0].last - 1, start), line + b"\n")
        last.cursor, last.inode = self.cursor, self.inode
        return last

    def head(self, lines: list[bytes]) -> Snapshot:
        """Return a shorter snapshot that holds only ``lines``, which must be the first lines of this snapshot.

        Advancing the cursor with the result leaves the remaining lines unread.
        """
        first = Snapshot(Position(self.offset, self.start, self.before), b"".join(line + b"\n" for line in lines))
        first.cursor, first.inode, first.marks = self.cursor, self.inode, self.marks
        return first

    @property
    def hint(self) -> Hint:
        """The location of the last line, so that the next snapshot need not count from the start."""
        return Hint(self.inode, self.total, self.last_start, self.end, cksum(self.last))

    @property
    def shrank(self) -> bool:
        """Whether the inbox now has fewer lines than the cursor counts as read. All its lines are then shown again."""
        counted = self.cursor.count if self.cursor is not None else None
        return (counted or 0) > self.offset and (counted or 0) > self.total and not self.cut_back

    def blocks(self) -> Iterator[bytes]:
        """Yield the lines after the cursor with their newlines, in blocks of complete lines.

        *Errors*: SotbusError if the inbox can no longer be read.
        """
        return self._blocks_between(self.start, self.end)

    def _blocks_between(self, start: int, end: int) -> Iterator[bytes]:
        if loaded := self._first[start - self.start : end - self.start]:
            yield loaded
        if self._file is None:
            return
        try:
            yield from whole_lines_between(self._file.fd, start + len(loaded), end)
        except OSError as error:
            raise _unfinished(error) from error


def _unfinished(error: OSError) -> SotbusError:
    return SotbusError(f"cannot finish reading the inbox: {error.strerror}")


def take_snapshot(
    files: SharedFiles,
    path: str,
    cursor: Cursor,
    hint: Hint | None = None,
    find_marks: Callable[[int], list[LineSpan]] = lambda _: [],
    *,
    one_block: bool = False,
    lazy: bool = False,
) -> Snapshot:
    """Take a snapshot of the inbox at ``path``, using a single descriptor. A missing file has no lines.

    :param hint: see :func:`locate_cursor`.
    :param find_marks: returns the marked lines of the open inbox.
    :param one_block: take only the first block of lines. Otherwise all are counted, so a reader that works through a
        backlog in steps would read the whole rest for each step.
    :param lazy: take all lines, but read them only on demand. This is for a reader that stops when its page is full.

    *Errors*: OSError where the file is there and cannot be read.
    """
    try:
        file = _InboxDescriptor(files.open(path))
    except FileNotFoundError:
        return Snapshot(Position(0, 0, cut_back=cursor.count == 1 and bool(cursor.hash)), b"")
    place = locate_cursor(file.fd, cursor, hint)
    marks = find_marks(file.fd)
    status = os.fstat(file.fd)
    if one_block:
        end = end_of_last_line(file.fd, status.st_size)
        seen = Snapshot(place, blocks.first_lines(file.fd, place.at, end))
        seen.has_more = seen.end < end
    elif lazy:
        end = end_of_last_line(file.fd, status.st_size)
        first = b"" if marks else blocks.first_lines(file.fd, place.at, end)  # shown_head needs the open file
        seen = _span_to(file, place, first, end)
    else:
        seen = _take_all(file, place, marks)
    seen.inode = status.st_ino
    seen.marks = marks
    return seen


def _take_all(file: _InboxDescriptor, place: Position, marks: Sequence[LineSpan]) -> Snapshot:
    """Count the lines from ``place`` to the end of an inbox, and return their snapshot."""
    if marks and marks[-1].end > place.at:  # the lines up to there are counted already
        first = b""
        at = end = marks[-1].end
        lines = marks[-1].last - place.count
    else:
        first = os.pread(file.fd, blocks.BLOCK_BYTES, place.at)
        at, lines, end = place.at + len(first), first.count(b"\n"), place.at + first.rfind(b"\n") + 1
    while at > place.at and (block := os.pread(file.fd, blocks.BLOCK_BYTES, at)):
        if newlines := block.count(b"\n"):
            lines, end = lines + newlines, at + block.rfind(b"\n") + 1
        at += len(block)
    return _span_to(file, place, first[: first.rfind(b"\n") + 1], end, lines)


def _span_to(file: _InboxDescriptor, place: Position, first: bytes, end: int, lines: int | None = None) -> Snapshot:
    """Return the snapshot from ``place`` to byte ``end``; see :class:`Snapshot` for the other parameters."""
    if end == place.at + len(first):
        return Snapshot(place, first)
    seen = Snapshot(place, first, file, lines)
    seen.end = end
    seen.last_start, seen.last = line_before(file.fd, end)
    return seen


class UnlockedMailbox:
    """A context manager that reads a mailbox's marks and its cursor, ``read_to``, and takes snapshots without a lock.

    *Errors* of its methods: OSError.
    """

    def __init__(self, folder: Folder, key: str) -> None:
        self._folder = folder
        self._key = key
        self._marks = MarksFile(folder, key)
        self._steps: list[ServedStep] = []

    def __enter__(self) -> UnlockedMailbox:
        self._marks.__enter__()
        self._steps = self._read_steps()
        self._hint = cursor.read_hint(self._folder, self._key)  # first, since one beyond the cursor is of no use
        self.read_to = cursor.of(self._folder, self._key)
        return self

    def __exit__(self, *_: object) -> None:
        self._marks.__exit__()

    def _read_steps(self) -> list[ServedStep]:
        """Read the record of the requests that a service has begun. Without it, finished requests look unread."""
        try:
            data = self._folder.files.read(self._folder.served_record(self._key))
        except OSError:
            return []
        from sotbus.folder.mailbox import served  # an agent's mailbox has no such record

        return served.parse_record(data)

    def unread(self, *, one_block: bool = False, lazy: bool = False) -> Snapshot:
        """Take a snapshot of the lines after the cursor; see :func:`take_snapshot`."""
        seen = take_snapshot(
            self._folder.files,
            self._folder.inbox(self._key),
            self.read_to,
            self._hint,
            self.find_marks,
            one_block=one_block,
            lazy=lazy,
        )
        seen.cursor = self.read_to
        return seen

    def after(self, line: Hint, *, one_block: bool = False) -> Snapshot:
        """Take a snapshot of the lines after an unread one. It begins elsewhere if that line has changed."""
        position = cursor.Cursor(line.count, line.hash, "")
        return take_snapshot(
            self._folder.files, self._folder.inbox(self._key), position, line, self.find_marks, one_block=one_block
        )

    def locate(self, fd: int) -> Position:
        """Find the cursor's position in the open mailbox."""
        return locate_cursor(fd, self.read_to, self._hint)

    def find_marks(self, fd: int) -> list[LineSpan]:
        """Return the marked lines that follow the cursor in the open mailbox."""
        if not (self._marks or self._steps):
            return []
        from sotbus.folder.mailbox import served

        lines_read = self.read_to.count or 0
        has_done = served.has_finished(self._steps, lines_read)
        if not (self._marks or has_done):
            return []
        place = self.locate(fd)
        shown = self._marks.find_spans(fd, place.at, place.count)
        located = served.locate(self._steps, fd, place.at, place.count)
        return shown_replies.merge([*shown, *(span for step, span in located if step.state == served.StepState.DONE)])

    def find_running(self, fd: int) -> list[LineSpan]:
        """Return the requests in the open mailbox that its service has last recorded as running."""
        from sotbus.folder.mailbox import served

        place = self.locate(fd)
        located = served.locate(self._steps, fd, place.at, place.count)
        return [span for step, span in located if step.state == served.StepState.RUNNING]


def read_marks(folder: Folder, key: str) -> list[LineSpan]:
    """Return the lines after a mailbox's cursor that are marked as shown; none if it cannot be read."""
    try:
        with (
            UnlockedMailbox(folder, key) as mailbox,
            open(folder.files.open(folder.inbox(key)), "rb", buffering=0) as file,
        ):
            return mailbox.find_marks(file.fileno())
    except OSError:
        return []


def _find_manager(context: Context) -> LockManager | None:
    """Return the lock manager for a read, or None to read without a lock. *Errors*: OSError."""
    if context.folder.own_manager is not None:
        return context.folder.own_manager
    if context.reader_gate is not None:
        return context.reader_gate.reader_manager()
    return reads_under_lock(context.folder, context.box)


class ReadLock:
    """A context manager that holds an inbox's shared lock.

    It takes no lock if the inbox does not exist, or if this machine locks files differently from the inbox's writers.

    :param warn: called with a warning if locking fails, after which the read continues unlocked. If ``warn`` is None,
        the failure raises FolderError instead.
    :param waits: false to try the lock only once.

    *Errors*: :class:`InboxBusy` if a writer holds the lock for more than ``settings.inbox_read_wait_s`` seconds.
    FolderError if the inbox cannot be read, which includes any OSError in the ``with`` block.
    """

    def __init__(
        self, context: Context, handle: str, warn: Callable[[str], None] | None, *, waits: bool = True
    ) -> None:
        self._context, self._handle, self._warn = context, handle, warn
        self._wait_s = context.settings.inbox_read_wait_s if waits else 0
        self._held: AbstractContextManager[object] | None = None

    def __enter__(self) -> None:
        context, folder, handle = self._context, self._context.folder, self._handle
        refresh_folder(folder.inboxes)
        try:
            there = is_there(folder.inbox(handle))
        except OSError as error:
            raise _unreadable(handle, error) from error
        try:
            manager = _find_manager(context) if there else None
            if manager is not None:
                held = hold_for_reading(folder, handle, manager, self._wait_s)
                held.__enter__()
                self._held = held
        except OSError as error:
            if self._warn is None:
                raise FolderError(f"the inbox lock for @{handle} failed: {error_reason(error)}") from error
            cause = error if error.errno is None else f"{error.errno}: {error.strerror}"
            self._warn(
                f"WARNING: the inbox lock for @{handle} failed ({cause}) — reading without it; "
                "a line may show twice, none is lost"
            )

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any) -> None:
        if self._held is not None:
            self._held.__exit__(kind, error, trace)
            self._remove_stray_lock()
        if isinstance(error, OSError):
            raise _unreadable(self._handle, error) from error

    def _remove_stray_lock(self) -> None:
        """Remove the lock file that this reader created again, if the node removed the mailbox just before.

        In a comm folder it stays, because other programs there do not notice that their lock file was removed.
        """
        folder = self._context.folder
        inbox, lock = folder.inbox(self._handle), folder.inbox_lock(self._handle)
        try:
            if folder.own_manager is not None and not is_there(inbox):
                with folder.own_manager.hold(lock, True, 0):
                    if not is_there(inbox):
                        os.unlink(lock)
        except (OSError, LockTimeoutError):
            pass  # left to its present holder, or to the next prune


locked_for_reading = ReadLock


def _unreadable(handle: str, error: OSError) -> FolderError:
    return FolderError(f"the inbox of @{handle} cannot be read: {error_reason(error)}")


def look_at(
    client: Context,
    handle: str,
    warn: Callable[[str], None],
    *,
    waits: bool = True,
    after: Hint | None = None,
    one_block: bool = False,
    lazy: bool = False,
) -> Snapshot:
    """Return a snapshot of a mailbox's unread lines, which are those after its read cursor.

    See :class:`ReadLock` for ``warn``, ``waits`` and the errors, and :func:`take_snapshot` for ``one_block`` and
    ``lazy``.

    :param after: the location of an unread line. The snapshot then begins after that line, unless the line is gone or
        has been read meanwhile. Do not pass a snapshot taken with ``after`` to :func:`advance`.
    """
    folder = client.folder
    with locked_for_reading(client, handle, warn, waits=waits):
        refresh_folder(folder.cursors)
        with UnlockedMailbox(folder, handle) as mailbox:
            before = mailbox.read_to
            if after is not None and not before.stamp and (before.count or 0) < after.count:
                seen = mailbox.after(after, one_block=one_block)
                if seen.offset == after.count and not seen.cut_back:
                    return seen
            seen = mailbox.unread(one_block=one_block, lazy=lazy)
    if seen.cut_back:
        client.notify(f"note: the last line read from @{handle}'s inbox was cut back; reading from the line before it")
    return seen


def advance(client: Context, handle: str, seen: Snapshot, *, sweeps: bool = True) -> None:
    """Mark a snapshot's lines as read, by moving the cursor past them. A poll does so after it has shown them.

    If the snapshot has no lines, nothing is written, unless the cursor is in the legacy timestamp format. Such a cursor
    is converted to a line count, because it could hide later mail that has an earlier timestamp.

    :param sweeps: see :func:`replace_file`.

    *Durability*: a power loss may undo the latest moves, but does not reset the cursor.
    *Errors*: :class:`SotbusError` if the cursor cannot be written: the lines are shown again at the next poll.
    """
    if not seen.has_lines and not (seen.cursor is not None and seen.cursor.stamp):
        return
    path = client.folder.cursor(handle)
    refresh_folder(client.folder.cursors)
    now = cursor.of(client.folder, handle)
    if now != seen.cursor and now.hash and (now.count or 0) > seen.total:
        return  # another poll of this handle read further meanwhile
    try:
        replace_file(path, cursor.written_form(seen.total, seen.last), sweeps=sweeps)
    except OSError as error:
        raise SotbusError(
            f"the cursor of @{handle} could not be written ({error_reason(error)}); these messages will be shown again"
        ) from error
    if seen.end >= cursor.HINT_WORTH_BYTES:
        cursor.write_hint(client.folder, handle, seen.hint)
    shown_replies.remove_passed(client.folder, handle, seen.end)


def unread(seen: Snapshot, handle: str) -> int:
    """Count the lines of a snapshot that are unread mail for the handle. *Errors*: SotbusError."""
    return sum(plain_lines.count_unread(block, handle) for block in seen.new_blocks())


def waiting(context: Context, handle: str, *, pass_over: bool) -> list[str]:
    """Return the sender of each unread message for a handle that has just joined.

    If the mailbox cannot be read, return an empty list, unless ``pass_over`` is set.

    :param pass_over: also skip these messages, by marking them as read.

    *Errors*: FolderError if ``pass_over`` is set and the messages cannot be skipped.
    """
    try:
        seen = look_at(context, handle, context.notify)
        if pass_over:
            advance(context, handle, seen)
    except SotbusError as error:
        if pass_over:
            raise FolderError(
                f"FAILED: @{handle} has joined, but its existing mail could not be skipped: {error}",
                hint="run 'sotbus join --fresh' again",
            ) from error
        return []
    found = (StoredMessage.parse_mail(line, handle) for line in seen.lines)
    return [stored.format_parts().sender for stored in found if stored is not None]


def count_unread_mail(context: Context, handle: str) -> int | None:
    """Count a handle's unread messages. Return None if its mailbox cannot be read now."""
    try:
        return unread(look_at(context, handle, context.notify), handle)
    except SotbusError:
        return None


class History:
    """An open inbox with all its lines, read or not. Use it as a context manager.

    The lines up to byte ``end`` never change, and the unread ones begin at byte ``new_from``. Unlike a
    :class:`Snapshot`, a history does not count the lines, so reading the last lines of a large inbox is cheap.

    The lines before byte ``start`` must not be shown; see :func:`open_own_history`.
    """

    __slots__ = ("cursor", "end", "fd", "handle", "marks", "new_from", "start")

    def __init__(self, handle: str, fd: int, cursor: Cursor, new_from: int, end: int) -> None:
        self.handle = handle
        self.fd = fd
        self.cursor = cursor
        self.start = 0
        self.new_from = new_from
        self.end = end
        self.marks: Sequence[LineSpan] = ()

    def is_new(self, start: int) -> bool:
        """Check whether the next poll will show the line that begins at byte ``start``."""
        return start >= self.new_from and not shown_replies.covers(self.marks, start)

    def __enter__(self) -> History:
        return self

    def __exit__(self, *_: object) -> None:
        fd, self.fd = self.fd, -1
        if fd >= 0:
            close_quietly(fd)

    def forwards(self, start: int, end: int) -> Iterator[bytes]:
        """Yield the lines between two line boundaries, in order and without their newlines. *Errors*: OSError."""
        return lines_between(self.fd, start, end)

    def unread_lines(self) -> Iterator[bytes]:
        """Yield the lines after the cursor, in order. *Errors*: OSError."""
        return self.forwards(max(self.start, self.new_from), self.end)

    def backwards(self) -> Iterator[tuple[int, bytes]]:
        """Yield each line's start offset and text, from the last line to the first. *Errors*: OSError."""
        return blocks.lines_backwards(self.fd, self.start, self.end)

    def backwards_by_part(self) -> tuple[Iterator[tuple[int, bytes]], Iterator[tuple[int, bytes]]]:
        """Return :meth:`backwards` as two iterators: of the lines after the cursor, and of those before it."""
        middle = max(self.start, self.new_from)
        return blocks.lines_backwards(self.fd, middle, self.end), blocks.lines_backwards(self.fd, self.start, middle)


def open_history(context: Context, handle: str, warn: Callable[[str], None] | None = None) -> History | None:
    """Open an inbox and find its cursor's position, under the shared lock. Return None if there is no inbox.

    :param warn: see :class:`ReadLock`.

    *Errors*: :class:`sotbus.errors.InboxBusy` where the lock is held past ``settings.inbox_read_wait_s`` seconds;
    :class:`sotbus.errors.FolderError` where the inbox cannot be read.
    """
    folder = context.folder
    path = folder.inbox(handle)
    with locked_for_reading(context, handle, warn):
        refresh_folder(folder.cursors)
        with UnlockedMailbox(folder, handle) as mailbox:
            try:
                fd = context.folder.files.open(path)
            except FileNotFoundError:
                return None
            try:
                end = end_of_last_line(fd, os.fstat(fd).st_size)
                history = History(handle, fd, mailbox.read_to, mailbox.locate(fd).at, end)
                history.marks = mailbox.find_marks(fd)
                return history
            except BaseException:
                os.close(fd)
                raise


def open_own_history(context: Context, handle: str, warn: Callable[[str], None]) -> History | None:
    """Open a mailbox like :func:`open_history`, but without the lines that were for an earlier project."""
    from sotbus.folder.mailbox.owner import count_earlier_lines  # a poll does not need it

    earlier_lines = count_earlier_lines(context.folder, handle)
    history = open_history(context, handle, warn)
    if history is not None and earlier_lines:
        try:
            _, history.start = count_lines(history.fd, earlier_lines, 0, 0)
        except OSError as error:
            close_quietly(history.fd)
            raise _unreadable(handle, error) from error
    return history
