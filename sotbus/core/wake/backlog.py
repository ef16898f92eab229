"""The running summary of one mailbox's unread mail.

A line is read once however long it stays unread. A long backlog is not read again while its reader works through it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session.mail import FOREVER, SessionMailbox, attention_deadline
from sotbus.folder.mailbox import blocks
from sotbus.folder.mailbox.cursor import Cursor
from sotbus.folder.mailbox.reader import UnlockedMailbox
from sotbus.folder.mailbox.shown_replies import LineSpan, gaps, merge
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message, plain_lines
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.folder.mailbox.cursor import Hint
    from sotbus.folder.mailbox.reader import Snapshot


class UnreadSummary(NamedTuple):
    """A summary of the unread part of a mailbox, from the reader's saved position (``read_to``) to the end.

    :param total: the number of lines in the mailbox.
    :param unread: the number of unread messages.
    :param asking: a (line number, expiry time) pair for each unread message that should wake the session, oldest first.
        A message is left out if a newer one expires no earlier, because the newer one causes the wake anyway.
    :param last: the position of the last line, so that the next summary can continue from there.
    :param oldest: the time stamp of the first unread message.
    :param shown: the number of replies that ``sotbus ask`` has already shown. These do not count as unread.
    :param asked_at: the time stamp of the first unread message that should wake the session and never expires. Without
        such a message, it is that of the newest one in ``asking``.
    :param settled: the lines up to ``last`` that are read or marked.
    """

    read_to: Cursor
    total: int = 0
    unread: int = 0
    asking: tuple[tuple[int, str], ...] = ()
    last: Hint | None = None
    oldest: str = ""
    shown: int = 0
    asked_at: str = ""
    settled: Sequence[LineSpan] = ()

    def asks(self, now: str, after: int = 0) -> bool:
        """Check whether any unread message after line ``after`` still warrants a wake at the time stamp ``now``."""
        if after > self.total:  # the mailbox was pruned
            after = 0
        return any(number > after and until > now for number, until in self.asking)


NO_MAILBOX = UnreadSummary(Cursor.parse(""))
"""The summary of a mailbox that does not exist."""


def read_backlog(box: SessionMailbox, before: UnreadSummary | None, pause: str = "") -> UnreadSummary:
    """Summarize a mailbox's unread mail, without locking the mailbox.

    If the previous summary ``before`` is still valid, read only the lines that were appended or passed since.

    :param pause: the reason for which the reader is paused, or ``""``. It must be the same as for ``before``.

    *Errors*: OSError, SotbusError.
    """
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        read_to = mailbox.read_to
        updated = _add_appended(before, mailbox, box.key, pause)
        if updated is None and before is not None and _is_long(before):
            still_unread = _subtract_read(before, mailbox, box, pause)
            updated = _add_appended(still_unread, mailbox, box.key, pause)
        if updated is not None:
            return updated
        unread = mailbox.unread()

    empty = UnreadSummary(read_to=read_to, total=unread.offset, settled=[_first_lines(unread.offset, end=unread.start)])
    backlog = extend_backlog(empty, unread, box.key, pause)
    if _is_exact(read_to, unread.offset):
        return backlog
    return backlog._replace(last=None)  # later lines can move the reader's position, so the next call starts afresh


def _add_appended(before: UnreadSummary | None, mailbox: UnlockedMailbox, key: str, pause: str) -> UnreadSummary | None:
    """Add the lines that were appended since to a summary. Return None if anything else has changed."""
    if before is None or before.last is None or before.read_to != mailbox.read_to:
        return None
    appended = mailbox.after(before.last)
    is_same_file = appended.inode == before.last.inode and not appended.cut_back
    is_continued = is_same_file and appended.start == before.last.end
    if is_continued and _count_shown(appended.marks, before.total) == before.shown:
        return extend_backlog(before, appended, key, pause)
    return None


def _count_shown(marks: Sequence[LineSpan], last: int) -> int:
    """Count the marked lines between the cursor and the end of line number ``last``."""
    return sum(min(span.last, last) - span.before for span in marks if span.before < last)


def _is_long(backlog: UnreadSummary) -> bool:
    """Check whether a summary covers so much unread mail that it is worth correcting, instead of making a new one."""
    if backlog.last is None:
        return False
    settled_bytes = sum(span.end - span.start for span in backlog.settled)
    unread_bytes = backlog.last.end - settled_bytes
    return unread_bytes > blocks.short_block_bytes()


def _subtract_read(
    before: UnreadSummary, mailbox: UnlockedMailbox, box: SessionMailbox, pause: str
) -> UnreadSummary | None:
    """Take the lines that were read or marked since out of a summary. Return None if it must be made anew."""
    assert before.last is not None
    with suppress(FileNotFoundError), open(shared_files.open(box.path), "rb", buffering=0) as file:
        fd = file.fileno()
        place = mailbox.locate(fd)
        if not _is_exact(mailbox.read_to, place.count) or not before.last.holds(fd):
            return None
        marks = mailbox.find_marks(fd)
        whole = _first_lines(before.total, end=before.last.end)
        settled = merge([_first_lines(place.count, end=place.at), *marks])
        left = list(gaps(settled, whole))
        if not _can_subtract(before, settled=settled, left=left, whole=whole):
            return None

        passed = list(gaps(merge([*before.settled, *left]), whole))
        unread = _count_lines(left)
        is_every_line_mail = before.unread == unread + _count_lines(passed)
        if not is_every_line_mail:
            unread = before.unread - sum(message.counts(line, box.key) for line in _each_line(fd, passed))
        asked_at = before.asked_at
        deadlines = (attention_deadline(line, box.key, pause) for line in _each_line(fd, passed))
        if _has_lasting_message(before.asking) and FOREVER in deadlines:  # else the first lasting one is still unread
            asked_at = _first_lasting_stamp(_each_line(fd, left), box.key, pause)
        return before._replace(
            read_to=mailbox.read_to,
            unread=unread,
            oldest=_first_mail_stamp(_each_line(fd, left), box.key),
            shown=_count_shown(marks, before.total),
            asked_at=asked_at,
            settled=list(gaps(left, whole)),
        )
    return None


def _can_subtract(
    before: UnreadSummary, *, settled: Sequence[LineSpan], left: Sequence[LineSpan], whole: LineSpan
) -> bool:
    """Check whether a summary stays valid without the lines that were read since.

    :param settled: the lines that are now read or marked.
    :param left: the other lines of ``whole``, which is all that the summary covers.
    """
    if not left:
        return False
    unread_before = gaps(before.settled, whole)
    is_unread_again = any(gaps(merge([*settled, *unread_before]), whole))
    if is_unread_again:
        return False
    return all(_has_line(left, number) for number, _ in before.asking)  # each may have stood for older ones


def _is_exact(cursor: Cursor, lines_read: int) -> bool:
    """Check whether a cursor is a plain line count that agrees with its mailbox."""
    return not cursor.stamp and lines_read == (cursor.count or 0)


def _first_lines(count: int, *, end: int) -> LineSpan:
    """Return the span of a mailbox's first ``count`` lines, which end at the byte offset ``end``."""
    return LineSpan(start=0, end=end, before=0, last=count)


