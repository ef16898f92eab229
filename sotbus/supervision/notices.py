"""Notices: mail that the node itself sends, as ``sotbus@NODE``, to report an event such as the end of a job.

A notice is stored in the same transaction as the event that causes it, and then sent through the pipeline with an
idempotency key. So it is filed exactly once, wherever the node is killed (docs/adr/0016-jobs-and-notices.md).

A notice for a conversation follows that conversation. If it is still unread when another session has taken over
(see :class:`~sotbus.state.sessions.successors.Successors`), it is withdrawn and sent to that one. To another node, it
follows like all mail (:mod:`sotbus.supervision.following`).

All SQL for the ``notices`` table is in this module, except for its schema.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.core.wake.loop import LOOK_S
from sotbus.errors import BadHandle, BadRequest, Conflict, SotbusError, TooLarge
from sotbus.folder.mailbox import shown_replies
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import next_tick
from sotbus.state.messages.lines import new_ulid
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.tasks import CRASH_RETRY_S, TaskStep
from sotbus.state.values import FEDERATED_S, Outgoing, Sender
from sotbus.wire import quotations
from sotbus.wire.address import Name
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.message import NOTICE_SENDER, OWN_WORDS
from sotbus.wire.notices import NoticeKind, NoticeState
from sotbus.wire.resolve.errors import Ambiguous, Gone

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Collection, Mapping, Sequence

    from sotbus.core.send.pipeline import Pipeline
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.store.store import Store


FINAL_CODES = frozenset({BadRequest.code, BadHandle.code, TooLarge.code, Conflict.code, "op_denied"})
"""The error codes after which a notice is not tried again."""

RETRY_MIN_S, RETRY_MAX_S = 1.0, 60.0
"""Shortest and longest delay before a recipient is tried again, in seconds. The delay doubles each time."""

GIVE_UP_S = 7 * 86_400.0
"""Seconds for which a notice is retried. That covers a laptop that sleeps through a long weekend."""

LATE_S = 5.0
"""Age in seconds from which a notice for another node says when it was written, as held mail does."""

VISIBLE_S = 120.0
"""Seconds in which a line that the hub has appended to a handle's inbox gets past a guest's cache of that folder."""

PASSED_ON, MOVES = "passed_on", "moves"
"""The fields of a notice that takes a message of the person to another box: its ID, and whether it leaves this one."""

PASS_ON_S = 2.0
"""Seconds for which such a notice waits, so that a waiting ``ask`` or ``poll`` can show the message first."""

CUT = " [cut]"
"""The end of a notice that was too long."""

THREADS = 4

_COLUMNS = "id, recipient, target, message_id, text, fields, at, state, why, replaces"


class OwnWords(str):
    """A notice's text that has nothing from a job, a scheduler, a peer or another user, and so may come with a wake.

    Any text that is built from it is a plain ``str`` again, which the agent reads with a poll.
    """

    __slots__ = ()


class Notice(NamedTuple):
    """A stored notice.

    :param recipient: whom it is for: the ID of one of this node's sessions, or any target of a send.
    :param target: where it is being sent: ``recipient``, or the conversation that has taken over from it.
    :param fields: the structured fields, as JSON.
    :param why: the reason that it is still ``PENDING``, is ``UNDELIVERED``, or was queued.
    :param replaces: the ID of the message in which it was sent to its previous target, or ``""``.
    """

    id: int
    recipient: str
    target: str
    message_id: str
    text: str
    fields: str
    at: float
    state: NoticeState
    why: str
    replaces: str


class UncopiedNotice(NamedTuple):
    """The part of a :class:`Notice` that decides whether the person gets a copy."""

    id: int
    at: float
    state: NoticeState
    target: str
    fields: str


class UnsentCount(NamedTuple):
    """The number of notices that wait to be sent to one target, and the ID of the newest."""

    target: str
    total: int
    newest_id: int


_MARK_SENT = "UPDATE notices SET state = ?, why = '' WHERE message_id = ?"


class Notices:
    """The node's outgoing notices. Methods that are not async block on the disk, except :meth:`look_now`.

    :param max_bytes: the size limit of a message's text. A longer notice is cut, unless it quotes a message.

    *Errors*: StoreError.
    """

    def __init__(self, store: Store, receipts: Receipts, successors: Successors, max_bytes: int) -> None:
        self._store = store
        self._max_bytes = max_bytes
        self._receipts = receipts
        self._successors = successors
        self._node = receipts.node
        self._sender = Sender(SenderKind.SERVICE, Name(NOTICE_SENDER), self._node)
        self._threads = trio.CapacityLimiter(THREADS)
        self._due = trio.Event()
        self._may_succeed = trio.Event()
        self._followed_at: object = None  # the version of the successors that the filed notices were checked against

    def add(self, database: sqlite3.Connection, recipient: str, text: str, fields: Mapping[str, object]) -> int:
        """Store a notice as part of the caller's transaction, and return its number. Call :meth:`look_now` afterwards.

        :param text: it may come with a wake only if it is :class:`OwnWords`.
        :param fields: the structured fields: ``kind``, and other JSON values that are not lists or objects.
        """
        fields = {key: value for key, value in fields.items() if key != OWN_WORDS}  # a copy has its original's fields
        if isinstance(text, OwnWords):
            fields[OWN_WORDS] = True
        if len(text.encode()) > self._max_bytes and not quotations.is_quotation(fields):
            text = text.encode()[: max(0, self._max_bytes - len(CUT))].decode(errors="ignore") + CUT[: self._max_bytes]
        now = time.time()
        target, message_id = self.target_for(recipient), new_ulid(now, self._node)
        values = (None, recipient, target, message_id, text, json.dumps(fields), now, NoticeState.PENDING, "", "")
        row = database.execute(f"INSERT INTO notices ({_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values)
        assert row.lastrowid is not None
        return row.lastrowid

    def pass_on(self, message_id: str, inbox: str, text: str, fields: Mapping[str, object]) -> None:
        """Store a notice that takes a filed message to another box of the person, once, unless they read it first.

        If the message is a notice too, it counts as sent from then on. Call :meth:`look_now` afterwards.

        *Durability*: synced when this returns.
        """
        mark = {PASSED_ON: message_id}
        mark_json = json.dumps(mark)[1:-1]

        def store(database: sqlite3.Connection) -> None:
            earlier = database.execute("SELECT 1 FROM notices WHERE instr(fields, ?)", (mark_json,))
            if earlier.fetchone() is None:
                self.add(database, inbox, text, {**fields, **mark})
            database.execute(_MARK_SENT, (NoticeState.SENT, message_id))

        self._store.change(store)

    def find_passed_on(self, notice_id: str) -> str:
        """Return the ID of the message that a notice has passed on, or ``""``."""
        found = self._select("message_id = ?", notice_id)
        return str(json.loads(found[0].fields).get(PASSED_ON, "")) if found else ""

    def recall_read(self, text: str, fields: Mapping[str, object]) -> None:
        """Follow each passed-on message that has since been read here with this notice, which names it as ``recalls``.

        Call :meth:`look_now` afterwards.
        """
        sent = self._select(
            "state = ? AND NOT copied AND instr(fields, ?)", NoticeState.SENT, json.dumps({MOVES: False})[1:-1]
        )
        read = [notice for notice in sent if self._receipts.is_shown(json.loads(notice.fields)[PASSED_ON])]

        def store(database: sqlite3.Connection) -> None:
            for notice in read:
                number = self.add(database, notice.recipient, text, {**fields, "recalls": notice.message_id})
                self.mark_copied(database, notice.id, number)

        if read:
            self._store.change(store)

    def discard(self, database: sqlite3.Connection, number: int) -> None:
        """Delete a notice as part of the caller's transaction. If it has not been filed yet, it never will be."""
        database.execute("DELETE FROM notices WHERE id = ?", (number,))

    def mark_copied(self, database: sqlite3.Connection, *numbers: int) -> None:
        """Record, as part of the caller's transaction, that the person gets these notices or copies of them.

        A marked notice is never copied again, and does not count as unsent work.
        """
        database.execute(f"UPDATE notices SET copied = 1 WHERE id IN ({_placeholders(numbers)})", numbers)

    def withdraw(self, number: int) -> None:
        """Delete a notice for a session of this node, if it exists, so that the session does not get it any more."""
        for notice in self.find([number]).values():
            if notice.state != NoticeState.READ:
                self._withdraw(notice.message_id)
            self._store.change(partial(self.discard, number=number))

    def look_now(self) -> None:
        """Start sending the notices that were added. Call this in the trio thread."""
        self._due.set()

    def retry_now(self) -> None:
        """Try the notices that could not be sent again, because a recipient may have appeared. Trio thread only."""
        self._may_succeed.set()
        self._may_succeed = trio.Event()

    def find(self, numbers: Collection[int]) -> dict[int, Notice]:
        """Return these notices by number, after checking which of the unread ones have been read since."""
        found = self._select(f"id IN ({_placeholders(numbers)})", *numbers)
        return {notice.id: notice for notice in self._check_read(found)}

    def target_for(self, recipient: str) -> str:
        """Return where a notice for this recipient would be sent now. This does not block."""
        return self._successors.current(recipient)

    def will_redirect(self, message_id: str) -> bool:
        """Check whether a filed message is a notice that this node sends again to a successor of its recipient."""
        found = self._select("message_id = ? AND state <> ? OR replaces = ?", message_id, NoticeState.SENT, message_id)
        return any(_is_own_session(notice.recipient) for notice in found)

    def note_passed(self, message_id: str) -> None:
        """Record that a message, if it is one of these notices, has left its mailbox for its recipient's heir."""
        self._store.commit(_MARK_SENT, (NoticeState.SENT, message_id))

    def pending_targets(self) -> set[str]:
        """Return the targets of the notices that are not filed yet."""
        rows = self._store.read("SELECT DISTINCT target FROM notices WHERE state = ?", [NoticeState.PENDING])
        return {target for (target,) in rows}

    def pending_for(self, target: str, *, limit: int) -> list[Notice]:
        """Return the oldest notices for a target that are not filed yet, in order."""
        return self._select("state = ? AND target = ? ORDER BY id LIMIT ?", NoticeState.PENDING, target, limit)

    def count_unsent(self) -> list[UnsentCount]:
        """Count each target's notices that are not filed yet, except those marked by :meth:`mark_copied`."""
        query = "SELECT target, count(*), max(id) FROM notices WHERE state = ? AND NOT copied GROUP BY target"
        return [UnsentCount(*row) for row in self._store.read(query, [NoticeState.PENDING])]

    def uncopied(self, *, except_for: Collection[str]) -> list[UncopiedNotice]:
        """Return the notices that are not known to be read, filed by another node or copied, oldest first.

        :param except_for: the recipients whose notices are left out.
        """
        query = (
            "SELECT id, at, state, target, fields FROM notices "
            f"WHERE NOT copied AND recipient NOT IN ({_placeholders(except_for)}) AND state IN (?, ?, ?, ?) ORDER BY id"
        )
        rows = self._store.read(
            query, (*except_for, NoticeState.UNDELIVERED, NoticeState.GONE, NoticeState.PENDING, NoticeState.UNREAD)
        )
        return [UncopiedNotice(*row) for row in rows]

    @staticmethod
    def is_read_condition(column: str) -> str:
        """Return an SQL condition with which another table's query tests that a notice is known to be read. No I/O.

        :param column: the qualified name of the column that holds the notice's number, such as ``jobs.notice``.
        """
        return f"EXISTS (SELECT 1 FROM notices WHERE notices.id = {column} AND notices.state = '{NoticeState.READ}')"

    @staticmethod
    def waits_condition(column: str) -> str:
        """Do as :meth:`is_read_condition`, for a notice that is neither known to be read nor filed by another node."""
        waits = f"notices.state NOT IN ('{NoticeState.READ}', '{NoticeState.SENT}')"
        return f"EXISTS (SELECT 1 FROM notices WHERE notices.id = {column} AND {waits})"

    def address(self, notice: Notice) -> str:
        """Return the address to which a notice is sent. This does not block."""
        return f"{notice.target}@{self._node}" if _is_own_session(notice.target) else notice.target

    def expire(self, before_s: float) -> None:
        """Delete the notices from before ``before_s``, in seconds since the epoch, unless they are still being sent."""
        sql = "DELETE FROM notices WHERE at < ? AND state <> ?"
        self._store.change(lambda database: database.execute(sql, (before_s, NoticeState.PENDING)))

    async def run(self, pipeline: Pipeline) -> None:
        """Send notices until cancelled. Each target has its own task, so an unreachable one delays no other."""
        sending: set[str] = set()
        self._followed_at = before = None
        async with trio.open_nursery() as nursery:
            while True:
                if (version := self._successors.version) != before:
                    self.retry_now()
                    before = version
                if self._followed_at != version:
                    self._followed_at = version
                    await run_in_thread(self._follow_conversations, self._threads)
                    self.look_now()
                if self._due.is_set():
                    self._due = trio.Event()
                    for target in await run_in_thread(self.pending_targets, self._threads) - sending:
                        sending.add(target)
                        nursery.start_soon(self._send_all, pipeline, target, sending)
                with trio.move_on_at(next_tick(LOOK_S)):
                    await self._due.wait()

    async def _send_all(self, pipeline: Pipeline, target: str, sending: set[str]) -> None:
        """Send a target's pending notices in order, and then remove the target from ``sending``."""
        while not await self.send_pending(pipeline, target):
            await trio.sleep(CRASH_RETRY_S)
        sending.remove(target)
        self._followed_at = None  # the target may have been replaced while its notices were being sent
        self.look_now()  # a notice may have been added since the last query

    async def send_pending(self, pipeline: Pipeline, target: str) -> bool:
        """Send a target's pending notices in order, with retries. Return False if one crashed, and was passed over.

        This may run beside :meth:`run`, since a repeated send files nothing.
        """
        oldest = partial(
            self._select, "state = ? AND target = ? AND id > ? ORDER BY id LIMIT 1", NoticeState.PENDING, target
        )
        wait_s = RETRY_MIN_S
        passed_over = 0
        while found := await run_in_thread(partial(oldest, passed_over), self._threads):
            notice, may_succeed = found[0], self._may_succeed
            with TaskStep(f"notice {notice.id}") as step:
                state, why = await self._attempt(pipeline, notice)
            if step.has_crashed:
                if time.time() - notice.at <= GIVE_UP_S:
                    passed_over = notice.id
                    continue
                state, why = NoticeState.UNDELIVERED, "the node failed to send it"
            if (state, why) != (notice.state, notice.why):
                await run_in_thread(partial(self._update, notice, state=state, why=why), self._threads)
            if state == NoticeState.PENDING:
                with trio.move_on_after(wait_s):
                    await may_succeed.wait()
            wait_s = min(wait_s * 2, RETRY_MAX_S) if state == NoticeState.PENDING else RETRY_MIN_S
        return not passed_over

    async def _attempt(self, pipeline: Pipeline, notice: Notice) -> tuple[str, str]:
        """Try once to send a notice. Return its new state, and the reason for that state."""
        if await pipeline.repeats.went_away_before(notice.message_id, time.time() - self._store.repeatable_s):
            return NoticeState.UNDELIVERED, "another node may have filed it, but never confirmed that"
        fields = json.loads(notice.fields)
        try:
            if PASSED_ON in fields and await self._is_read_in_time(notice, fields[PASSED_ON]):
                return NoticeState.READ, ""
            if notice.replaces:
                await run_in_thread(partial(self._withdraw, notice.replaces), self._threads)
            sent = await pipeline.send(self._outgoing(notice))
            if fields.get(MOVES):
                await run_in_thread(partial(self._receipts.mark_shown, fields[PASSED_ON]), self._threads)
        except SotbusError as error:
            if error.code == Gone.code or self._has_only_forks(notice.target, error):
                return NoticeState.GONE, str(error)
            is_final = error.code in FINAL_CODES or time.time() - notice.at > GIVE_UP_S
            return NoticeState.UNDELIVERED if is_final else NoticeState.PENDING, str(error)
        return NoticeState.UNREAD if sent.is_local else NoticeState.SENT, sent.waits

    async def _is_read_in_time(self, notice: Notice, original_id: str) -> bool:
        """Check whether the person reads a message here before its notice is due."""
        left_s = notice.at + PASS_ON_S - time.time()
        await trio.sleep(max(0.0, min(left_s, PASS_ON_S)))
        return await run_in_thread(partial(self._receipts.is_shown, original_id), self._threads)

    def _has_only_forks(self, target: str, error: SotbusError) -> bool:
        """Check whether a send failed because its target has ended since the notice was added, and a fork runs on."""
        return error.code == Ambiguous.code and _is_own_session(target) and not self._successors.is_live(target)

    def _outgoing(self, notice: Notice) -> Outgoing:
        to = self.address(notice)
        fields = Outgoing.fields_of(self._sender, None) | quotations.unpack_fields(json.loads(notice.fields))
        new = Outgoing(self._sender, to, notice.text, fields, trio.current_time() + FEDERATED_S)
        new.key = new.assigned_id = notice.message_id
        new.has_failed = bool(notice.why)
        new.written_at = notice.at if time.time() - notice.at > LATE_S else 0.0
        return new

    def _follow_conversations(self) -> None:
        """Send the notices that a closed session has missed to the one that now runs in its place."""
        query = "SELECT DISTINCT recipient, target, state FROM notices WHERE state IN (?, ?)"
        for recipient, target, state in self._store.read(query, (NoticeState.UNREAD, NoticeState.GONE)):
            is_for_lost_subagent = (
                state == NoticeState.GONE and "/" in recipient and recipient.endswith(f"@{self._node}")
            )
            current = self._successors.current(recipient.partition("/")[0] if is_for_lost_subagent else recipient)
            if self._successors.is_live(current) and (
                state == NoticeState.GONE or not self._successors.is_live(target)
            ):
                where = "state = ? AND target = ? AND recipient = ? ORDER BY id"
                for notice in self._select(where, state, target, recipient):
                    with TaskStep(f"notice {notice.id}") as step:
                        self._redirect(self._check_read([notice])[0], current)
                    if step.has_crashed:
                        self._followed_at = None

    def _redirect(self, notice: Notice, target: str) -> None:
        """Send a notice again, to the conversation ``target``, unless it has been read or is not for that one."""
        if notice.state == NoticeState.READ or json.loads(notice.fields)["kind"] == NoticeKind.TURN_FAILED:
            return
        message_id = new_ulid(time.time(), self._node)
        self._update(
            notice, target=target, message_id=message_id, state=NoticeState.PENDING, why="", replaces=notice.message_id
        )

    def _withdraw(self, message_id: str) -> None:
        """Mark a filed notice as shown, so that its conversation does not get it when resumed. This may be repeated."""
        if (filed := self._receipts.index.known(message_id)) is not None:
            folder = self._receipts.index.clients[RecipientKind.INSTANCE].folder
            shown_replies.add(folder, filed.mailbox, filed.message_id, filed.ts)

    def _check_read(self, notices: Sequence[Notice]) -> list[Notice]:
        """Return the notices with their states brought up to date from their mailboxes' cursors."""
        read = {
            notice.message_id
            for notice in notices
            if notice.state == NoticeState.UNREAD and self._has_been_read(notice)
        }
        sql = "UPDATE notices SET state = ?, why = '' WHERE message_id = ? AND state <> ?"
        if read:
            with suppress(SotbusError):  # on a full disk, the next check finds the same
                self._store.commit_all([(sql, (NoticeState.READ, message_id, NoticeState.SENT)) for message_id in read])
        return [
            notice._replace(state=NoticeState.READ, why="") if notice.message_id in read else notice
            for notice in notices
        ]

    def _has_been_read(self, notice: Notice) -> bool:
        """Check whether a filed notice has been shown. One that is in no mailbox has been pruned."""
        filed = self._receipts.index.find(notice.message_id, [(RecipientKind.INSTANCE, notice.target)])
        if filed is not None:
            return self._receipts.was_shown(filed)
        return _is_own_session(notice.target) or time.time() - notice.at >= VISIBLE_S

    def _select(self, where: str, *values: object) -> list[Notice]:
        return [Notice(*row) for row in self._store.read(f"SELECT {_COLUMNS} FROM notices WHERE {where}", values)]

    def _update(self, notice: Notice, **changes: Any) -> None:
        """Change a stored notice, unless it has been redirected, passed on or discarded since it was read."""
        columns = ", ".join(f"{name} = ?" for name in changes)
        sql = f"UPDATE notices SET {columns} WHERE message_id = ? AND state <> ?"
        self._store.commit(sql, [*changes.values(), notice.message_id, NoticeState.SENT])


def _placeholders(values: Collection[object]) -> str:
    return ", ".join("?" * len(values))


def _is_own_session(target: str) -> bool:
    """Check whether a target is a bare session ID, which stands for a session of this node."""
    return "@" not in target and parse_instance(target) is not None
