"""The passing on of a session's unread mail to its successor, another process of its conversation, or its new node.

Mail is always filed where it was addressed, so it does not matter whether it came before or after the change, or how.
Each line is then filed for the heir with a token, and recorded as passed. After a kill in between, the token in the
heir's mailbox shows that it is there already.

After ``/clear``, the original stays queued for the old conversation, unless it is a notice. If it stays in its
conversation, it counts as read. An heir that is not running gets its share when it is resumed.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

import trio

from sotbus.core.wake.loop import LOOK_S
from sotbus.errors import BadRequest, FilingFailed, SotbusError
from sotbus.folder.mailbox import reader, shown_replies
from sotbus.folder.mailbox.blocks import end_of_last_line, whole_lines_between
from sotbus.folder.registry.entry import age_s
from sotbus.links import folder_nodes
from sotbus.machine.files import error_reason, file_version
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import next_tick
from sotbus.plugin.defaults import shared_files
from sotbus.protocols import Filing
from sotbus.state.messages.passed import make_token
from sotbus.state.sessions.successors import is_same_conversation
from sotbus.state.tasks import TaskStep
from sotbus.state.values import FILE_S, Dispatch
from sotbus.supervision.expect.answers import make_awaited_check
from sotbus.supervision.notices import LATE_S
from sotbus.wire import message, message_fields
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import AWAITED, PASSED
from sotbus.wire.notices import NoticeKind
from sotbus.wire.peer_operations import PeerMoved
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.folder.mailbox.reader import Snapshot
    from sotbus.links.routing import Router
    from sotbus.state.filing.writer import FolderWriter
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.hand_over import HandOver
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.values import Outgoing
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.notices import Notices

FILE = "file"
"""The action of :class:`PeerMoved` that files a line."""

RETRY_MAX_S = 30.0
"""Longest delay before a mailbox is tried again, in seconds."""

BATCH = 100
"""Maximum number of a mailbox's lines that are in memory at once."""

THREADS = 2