def _has_lasting_message(asking: Sequence[tuple[int, str]]) -> bool:
    return any(until == FOREVER for _, until in asking)


def _count_lines(spans: Sequence[LineSpan]) -> int:
    return sum(span.last - span.before for span in spans)


def _has_line(spans: Sequence[LineSpan], number: int) -> bool:
    return any(span.before < number <= span.last for span in spans)


def _each_line(fd: int, spans: Sequence[LineSpan]) -> Iterator[bytes]:
    for span in spans:
        yield from blocks.lines_between(fd, span.start, span.end)


def extend_backlog(before: UnreadSummary, seen: Snapshot, key: str, pause: str) -> UnreadSummary:
    """Return a summary of the lines that ``before`` covers together with the later lines in ``seen``.

    :param key: the mailbox's key, which decides whether a line is mail for its reader.
    :param pause: the reason for which the reader is paused, or ``""``.
    """
    unread = before.unread
    asking = before.asking
    oldest = before.oldest
    asked_at = before.asked_at
    for last_number, block in seen.numbered_blocks():
        count = plain_lines.count_unread(block, key)
        if not count:
            continue
        lines = block[:-1].split(b"\n")
        first_number = last_number - len(lines) + 1
        if not unread:
            oldest = _first_mail_stamp(lines, key)
        unread += count

        new_asking = _list_asking(lines, last_number, key, pause)
        if not new_asking:
            continue
        _, latest_expiry = new_asking[0]
        newest_number, _ = new_asking[-1]
        if not _has_lasting_message(asking):  # otherwise ``asked_at`` is already the time of the first such message
            if latest_expiry == FOREVER:
                asked_at = _first_lasting_stamp(lines, key, pause)
            else:
                asked_at = _first_stamp([lines[newest_number - first_number]])
        outlasting = [(number, until) for number, until in asking if until > latest_expiry]
        asking = (*outlasting, *new_asking)

    return UnreadSummary(
        read_to=before.read_to,
        last=seen.hint if seen.has_lines else before.last,
        total=seen.total,
        unread=unread,
        asking=asking,
        oldest=oldest,
        shown=_count_shown(seen.marks, seen.total),
        asked_at=asked_at,
        settled=merge([*before.settled, *seen.marks]),
    )


def _list_asking(lines: list[bytes], last_number: int, key: str, pause: str) -> list[tuple[int, str]]:
    """Return the line number and expiry time of each message that warrants a wake and outlasts all newer ones.

    The first in the result is the oldest, and so expires last.

    :param last_number: the number of the last of ``lines`` in its mailbox.
    """
    asking = []
    latest_expiry = ""
    for from_end, line in enumerate(reversed(lines)):
        until = attention_deadline(line, key, pause)
        if until <= latest_expiry:
            continue
        asking.append((last_number - from_end, until))
        latest_expiry = until
        if until == FOREVER:  # no older message can outlast it
            break
    asking.reverse()
    return asking


def _first_mail_stamp(lines: Iterable[bytes], key: str) -> str:
    """Return the time stamp of the first of these lines that is mail for the mailbox's reader, or ``""``."""
    return _first_stamp(line for line in lines if message.counts(line, key))


def _first_lasting_stamp(lines: Iterable[bytes], key: str, pause: str) -> str:
    """Return the time stamp of the first of these lines that warrants a wake and never expires, or ``""``."""
    return _first_stamp(line for line in lines if attention_deadline(line, key, pause) == FOREVER)


def _first_stamp(lines: Iterable[bytes]) -> str:
    """Return the time stamp of the first of these lines, or ``""``."""
    first_line = next(iter(lines), b"")
    return StoredMessage.parse_or_empty(first_line).ts
