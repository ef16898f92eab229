"""Many lines for one inbox in one write and one sync, and how a batch that failed is taken back.

Sources: decisions, Filing once and A batch that fails; facts 5 (append).
"""

from __future__ import annotations

import fcntl
import os

from sotbus.files import sync_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.inbox import Inbox


class Batch:
    """Lines that :meth:`sotbus.comm.inbox.Inbox.append` files together: ``inbox.append(Batch(choose), bound_s)``.

    :param choose: answers the lines, each with its newline, or none. It is called once, under the lock, before anything
        is written, with the offset at which the first line will begin. Whatever it raises fails the append.

    ``lines`` is what it chose; ``syncs`` counts the syncs, that of a new inbox's folder too.

    *Durability*: when the append returns, all lines are whole on disk, in this order.
    *Errors*: as of one line. Either none is filed, and the file has at most one more bare newline for each line but
    one, or ``outcome_unknown`` is set for all of them.
    """

    __slots__ = ("_choose", "lines", "syncs")

    def __init__(self, choose: Callable[[int], Sequence[bytes]]) -> None:
        self._choose = choose
        self.lines: Sequence[bytes] = ()
        self.syncs = 0

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None:
        """Choose, write and sync; called by the append."""
        self.lines = lines = self._choose(length)
        if lines:
            self.syncs = 2 if length == 0 else 1
            inbox.write(fd, length, b"".join(lines), leased, len(lines) - 1)


def take_back(fd: int, length: int, blanks: int) -> None:
    """Cut a file back to its length before a batch that failed, plus ``blanks`` bare newlines: its lines less one.

    A reader without the lock may have counted some of the lines. The last one that it counted is a blank then, whose
    hash differs, so the reader steps back and goes on with what is filed next. The last line needs no blank, since a
    hashed count one past the end is the end. There are never more blanks than the batch wrote bytes.

    *Durability*: the blanks are synced where the disk allows it.
    *Errors*: OSError: some of the batch may be filed. Blanks that cannot be written are no error.
    """
    blanks = min(blanks, max(0, os.lseek(fd, 0, os.SEEK_END) - length))
    os.ftruncate(fd, length + blanks)
    done = 0
    try:
        write_where_told(fd)
        while done < blanks:
            done += os.pwrite(fd, b"\n" * (blanks - done), length + done)
    except OSError:
        os.ftruncate(fd, length + done)
    try:
        sync_file(fd, data_only=True)
    except OSError:
        return  # as for one line, the cut need not outlive a power loss


def write_where_told(fd: int) -> None:
    """Make pwrite(2) write at its offset: on Linux it writes at the end of a file that is open for appending (BUGS).

    *Errors*: OSError.
    """
    fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) & ~os.O_APPEND)
