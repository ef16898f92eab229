"""Receipts: a message's delivery state, derived only from evidence on disk."""

from __future__ import annotations

import os
from collections import OrderedDict
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.client.state_folder import FOLDERS
from sotbus.errors import BadRequest, SotbusError
from sotbus.folder.mailbox import cursor, shown_replies
from sotbus.folder.mailbox.reader import look_at, read_marks
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.crossings import Crossings
from sotbus.state.messages.held_table import HeldTable
from sotbus.state.messages.lines import ID_ENDS_WITH
from sotbus.state.messages.passed import PassedTable, Passing
from sotbus.state.values import Indexed
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.label import ANONYMOUS
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.results import Fact
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Iterable, Sequence

    from sotbus.folder.folder import Folder
    from sotbus.state.messages.index import MessageIndex
    from sotbus.state.messages.mutes import MuteLists
    from sotbus.state.store.store import Store
    from sotbus.state.values import Dispatch, Outgoing

STATES = frozenset(
    {
        ReceiptState.FILED,
        ReceiptState.SHOWN,
        ReceiptState.ACKED,
        ReceiptState.REPLIED,
        ReceiptState.HANDED_OVER,
        ReceiptState.EXPIRED,
        ReceiptState.MUTED,
        ReceiptState.UNKNOWN,
        ReceiptState.WILL_NOT_RUN,
        ReceiptState.MAY_HAVE_BEGUN,
        ReceiptState.TURN_ENDED,
        ReceiptState.SERVICE_PAUSED,
    }
)

KEPT_STEP_S = 1e-5
"""Minimum difference between the times of two kept replies, in seconds."""

SET_BACK_S = 86_400
"""Seconds by which a kept reply's time may be ahead of the clock. With no limit, one wrong date would stop expiry."""

MAX_KEPT = 100
"""Maximum number of replies per thread that are kept in the store because their recipient has no mailbox."""

MAX_RECENT = 2000
"""Number of recent messages indexed in memory, so that a quick reply need not search the mailboxes."""

MAX_NOTE = 1000
"""Maximum length of an acknowledgement's note, in characters."""


def _fact(state: ReceiptState, at: str, by: str) -> Fact:
    """Build one entry of a delivery receipt.

    ``at`` is when the state began (UTC, ``""`` if unknown), and ``by`` describes the evidence for it.
    """
    return Fact(state=state, at=at, by=by)


def _replied(reply_id: str, at: str, where: str = "") -> Fact:
    """Build the entry for a reply. ``where`` follows its ID in the description."""
    return Fact(state=ReceiptState.REPLIED, at=at, by=reply_id + where, reply=reply_id)


