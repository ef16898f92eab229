"""The record of each attested message that this node sent or forwarded to another node.

It decides whose replies are accepted, leads them back to the sender, and holds the sender's copy for ``sotbus thread``.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.address import UUID
from sotbus.node.messages.ids import id_on_links
from sotbus.node.send.sender import Indexed
from sotbus.node.store.database import StoreError
from sotbus.resolve.local import HANDLE, REMOTE
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from sotbus.node.store.store import Store


class Crossing(NamedTuple):
    """One message that left over a link.

    :param link_id: its ID on the link and on the other nodes; ``message_id`` is its ID here.
    :param sender: the sender's ID at the node ``origin``.
    :param via: the peer that it came from; ``""`` for a sender of this node.
    :param peer: the peer that it went to, or ``ANY_BOX`` for an offer, which several boxes may file.
    :param kind: of the ``recipient`` at ``node``. While it is ``REMOTE``, both are as the sender wrote them.
        The recipient of mail that is routed by handle is ``@name``.
    :param filed: whether the peer has confirmed it. A message that certainly failed has no record.
    :param at: seconds since the epoch.
    """

    link_id: str
    message_id: str
    thread: str
    re: str
    sender: str
    origin: str
    via: str
    peer: str
    kind: str
    recipient: str
    node: str
    waits: str
    filed: bool
    at: float

    def indexed(self, mailbox: str = "") -> Indexed:
        """The message as if it were in a mailbox, which is no party's here."""
        sent = (self.thread, self.re, self.sender, self.origin, "", stamp(self.at), "", self.via)
        return Indexed(self.message_id, REMOTE, mailbox, 0, 0, *sent)

    def was_for(self, mailbox: str, responder: str) -> bool:
        """Whether the recorded recipient is a responder who says that it got the message in this mailbox."""
        names = (mailbox, responder, self.recipient.removeprefix("@"))
        mailbox, responder, recipient = (one.partition("/")[0].lower() for one in names)
        if self.kind == HANDLE or not UUID.match(mailbox):  # only its own node knows who holds a handle or a service
            return mailbox == recipient
        may_be_label = self.kind == REMOTE and not UUID.match(recipient)
        return mailbox == responder and (mailbox == recipient or may_be_label)


_COLUMNS = ", ".join(Crossing._fields)

_OWN_ROW = "link_id = ? AND sender = ? AND origin = ?"

_RECORD = (
    f"INSERT INTO crossings ({_COLUMNS}, line) VALUES ({', '.join('?' * (len(Crossing._fields) + 1))}) "
    "ON CONFLICT (link_id) DO UPDATE SET (peer, kind, recipient, node) = "
    "(excluded.peer, excluded.kind, excluded.recipient, excluded.node) "
    "WHERE NOT filed AND (sender, origin) = (excluded.sender, excluded.origin)"
)


class Crossings:
    """For worker threads, unless a method does no I/O. :param node: this one. *Errors*: StoreError."""

    def __init__(self, store: Store, node: str) -> None:
        self._store = store
        self._node = node

    def record(self, one: Crossing, line: bytes) -> None:
        """Record a message before it is sent, with the sender's copy if any. *Durability*: synced when this returns."""
        self._store.commit(_RECORD, (*one, line))

    def confirm(self, one: Crossing) -> None:
        """Note where a message was filed. No I/O; after a crash its outcome is unknown until the peer is asked."""
        sql = f"UPDATE crossings SET (kind, recipient, node, waits, filed) = (?, ?, ?, ?, 1) WHERE {_OWN_ROW}"
        where = (one.kind, one.recipient, one.node, one.waits)
        self._store.defer(sql, (*where, one.link_id, one.sender, one.origin))

    def forget(self, one: Crossing) -> None:
        """Remove a message that was certainly not filed. No I/O."""
        self._store.defer(f"DELETE FROM crossings WHERE {_OWN_ROW}", (one.link_id, one.sender, one.origin))

    def on_link(self, link_id: str) -> Crossing | None:
        """The message that other nodes know by this ID."""
        return next(iter(self._select("link_id = ?", link_id)), None)

    def own(self, message_id: str) -> Crossing | None:
        """The message that a sender of this node knows by this ID."""
        ids = (message_id, id_on_links(message_id, self._node), message_id)
        return next(iter(self._select("link_id IN (?, ?) AND message_id = ? AND via = ''", *ids)), None)

    def replies_to(self, message_id: str) -> list[Crossing]:
        """The replies that were filed on other nodes."""
        return self._select("re = ? AND re <> '' AND filed", message_id)

    def thread(self, thread: str) -> list[Crossing]:
        """The messages of a thread that this node's senders wrote."""
        first = self.own(thread)
        return ([first] if first else []) + self._select("thread = ? AND re <> '' AND via = ''", thread)

    def sent_by(self, sender: str, most: int) -> list[Crossing]:
        """The latest messages of a sender of this node, oldest first."""
        return self._select(f"sender = ? AND via = '' ORDER BY rowid DESC LIMIT {most:d}", sender)[::-1]

    def line_of(self, one: Crossing) -> bytes:
        """The sender's copy of a message."""
        found = self._store.read("SELECT line FROM crossings WHERE link_id = ?", (one.link_id,))
        return next((line for (line,) in found), b"")

    def _select(self, where: str, *values: str) -> list[Crossing]:
        with suppress(StoreError):  # on a full disk the last outcome stays unknown, as after a crash
            self._store.flush_deferred()
        return [Crossing(*row) for row in self._store.read(f"SELECT {_COLUMNS} FROM crossings WHERE {where}", values)]
