"""Records of the messages from verified senders that this node sent or forwarded to other nodes.

They are used to decide who may reply, to route replies back to the sender, and to keep the sender's copy for ``sotbus
thread``.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.state.messages.lines import ID_ENDS_WITH, id_on_links
from sotbus.state.store.database import StoreError
from sotbus.state.values import Indexed
from sotbus.wire.address import UUID
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import stamp
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.state.store.store import Store


class Crossing(NamedTuple):
    """The record of one message that was sent to another node.

    :param link_id: the ID by which other nodes know the message. ``message_id`` is its ID on this node.
    :param sender: the sender's ID on the sender's node, which is ``origin``.
    :param via: the peer that the message came from; ``""`` if the sender is on this node.
    :param peer: the peer that the message went to, or ``ANY_BOX`` if it was offered to all linked boxes. In that case,
        more than one box might file it.
    :param kind: the kind of recipient, or ``REMOTE`` until the other node reports the kind. Until then, ``recipient``
        and ``node`` are as the sender wrote them. For mail that is routed by handle, ``recipient`` is ``@name``.
    :param filed: whether the peer has confirmed filing the message. If the send certainly failed, the record is
        deleted.
    :param at: when the message was sent, in seconds since the epoch.
    :param name: the recipient's name, if ``recipient`` is an ID and the name is known.
    """

    link_id: str
    message_id: str
    thread: str
    re: str
    sender: str
    origin: str
    via: str
    peer: str
    kind: RecipientKind
    recipient: str
    node: str
    waits: str
    filed: bool
    at: float
    name: str = ""

    @property
    def address(self) -> str:
        """The recipient, as ``@handle`` or as an address with its node."""
        return self.recipient if self.recipient.startswith("@") else f"{self.recipient}@{self.node}"

    def indexed(self, mailbox: str = "") -> Indexed:
        """Convert this record to an index entry. The entry does not point to a line in any local mailbox."""
        sent = (self.thread, self.re, self.sender, self.origin, "", stamp(self.at), "", self.via)
        return Indexed(self.message_id, RecipientKind.REMOTE, mailbox, 0, 0, *sent)

    def was_for(self, mailbox: str, responder: str) -> bool:
        """Check that a reply or acknowledgement comes from the recipient to which this message was sent.

        :param mailbox: the mailbox in which the responder says that it received the message.
        :param responder: the sender of the reply or acknowledgement.
        """
        names = (mailbox, responder, self.recipient.removeprefix("@"))
        mailbox, responder, recipient = (name.partition("/")[0].lower() for name in names)
        # Only the recipient's node knows who holds a handle or a service, so compare just the mailbox.
        if self.kind == RecipientKind.HANDLE or not UUID.match(mailbox):
            return mailbox == recipient
        may_be_label = self.kind == RecipientKind.REMOTE and not UUID.match(recipient)
        return mailbox == responder and (mailbox == recipient or may_be_label)


_COLUMNS = ", ".join(Crossing._fields)

_OWN_ROW = "link_id = ? AND sender = ? AND origin = ?"

_RECORD = (
    f"INSERT INTO crossings ({_COLUMNS}, line) VALUES ({', '.join('?' * (len(Crossing._fields) + 1))}) "
    "ON CONFLICT (link_id) DO UPDATE SET (peer, kind, recipient, node) = "
    "(excluded.peer, excluded.kind, excluded.recipient, excluded.node) "
    "WHERE NOT filed AND (sender, origin) = (excluded.sender, excluded.origin)"
)


def record_statement(crossing: Crossing, line: bytes) -> tuple[str, tuple[object, ...]]:
    """Return the SQL statement of :meth:`Crossings.record`, for a caller that commits it together with another."""
    return _RECORD, (*crossing, line)


class Crossings:
    """The store's table of messages sent to other nodes. Call the methods that do I/O in a worker thread.

    :param node: this node's name.

    *Errors*: StoreError.
    """

    def __init__(self, store: Store, node: str) -> None:
        self._store = store
        self._node = node

    def record(self, crossing: Crossing, line: bytes) -> None:
        """Record a message before it is sent to another node.

        :param line: the message as a mailbox line, kept as the sender's copy; empty for a forwarded message.

        *Durability*: synced when this returns.
        """
        self._store.commit(*record_statement(crossing, line))

    def confirm(self, crossing: Crossing) -> None:
        """Record that another node has filed a message, and for which recipient. This does not wait for the disk.

        If a crash loses the update, the message's outcome is unknown until the other node is asked.
        """
        sql = f"UPDATE crossings SET (kind, recipient, node, waits, name, filed) = (?, ?, ?, ?, ?, 1) WHERE {_OWN_ROW}"
        where = (crossing.kind, crossing.recipient, crossing.node, crossing.waits, crossing.name)
        self._store.defer(sql, (*where, crossing.link_id, crossing.sender, crossing.origin))

    def forget(self, crossing: Crossing) -> None:
        """Delete the record of a message that the other node certainly did not file.

        This returns before the deletion is on disk.
        """
        self._store.defer(
            f"DELETE FROM crossings WHERE {_OWN_ROW}", (crossing.link_id, crossing.sender, crossing.origin)
        )

    def on_link(self, link_id: str) -> Crossing | None:
        """Look up a message by the ID that other nodes know it by."""
        return next(iter(self._select("link_id = ?", link_id)), None)

    def own(self, message_id: str) -> Crossing | None:
        """Look up a message from a local sender by its local ID."""
        ids = (message_id, id_on_links(message_id, self._node), message_id)
        return next(iter(self._select("link_id IN (?, ?) AND message_id = ? AND via = ''", *ids)), None)

    def replies_to(self, message_id: str) -> list[Crossing]:
        """Return the replies to a message that were filed on other nodes."""
        return self._select("re = ? AND re <> '' AND filed", message_id)

    def thread(self, thread: str) -> list[Crossing]:
        """Return the messages in a thread that local senders sent to other nodes."""
        first = self.own(thread)
        return ([first] if first else []) + self._select("thread = ? AND re <> '' AND via = ''", thread)

    def sent_by(self, sender: str, most: int) -> list[Crossing]:
        """Return a local sender's last ``most`` messages to other nodes, oldest first."""
        return self._select(f"sender = ? AND via = '' ORDER BY rowid DESC LIMIT {most:d}", sender)[::-1]

    def ending_with(self, ending: str) -> list[Crossing]:
        """Return the messages of local senders whose ID has this ending, in any case."""
        return self._select(f"via = '' AND {ID_ENDS_WITH}", ending)

    def last_number(self) -> int:
        """Return the highest row number, or 0. SQLite uses higher ones again after their rows were deleted."""
        return int(self._read("SELECT ifnull(max(rowid), 0) FROM crossings")[0][0])

    def numbered_from(self, number: float, most: int, *, backwards: bool) -> list[tuple[int, Crossing]]:
        """Return the next messages of local senders after a row number, or before it, each with its number."""
        order = "rowid < ? ORDER BY rowid DESC" if backwards else "rowid > ? ORDER BY rowid"
        rows = self._read(f"SELECT rowid, {_COLUMNS} FROM crossings WHERE via = '' AND {order} LIMIT ?", number, most)
        return [(rowid, Crossing(*fields)) for rowid, *fields in rows]

    def texts_before(self, number: float, most: int) -> list[tuple[float, bytes]]:
        """Return the numbers of :meth:`numbered_from` going backwards, each with its line, recipient and link ID."""
        text = "CAST(line || ' ' || recipient || ' ' || name || ' ' || link_id AS BLOB)"
        query = f"SELECT rowid, {text} FROM crossings WHERE via = '' AND rowid < ? ORDER BY rowid DESC LIMIT ?"
        return self._read(query, number, most)

    def line_of(self, crossing: Crossing) -> bytes:
        """Return the sender's copy of a message as a mailbox line, or ``b""`` if none was kept."""
        found = self._store.read("SELECT line FROM crossings WHERE link_id = ?", (crossing.link_id,))
        return next((line for (line,) in found), b"")

    def find_label(self, message_id: str) -> str:
        """Return the label under which a local sender sent a message away, or ``""``."""
        crossing = self.own(message_id)
        return "" if crossing is None else StoredMessage.parse_or_empty(self.line_of(crossing)).origin.label

    def _select(self, where: str, *values: str) -> list[Crossing]:
        return [Crossing(*row) for row in self._read(f"SELECT {_COLUMNS} FROM crossings WHERE {where}", *values)]

    def _read(self, query: str, *values: object) -> list[Any]:
        with suppress(StoreError):  # on a full disk the last outcome stays unknown, as after a crash
            self._store.flush_deferred()
        return self._store.read(query, values)
