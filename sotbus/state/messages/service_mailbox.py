"""Mailbox access for services that fetch their mail over HTTP instead of reading the file."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.bus.blocking import parts
from sotbus.bus.values import as_data
from sotbus.client.session.service_pause import is_registered_paused
from sotbus.errors import BadRequest
from sotbus.folder.mailbox import cursor, reader, streamed
from sotbus.folder.mailbox.cursor import Cursor, Hint, cksum
from sotbus.folder.mailbox.reader import Position, Snapshot, take_snapshot
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.machine.text import quoted
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message
from sotbus.wire.results import MessageData, Messages

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.bus.blocking import Part
    from sotbus.client.session.client import Client

AT_MOST, AT_MOST_BYTES = 100, 1 << 19
"""Limits of one response: the number of messages and their total text size. A larger message is returned alone."""


class ServiceMailbox:
    """A service's mailbox, read in pages. Use it in a worker thread.

    :param client: a client of the folder that holds the services' mailboxes.
    :param key: the service's name in lower case.
    """

    def __init__(self, client: Client, key: str) -> None:
        self._client = client
        self._key = key

    def read(self, after: str, *, peek: bool = False, is_streamed: bool = False) -> Messages:
        """Return the next page of messages, each with its ``position``. A paused service gets none.

        :param after: the position of the last message that the service received. The cursor advances to it, but never
            moves back. With ``""``, reading starts at the cursor, which does not move.
        :param peek: do not move the cursor.
        :param is_streamed: record that the messages up to ``after`` were written to an event stream.

        *Errors*: BadRequest if ``after`` is not a position in this mailbox; InboxBusy; SotbusError.
        """
        folder = self._client.folder
        with reader.locked_for_reading(self._client, self._key, self._client.notify):
            begin = _parsed(after) if after else cursor.read(shared_files, folder.cursor(self._key))
            seen = take_snapshot(
                shared_files, folder.inbox(self._key), begin, self._nearest_hint(begin), one_block=True
            )
            if after and seen.cut_back:  # the position stays valid if its message was pruned
                seen = take_snapshot(
                    shared_files, folder.inbox(self._key), Cursor(begin.count, cksum(b""), ""), one_block=True
                )
            if after and (seen.cut_back or seen.offset != begin.count):
                raise _unknown(after)
        if after and seen.offset and not peek:
            reader.advance(self._client, self._key, _line_before(seen))
        if after and seen.offset and is_streamed:
            self._record_streamed(_line_before(seen).hint)
        if is_registered_paused(folder, self._key):
            return Messages(messages=[], more=False)
        found: list[MessageData] = []
        size, now = 0, message.stamp(self._client.clock())
        withdrawals = Withdrawals(folder, self._key)
        for part in self._read_on(seen):
            notice = {"notice": fields} if (fields := part.message.notice) else {}
            size += len(part.message.text) + len(repr(fields) if fields else "")
            if found and (len(found) == AT_MOST or size > AT_MOST_BYTES):
                return Messages(messages=found, more=True)
            if not withdrawals.may_hand_out(part.message.stored, part.seen.total):
                continue
            data = {"position": f"{part.seen.total}.{cksum(part.seen.last)}", **as_data(part.message, now)}
            origin = part.message.stored.origin
            found.append(MessageData.read(data | {"origin": origin.raw if origin else None} | notice))
        return Messages(messages=found, more=False)

    def _read_on(self, seen: Snapshot) -> Iterator[Part]:
        """Yield the messages of a snapshot, and then those of each later block."""
        yield from parts(seen, self._key)
        while seen.has_more:
            last = seen.hint
            position = Cursor(last.count, last.hash, "")
            with reader.locked_for_reading(self._client, self._key, self._client.notify):
                seen = take_snapshot(shared_files, self._client.folder.inbox(self._key), position, last, one_block=True)
            yield from parts(seen, self._key)

    def _nearest_hint(self, begin: Cursor) -> Hint | None:
        """Return the last known line up to ``begin``, to count lines from. A stream can be far past the cursor."""
        folder = self._client.folder
        hints = [cursor.read_hint(folder, self._key), streamed.read(folder, self._key)]
        usable = [hint for hint in hints if hint is not None and hint.count <= (begin.count or 0)]
        return max(usable, key=lambda hint: hint.count, default=None)

    def _record_streamed(self, line: Hint) -> None:
        """Record the last streamed line, unless another stream has gone further."""
        earlier = streamed.read(self._client.folder, self._key)
        if earlier is None or earlier.count < line.count:
            streamed.record(self._client.folder, self._key, line)


def _line_before(seen: Snapshot) -> Snapshot:
    """Return a snapshot of the one line that precedes ``seen``."""
    last = seen.before
    line = Snapshot(Position(seen.offset - 1, seen.start - len(last) - 1), last + b"\n")
    line.inode = seen.inode
    return line


def _parsed(position: str) -> Cursor:
    """Parse a ``COUNT.HASH`` position into a cursor. *Errors*: BadRequest."""
    count, _, hashed = position.partition(".")
    if not (count.isascii() and count.isdigit() and hashed) or len(position) > 64:
        raise _unknown(position)
    return Cursor(int(count), hashed, "")


def _unknown(position: str) -> BadRequest:
    return BadRequest(
        f"{quoted(position)} is not a position in this mailbox", hint="use the position of a message that you received"
    )