class Receipts:
    """The delivery states of messages, their acknowledgements, and the replies whose recipient has no mailbox.

    Call the methods that do I/O in a worker thread.

    :param node: this node's name.

    *Errors*: StoreError if the state folder cannot be used.
    """

    def __init__(
        self, index: MessageIndex, store: Store, mutes: MuteLists, clock: Callable[[], float], node: str
    ) -> None:
        self.index = index
        self.node = node
        self.crossings = Crossings(store, node)
        self.held = HeldTable(store)
        self.passed = PassedTable(store)
        self.recent: OrderedDict[str, Indexed] = OrderedDict()
        self._store = store
        self._mutes = mutes
        self._clock = clock

    def filed(self, new: Outgoing, sent: Dispatch) -> None:
        """Add a message that was just filed to ``recent``, the in-memory cache for lookups by ID. No I/O.

        Mail from unverified senders is not added. Nor is mail for a subagent: it may move to the parent session's
        mailbox, and the cached location would then be out of date.
        """
        if (
            new.sender.kind == SenderKind.CLAIMED
            or not sent.mailbox
            or sent.kind not in (RecipientKind.HANDLE, RecipientKind.INSTANCE, RecipientKind.SERVICE)
        ):
            return
        thread, re = (new.replied_to.thread, new.replied_to.message_id) if new.replied_to else (sent.message_id, "")
        origin = (str(new.sender.recipient), new.sender.node, "", message.stamp(), "", new.hop.peer, new.sender.label)
        self.recent[sent.message_id] = Indexed(sent.message_id, sent.kind, sent.mailbox, 0, 0, thread, re, *origin)
        if len(self.recent) > MAX_RECENT:
            self.recent.popitem(last=False)

    def is_taken(self, message_id: str) -> bool:
        """Check whether a message or a thread already has this ID.

        A thread keeps the ID of its first message when that is pruned. Whoever took the ID could read the thread.
        """
        if message_id in self.recent or self.crossings.own(message_id) is not None:
            return True
        self.index.refresh(*FOLDERS)
        if self.index.known(message_id) is not None:
            return True
        return any(find(message_id) for find in (self.index.thread, self.crossings.thread, self.kept))

    def ack(self, message_ids: Iterable[str], note: str) -> None:
        """Record that these messages were acknowledged.

        Acknowledging a message again keeps the first time, but a new note replaces the old note.

        *Durability*: synced when this returns.
        *Errors*: BadRequest for a note that is too long.
        """
        if len(note) > MAX_NOTE:
            raise BadRequest(f"the note is longer than {MAX_NOTE} characters; nothing was acknowledged")
        values = [(message_id, note, self._clock()) for message_id in message_ids]

        def work(database: sqlite3.Connection) -> None:
            database.executemany(
                "INSERT INTO acks (message_id, note, at) VALUES (?, ?, ?) ON CONFLICT (message_id) DO UPDATE SET "
                "note = CASE excluded.note WHEN '' THEN note ELSE excluded.note END",
                values,
            )

        self._store.change(work)

    def is_shown(self, message_id: str) -> bool:
        """Check whether a message is known to have been read in a mailbox of this node."""
        entry = self.index.find(message_id)
        seen = entry and self._seen(entry, [])
        return seen is not None and seen.state == ReceiptState.SHOWN

    def mark_shown(self, reply_id: str) -> None:
        """Mark an indexed reply or notice as shown, unless it has been. If that fails, it stays unread."""
        entry = self.index.known(reply_id)
        if entry is not None and self._seen(entry, []) is None:
            with suppress(SotbusError):
                shown_replies.add(self._folder(entry), entry.mailbox, reply_id, entry.ts)

    def keep(self, reply_id: str, re: str, thread: str, line: bytes) -> bool:
        """Store a reply whose recipient has no mailbox. Return False if its thread already has ``MAX_KEPT``.

        *Durability*: synced when this returns.
        """

        def work(database: sqlite3.Connection) -> bool:
            query = "SELECT count(*), ifnull(max(message_id = ?), 0) FROM kept_replies WHERE thread = ?"
            count, is_kept = database.execute(query, (reply_id, thread)).fetchone()
            if not is_kept and count < MAX_KEPT:
                sql = "INSERT INTO kept_replies (message_id, re, thread, line, at) VALUES (?, ?, ?, ?, ?)"
                at = self._choose_kept_at(database)
                database.execute(sql, (reply_id, re, thread, line, at))
            return bool(is_kept) or count < MAX_KEPT

        return self._store.change(work)

    def _choose_kept_at(self, database: sqlite3.Connection) -> float:
        """Return the time of a new kept reply. It is also its position, so it rises even if the clock was set back."""
        now = self._clock()
        query = "SELECT ifnull(max(at), 0) FROM kept_replies WHERE at < ?"
        (latest,) = database.execute(query, (now + SET_BACK_S,)).fetchone()
        return max(now, float(latest) + KEPT_STEP_S)

    def kept(self, thread: str) -> list[bytes]:
        """Return a thread's replies that are kept in the store for lack of a mailbox, as lines, oldest first."""
        found = self._store.read("SELECT line FROM kept_replies WHERE thread = ? ORDER BY at", (thread,))
        return [line for (line,) in found]

    def kept_for(self, thread: str, message_ids: Sequence[str]) -> list[bytes]:
        """Return the replies to one message that are kept in the store for lack of a mailbox, as lines.

        ``message_ids`` are the message's IDs. It has two if it was moved from a subagent to its parent session.
        """
        marks = ", ".join("?" * len(message_ids))
        sql = f"SELECT line FROM kept_replies WHERE thread = ? AND re IN ({marks}) ORDER BY at"
        return [line for (line,) in self._store.read(sql, [thread, *message_ids])]

    def kept_from(self, at: float, most: int, *, backwards: bool) -> list[tuple[float, bytes]]:
        """Return the time and line of the next replies that were kept in the store after this time, or before it."""
        order = "at < ? ORDER BY at DESC" if backwards else "at > ? ORDER BY at"
        return self._store.read(f"SELECT at, line FROM kept_replies WHERE {order} LIMIT ?", (at, most))

    def kept_ending_with(self, ending: str) -> list[str]:
        """Return the IDs with this ending of the replies that are kept in the store."""
        found = self._store.read(f"SELECT message_id FROM kept_replies WHERE {ID_ENDS_WITH}", (ending,))
        return [message_id for (message_id,) in found]

    def kept_reply(self, message_id: str) -> tuple[str, bytes] | None:
        """Look up a reply that is kept in the store because its recipient has no mailbox.

        Return the ID of the message that it answers and the reply's line, or None if there is no such reply.
        """
        found = self._store.read("SELECT re, line FROM kept_replies WHERE message_id = ?", (message_id,))
        return next(((re, line) for re, line in found), None)

    def expire(self, before_s: float) -> None:
        """Delete old acknowledgements, stored replies and records of messages sent to other nodes.

        Those from before ``before_s``, in seconds since the epoch, are deleted, unless the message is still held.
        """

        def work(database: sqlite3.Connection) -> None:
            for table in ("acks", "kept_replies", "returned"):
                database.execute(f"DELETE FROM {table} WHERE at < ?", (before_s,))
            sql = "DELETE FROM crossings WHERE at < ? AND link_id NOT IN (SELECT link_id FROM held)"
            database.execute(sql, (before_s,))

        self._store.change(work)

    def of(self, entry: Indexed) -> list[Fact]:
        """List the entries of a message's delivery receipt: filed, shown, acknowledged, replied to and so on."""
        return self._list_facts(entry, self.responses(entry))

    def was_shown(self, entry: Indexed) -> bool:
        """Check whether a message's receipt has the entry ``shown``, without searching for its replies."""
        return any(fact.state == ReceiptState.SHOWN for fact in self._list_facts(entry, []))

    def _list_facts(self, entry: Indexed, later: list[Fact]) -> list[Fact]:
        facts = [_fact(ReceiptState.FILED, entry.ts, self._place(entry))]
        moved = self.index.moved_to(entry)
        is_moving = moved is None and bool(entry.moved) and self._store.intent_of(entry.moved) is not None
        if moved is not None or is_moving:
            place = self._place(moved) if moved is not None else "being moved to the parent session's mailbox"
            facts.append(_fact(ReceiptState.HANDED_OVER, moved.ts if moved is not None else "", place))
        seen = None if is_moving else self._seen(moved or entry, [fact.at for fact in later])
        last = moved or entry
        if last.kind == RecipientKind.INSTANCE and (passing := self.passed.last(last.message_id)) is not None:
            facts.append(
                _fact(
                    ReceiptState.HANDED_OVER, message.stamp(passing.at), f"{passing.target}@{passing.node or self.node}"
                )
            )
            readers = {target.partition("~")[0] for target in self.passed.targets(last.message_id)}
            has_moved = last.mailbox.partition("~")[0] in readers  # the node has then marked the original as read
            seen = (None if has_moved else seen) or self._seen_copy(last, passing, [fact.at for fact in later])
        facts += [seen, *later] if seen is not None else later
        if (
            (seen is None or seen.state != ReceiptState.SHOWN)
            and entry.exp
            and entry.exp <= message.stamp(self._clock())
        ):
            facts.append(_fact(ReceiptState.EXPIRED, entry.exp, "not read before it expired"))
        sender = entry.sender if entry.node == self.node else f"{entry.sender}@{entry.node}"
        if self._mutes.until(entry.mailbox.partition("/")[0], sender) is not None:
            facts.append(_fact(ReceiptState.MUTED, "", "the recipient has muted the sender"))
        return facts

    def responses(self, entry: Indexed, *, fresh: bool = False) -> list[Fact]:
        """List the receipt entries for a message's acknowledgement and replies. ``fresh`` updates the index first."""
        if fresh:
            self.index.refresh(*FOLDERS)
        names = [name for name in (entry.message_id, entry.moved) if name]
        marks = ", ".join("?" * len(names))
        acks = self._store.read(f"SELECT at, note FROM acks WHERE message_id IN ({marks})", names)
        query = f"SELECT at, message_id FROM kept_replies WHERE thread = ? AND re IN ({marks})"
        kept = self._store.read(query, [entry.thread, *names])
        sent = self.crossings.replies_to(entry.message_id) if entry.node != self.node else []
        found = [_fact(ReceiptState.ACKED, message.stamp(at), note) for at, note in acks]
        replies = (*self.index.replies_to(*names), *(reply.indexed() for reply in sent))
        found += [_replied(reply.message_id, reply.ts) for reply in replies]
        return found + [
            _replied(reply, message.stamp(at), f", stored on this node: {_why_kept(entry)}") for at, reply in kept
        ]

    def _folder(self, entry: Indexed) -> Folder:
        return self.index.clients[entry.kind].folder

    def _place(self, entry: Indexed) -> str:
        return f"line {entry.number} of {self._folder(entry).inbox(entry.mailbox)}"

    def _seen_copy(self, entry: Indexed, passing: Passing, later: list[str]) -> Fact | None:
        """Work out whether a message that was passed on has been shown there, like :meth:`_seen`."""
        if passing.node:
            return (
                None if later else _fact(ReceiptState.UNKNOWN, "", f"it has followed its recipient to {passing.node}")
            )
        try:
            for line in look_at(self.index.clients[RecipientKind.INSTANCE], passing.target, lambda _: None).each_line():
                if StoredMessage.parse_or_empty(line).filing_id == entry.message_id:
                    return None
        except SotbusError as error:
            return _fact(ReceiptState.UNKNOWN, "", str(error))
        return _fact(ReceiptState.SHOWN, min([message.stamp(self._clock()), *later]), f"to {passing.target}")

    def _seen(self, entry: Indexed, later: list[str]) -> Fact | None:
        """Work out from the mailbox's cursor (read position) whether the recipient has been shown a message.

        Return a ``SHOWN`` receipt entry if so, an ``UNKNOWN`` entry if that is unclear, and None if not. The cursor is
        evidence because every reader, with or without a node, moves it only after showing a message. It may have moved
        further since, so the entry's time is an upper bound.

        :param later: the times of the recipient's acknowledgement and replies, which tighten that bound.
        """
        folder = self._folder(entry)
        if any(span.before < entry.number <= span.last for span in read_marks(folder, entry.mailbox)):
            how = "as the result of ask" if entry.re else "ahead of the cursor"
            return _fact(ReceiptState.SHOWN, min([message.stamp(self._clock()), *later]), how)
        path = folder.cursor(entry.mailbox)
        try:
            at = message.stamp(os.stat(path).st_mtime)
            os.close(shared_files.open(path))
            read = cursor.read(shared_files, path)
            if read.stamp:
                return _fact(ReceiptState.UNKNOWN, "", f"the cursor {path} has a timestamp instead of a line count")
        except FileNotFoundError:
            return None
        except OSError as error:
            return _fact(ReceiptState.UNKNOWN, "", f"cannot read {error.filename or path}: {error.strerror}")
        if (read.count or 0) < entry.number:
            return None
        if read.count == entry.number and read.hash and read.hash != cursor.cksum(self.index.line_of(entry) or b""):
            return None  # the line that the cursor counted was removed, and this message took its number
        if (read.count or 0) > self.index.lines_in(inbox := folder.inbox(entry.mailbox)):
            self.index.update_mailbox(entry.kind, entry.mailbox)  # lines may have been appended without the node
            if (read.count or 0) > self.index.lines_in(inbox):
                return _fact(ReceiptState.UNKNOWN, "", f"the cursor {path} is past the end of the mailbox")
        return _fact(ReceiptState.SHOWN, min([at, *later]), f"the cursor {path}")


def _why_kept(entry: Indexed) -> str:
    """Explain why the replies to a message are in the store instead of a mailbox."""
    return "the anonymous sender must fetch it" if entry.sender == ANONYMOUS else "the sender is gone"


def message_state(facts: list[Fact]) -> ReceiptState:
    """Choose the one state that summarizes a delivery receipt's entries.

    The recipient's actions (replied, acknowledged, shown) rank above other events, such as expiry. A service also
    reads the requests that it skips, so a verdict on one ranks above ``shown``.
    """
    states = [fact.state for fact in facts]
    for state in (
        ReceiptState.REPLIED,
        ReceiptState.ACKED,
        ReceiptState.WILL_NOT_RUN,
        ReceiptState.MAY_HAVE_BEGUN,
        ReceiptState.TURN_ENDED,
        ReceiptState.SHOWN,
        ReceiptState.RETURNED,
        ReceiptState.HELD,
        ReceiptState.EXPIRED,
        ReceiptState.UNKNOWN,
    ):
        if state in states:
            return state
    return ReceiptState.HANDED_OVER if ReceiptState.HANDED_OVER in states else ReceiptState.FILED
