"""A running summary of a mailbox's unread mail, so that each line is read once however long it waits."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.comm.mailbox import cursor, shown_replies
from sotbus.comm.mailbox.cursor import Cursor
from sotbus.comm.mailbox.reader import snapshot_of
from sotbus.comm.session.mail import FOREVER, attention_deadline
from sotbus.wire import message, plain_lines

if TYPE_CHECKING:
    from sotbus.comm.mailbox.cursor import Hint
    from sotbus.comm.mailbox.reader import Snapshot
    from sotbus.comm.session.mail import Mailbox


class Backlog(NamedTuple):
    """A summary of the lines between a reader's cursor and the end of a mailbox.

    :param total: the number of lines in the mailbox.
    :param unread: the number of unread messages.
    :param asking: line number and :func:`attention_deadline` of each unread message that no later one outlasts, oldest
        first.
    :param last: the last line, after which the next summary can continue.
    :param oldest: the time stamp of the first unread message.
    :param marks: the marks of the replies that were left out because ``ask`` has already shown them.
    :param clear: the latest earlier summary without unread mail. More marks cannot change that one.
    """

    read_to: Cursor
    total: int = 0
    unread: int = 0
    asking: tuple[tuple[int, str], ...] = ()
    last: Hint | None = None
    oldest: str = ""
    marks: frozenset[bytes] = frozenset()
    clear: Backlog | None = None

    def asks(self, now: str, after: int = 0) -> bool:
        """Check whether any unread message after line ``after`` still warrants a wake at the time stamp ``now``."""
        after = after if after <= self.total else 0  # the mailbox was pruned
        return any(number > after and until > now for number, until in self.asking)


def backlog_of(box: Mailbox, before: Backlog | None) -> Backlog:
    """Summarize a mailbox without locking it. If ``before`` is still valid, read only the lines appended since.

    *Errors*: OSError, SotbusError.
    """
    folder = box.client.folder
    marks, read_to = shown_replies.read(folder, box.key), cursor.of(folder, box.key)
    if before is not None and before.unread and before.marks != marks:
        before = before.clear
    if before is not None and before.read_to == read_to and (last := before.last) is not None:
        seen = snapshot_of(box.path, Cursor(last.count, last.hash, ""), last)
        if (seen.inode, seen.start, seen.cut_back) == (last.inode, last.end, False):
            return _extended(before, seen, box.key, marks)
    seen = snapshot_of(box.path, read_to, cursor.read_hint(folder, box.key))
    found = _extended(Backlog(read_to, seen.offset), seen, box.key, marks)
    is_exact = not read_to.stamp and seen.offset == (read_to.count or 0)  # else later lines can move the position
    return found if is_exact else found._replace(last=None)


def _extended(before: Backlog, seen: Snapshot, key: str, marks: frozenset[bytes]) -> Backlog:
    seen.marks = marks
    total, unread, asking, oldest = before.total, before.unread, before.asking, before.oldest
    for block in seen.new_blocks():
        total += block.count(b"\n")
        if count := plain_lines.count_unread(block, key):
            new, latest, lines = [], "", block[:-1].split(b"\n")
            if not unread:
                first = message.parse(next((line for line in lines if message.counts(line, key)), b"")) or {}
                oldest = str(first.get("ts", ""))
            unread += count
            for back, line in enumerate(reversed(lines)):
                if (until := attention_deadline(line, key)) > latest:
                    new.append((total - back, latest := until))
                    if until == FOREVER:
                        break
            asking = (*(earlier for earlier in asking if earlier[1] > latest), *reversed(new))
    last, clear = seen.hint if seen.has_lines else before.last, before.clear if before.unread else before
    return Backlog(before.read_to, total, unread, asking, last, oldest, marks, clear if unread else None)
