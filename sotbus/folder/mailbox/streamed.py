"""The last line of a service's mailbox that the node has written to an event stream.

Nobody knows whether the client has handled the lines up to there, so they stay unread, and a new stream repeats them.
But a client need not confirm them while it is connected, so they use no room in the mailbox, and are no stall.

The position is not synced. If it is lost, the lines count again until they are streamed again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.folder.mailbox import cursor
from sotbus.folder.mailbox.reader import locate_cursor
from sotbus.folder.mailbox.shown_replies import LineSpan, merge

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder
    from sotbus.folder.mailbox.cursor import Hint
    from sotbus.folder.mailbox.reader import UnlockedMailbox

SUFFIX = ".streamed"


def position_path(folder: Folder, key: str) -> str:
    return folder.inbox(key).removesuffix(".jsonl") + SUFFIX


def read(folder: Folder, key: str) -> Hint | None:
    """Return the location of the last streamed line, or None if there is none."""
    return cursor.load_hint(folder.files, position_path(folder, key))


def record(folder: Folder, key: str, line: Hint) -> None:
    """Record that the lines up to this one were streamed. Errors are ignored."""
    cursor.save_hint(folder, position_path(folder, key), line)


def find_settled(folder: Folder, key: str, mailbox: UnlockedMailbox, fd: int) -> list[LineSpan]:
    """Return the lines after the cursor that wait for nobody: those that are marked, and those that were streamed.

    :param fd: the open mailbox.

    *Errors*: OSError.
    """
    marks = mailbox.find_marks(fd)
    line = read(folder, key)
    if line is None or line.count <= (mailbox.read_to.count or 0):
        return marks
    end = locate_cursor(fd, cursor.Cursor(line.count, line.hash, ""), line)
    if end.count != line.count:  # the mailbox no longer has that line
        return marks
    start = mailbox.locate(fd)
    return merge([LineSpan(start.at, end.at, start.count, end.count), *marks])