class Forwarder:
    """The task that passes unread mail on to a conversation's heir; see :meth:`Successors.heir`.

    :param writer: the writer of the sessions' mailboxes.
    :param on_filed: called in the trio thread for each line that was filed here.
    """

    def __init__(
        self,
        router: Router,
        successors: Successors,
        hand_over: HandOver,
        receipts: Receipts,
        notices: Notices,
        expected: ExpectationTable,
        writer: FolderWriter,
        on_filed: Callable[[None, Dispatch], object],
    ) -> None:
        self._router = router
        self._successors = successors
        self._hand_over = hand_over
        self._passed = receipts.passed
        self._client = receipts.index.clients[RecipientKind.INSTANCE]
        self._notices = notices
        self._awaited = partial(make_awaited_check, expected, receipts.node)
        self._writer = writer
        self._on_filed = on_filed
        self._threads = trio.CapacityLimiter(THREADS)
        self._filing = trio.Lock()
        self._due = trio.Event()
        self._done: dict[str, object] = {}  # the version of each mailbox at which it had nothing to pass on

    def filed(self, _: object, sent: Dispatch) -> None:
        """Look at a mailbox that has just got a message, if its session has an heir."""
        if sent.kind == RecipientKind.INSTANCE and self._successors.heir(sent.mailbox) is not None:
            self._due.set()

    async def find_reader(self, new: Outgoing, sent: Dispatch) -> tuple[str, str] | None:
        """Return the heir that will be given a message which was just filed here, or None. *Errors*: StoreError."""
        if sent.kind != RecipientKind.INSTANCE or (heir := self._successors.heir(sent.mailbox)) is None:
            return None
        fields = {**new.fields, **({"via": new.hop.peer} if new.hop.peer else {})}
        stored = StoredMessage.of_fields(fields, sender=sent.name, ts=message.stamp())
        is_awaited = await run_in_thread(lambda: self._awaited(sent.mailbox)(stored), self._threads)
        return heir if self._takes_all(heir[0], sent.mailbox) or is_awaited or _is_inherited(stored) else None

    def is_copy(self, heir: str, name: str) -> bool:
        """Check whether a session's heir is its copy, or a copy of that."""
        return name in self._successors.originals(heir)

    def _is_continuation(self, heir: str, name: str) -> bool:
        """Check whether a session's heir is another process of its conversation, or a copy of it."""
        return heir != name and self._successors.continues(heir, name)

    def _takes_all(self, heir: str, name: str) -> bool:
        """Check whether an heir gets all of a session's mail, because nobody is expected to read that mailbox again.

        That is so for a conversation that has moved or gone on in a copy, and for a fork, whose ID is not reused.
        """
        is_fork = "~" in name and is_same_conversation(heir, name)
        return heir == name or is_fork or self.is_copy(heir, name)

    async def run(self) -> None:
        """Pass mail on until cancelled. Each mailbox has its own task, so an unreachable node delays no other."""
        busy: set[str] = set()
        before: object = None
        async with trio.open_nursery() as nursery:
            while True:
                version = self._successors.version, self._hand_over.version
                if version != before or self._due.is_set():
                    before, self._due = version, trio.Event()
                    names = self._successors.linked() - busy
                    for name in await run_in_thread(partial(self._select, names), self._threads) if names else ():
                        busy.add(name)
                        nursery.start_soon(self._pass_all, name, busy)
                with trio.move_on_at(next_tick(LOOK_S)):
                    await self._due.wait()

    async def file(self, session: str, stored: StoredMessage, bound_s: float) -> None:
        """File a line that is passed on to a session of this node, unless it has been.

        *Durability*: synced when this returns. *Errors*: SotbusError.
        """
        filing = _read_filing(session, stored)
        token = str(filing.more[PASSED])
        async with self._filing:
            if not await run_in_thread(partial(self._has_token, session, token), self._threads):
                await self._writer.write(filing, bound_s)
        await run_in_thread(partial(self._record_arrival, filing), self._threads)
        sent = Dispatch("", RecipientKind.INSTANCE, session, "", "", "")
        self._on_filed(None, sent)
        self.filed(None, sent)

    def _record_arrival(self, filing: Filing) -> None:
        self._passed.add(f"{filing.to} got {filing.more[PASSED]}", str(filing.more.get("id", "")), filing.to)

    def _version(self, name: str) -> object:
        version = file_version(self._client.folder.inbox(name))
        return version and (version, self._successors.heir(name))

    def _select(self, names: set[str]) -> list[str]:
        """Return the conversations whose mailbox or heir has changed."""
        return [name for name in names if self._version(name) != self._done.get(name) and self._successors.heir(name)]

    async def _pass_all(self, name: str, busy: set[str]) -> None:
        """Pass on a mailbox's lines in order, for as long as it has an heir. The stall watch reports what stays."""
        wait_s = LOOK_S
        while (heir := self._successors.heir(name)) is not None:
            has_passed = False
            with TaskStep(f"mail of {name}"), suppress(SotbusError):
                if not (batch := await run_in_thread(partial(self._take, name, heir), self._threads)):
                    break
                has_passed = await self._pass_batch(name, batch, heir)
            if not has_passed:
                await trio.sleep(wait_s)
                wait_s = min(wait_s * 2, RETRY_MAX_S)
        busy.remove(name)
        self._due.set()  # mail may have come since the last look

    async def _pass_batch(self, name: str, batch: list[tuple[str, StoredMessage]], heir: tuple[str, str]) -> bool:
        """Pass on lines while ``heir`` is the heir. Return False if one crashed. *Errors*: SotbusError."""
        is_complete = True
        for token, stored in batch:
            if self._successors.heir(name) == heir:
                with TaskStep(f"message {token} of {name}") as step:
                    await self._pass(name, token, stored, *heir)
                if step.has_crashed:
                    is_complete = False
        return is_complete

    async def _pass(self, name: str, token: str, stored: StoredMessage, target: str, node: str) -> None:
        if node:
            await folder_nodes.call(self._router, node, PeerMoved(node, target, FILE, dict(stored.raw)), FILE_S)
        else:
            await self.file(target, stored, FILE_S)
        await run_in_thread(partial(self._record, name, token, stored, target, node), self._threads)

    def _record(self, name: str, token: str, stored: StoredMessage, target: str, node: str) -> None:
        is_notice = stored.notice is not None
        if is_notice:  # unlike other mail, it is shown only once
            self._notices.note_passed(stored.filing_id)
        if is_notice or (stored.re and self._is_continuation(target, name)):
            shown_replies.add(self._client.folder, name, stored.filing_id, stored.ts)
        self._passed.add(token, stored.filing_id, target, node)

    def _take(self, name: str, heir: tuple[str, str]) -> list[tuple[str, StoredMessage]]:
        """Return the next lines to pass on, with their tokens. After the last, mark those that have left as read."""
        version = file_version(self._client.folder.inbox(name))
        seen = reader.look_at(self._client, name, lambda _: None)
        if not (batch := self._choose(name, seen, *heir) if seen.has_lines else []):
            if heir[0] == name:
                reader.advance(self._client, name, seen)
            elif self._is_continuation(heir[0], name):
                self._skip_passed(name, seen)
            self._done[name] = version and (version, heir)
        return batch

    def _skip_passed(self, name: str, seen: Snapshot) -> None:
        """Move a mailbox's cursor past the leading lines that were passed on. Only replies and notices take marks."""

        def has_left(flagged: tuple[bytes, bool]) -> bool:
            line, is_marked = flagged
            return is_marked or self._passed.has(make_token(line, is_move=False))

        if lines := [line for line, _ in takewhile(has_left, seen.flagged_lines())]:
            reader.advance(self._client, name, seen.head(lines))

    def _choose(self, name: str, seen: Snapshot, target: str, node: str) -> list[tuple[str, StoredMessage]]:
        batch = []
        is_awaited = self._awaited(name)
        takes_all = self._takes_all(target, name)
        for line in seen.new_lines():
            stored = StoredMessage.parse_or_empty(line)
            token = make_token(line, is_move=target == name)
            if not stored.has_fields or self._passed.has(token):
                continue
            if (notice := stored.notice) and (
                notice.get("kind") == NoticeKind.TURN_FAILED
                or (not node and self._notices.will_redirect(stored.filing_id))
            ):
                continue
            if takes_all and "~" not in target:  # it may have had this message before, and passed it on
                mark = token
            else:  # it may be offered a message by two of its predecessors
                mark = make_token(ascii((stored.filing_id or None, stored.text)).encode(), is_move=False)
            added: dict[str, object] = {AWAITED: is_awaited(stored), PASSED: mark}
            if (waited_s := age_s(stored.ts, time.time()) or 0) > LATE_S:
                added[message.HELD_FOR] = min(stored.held_s + waited_s, message.MAX_HELD_S)
            if takes_all or added[AWAITED] or _is_inherited(stored):
                batch.append((token, stored.with_fields(added)))
            if len(batch) == BATCH:
                break
        return batch

    def _has_token(self, session: str, token: str) -> bool:
        mark, path = f'"{PASSED}":"{token}"'.encode(), self._client.folder.inbox(session)
        try:
            with suppress(FileNotFoundError), open(shared_files.open(path), "rb", buffering=0) as file:
                end = end_of_last_line(file.fileno(), os.fstat(file.fileno()).st_size)
                return any(mark in block for block in whole_lines_between(file.fileno(), 0, end))
        except OSError as error:
            raise FilingFailed(f"cannot read {path}: {error_reason(error)}") from error
        return False


def _is_inherited(stored: StoredMessage) -> bool:
    """Check whether a successor gets a message that nobody awaited. Other mail to an ID is for that ID alone."""
    return bool(stored.re) or stored.notice is not None or stored.is_from_person


def _read_filing(session: str, stored: StoredMessage) -> Filing:
    """Check a line that may come from another node, and address it to a session. *Errors*: BadRequest."""
    more = message_fields.check_fields(stored.copy_fields())
    if not (stored.can_be_refiled and message.is_token(stored.passing_token)):
        raise BadRequest("moved: 'body' is not a mailbox line; nothing was filed")
    message.check_sender(stored.sender)
    more |= {PASSED: stored.passing_token, AWAITED: stored.is_awaited}
    return Filing(stored.sender, session, stored.repo, stored.text, via=stored.via, more=more)
