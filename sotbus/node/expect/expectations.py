"""Expectations: messages that end either in an answer or in exactly one notice to their sender.

Each open expectation is checked from time to time, and every conclusion rests on the mailboxes and the receipt. So it
does not matter what happened while no node ran.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.status import CLEARED, ENDED, OBSTACLES, PRESENT_S, SETTLE_S
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.label import ANONYMOUS as ANON
from sotbus.node import standstill
from sotbus.node.expect import wording
from sotbus.node.expect.answers import Ends, find_ends, has_answer, note_reading
from sotbus.node.expect.table import Expectation
from sotbus.node.messages.receipts import REPLIED, UNKNOWN, message_state
from sotbus.node.pauses import name_of
from sotbus.node.peers.public import SHARED
from sotbus.node.peers.status import link_remedy
from sotbus.node.sessions.directory import parse_instance
from sotbus.node.status_fields import read_status
from sotbus.node.tasks import Step
from sotbus.node.values import ANONYMOUS, FEDERATED_S, in_thread
from sotbus.resolve.errors import Gone
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE, SUBAGENT
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import tick
from sotbus.times import MAX_WHOLE_S
from sotbus.wire.message import HELD_FOR, stamp
from sotbus.wire.results import HELD, RETURNED, Receipt, RecipientState

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.node.expect.recipient import RecipientStates
    from sotbus.node.expect.table import ExpectationTable
    from sotbus.node.messages.crossings import Crossing
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.send.pipeline import Pipeline
    from sotbus.node.sessions.registry_view import RegistrySnapshot
    from sotbus.node.sessions.successors import Successors
    from sotbus.node.values import Dispatch, Indexed, Outgoing
    from sotbus.node.wake.mail import SessionMail

TICK_S, IDLE_TICK_S = 1.0, 2.0
"""Seconds between two searches for the checks that are due, with and without open expectations."""

SLOWEST_S = 10.0
"""Seconds between the checks of an old expectation. A young one is checked after a quarter of its age."""

WARNED_S = 20.0
"""Seconds between two looks for a report after an early notice. A stall that is over no longer shows one."""

SPACING_S = 0.1
"""Minimum average seconds between any two routine checks. This bounds the cost of many open expectations."""

THREADS = 2


class Expectations:
    """The sender of messages that expect an answer, and the watcher of their outcome.

    :param on_notice: called in the trio thread after a notice has been stored.
    """

    def __init__(
        self,
        table: ExpectationTable,
        pipeline: Pipeline,
        receipts: Receipts,
        states: RecipientStates,
        mail: SessionMail,
        successors: Successors,
        on_notice: Callable[[], None],
    ) -> None:
        self._table = table
        self._pipeline = pipeline
        self._instances = pipeline.router.recipients.instances
        self._person = pipeline.router.recipients.person
        self._receipts = receipts
        self._node = receipts.node
        self._states = states
        self._mail = mail
        self._successors = successors
        self._on_notice = on_notice
        self._adding = trio.CapacityLimiter(THREADS)
        self._checking = trio.CapacityLimiter(THREADS)
        self._ran_at = self._held_mail_at = -math.inf
        self._date_offset_s = standstill.date_offset_s()
        self._note_time()

    async def send(self, new: Outgoing, expect_s: int = 0) -> Dispatch:
        """Send a message through the pipeline. With ``expect_s``, expect an answer within that many seconds.

        A reply to a message with an open expectation is never quiet, because the asker would then not be woken at all.

        *Durability*: the expectation is synced when this returns.
        *Errors*: those of :meth:`Pipeline.send`. After an unknown outcome there may be no expectation; a retry with the
        same key adds it.
        """
        if expect_s:
            _check_request(new, expect_s)
        re = new.replied_to.message_id if new.replied_to is not None else ""
        if re in self._table.open:
            new.fields = {key: value for key, value in new.fields.items() if key != "quiet"}
        try:
            sent = await (self._send_expecting(new, expect_s) if expect_s else self._pipeline.send(new))
        except Gone:
            if (expected := self._table.open.get(re)) is not None:  # a notice waits, and is copied to the person
                text = wording.kept_reply(expected, new.sender.name, new.text)
                notice = expected.asker.partition("/")[0], text, {"kind": "kept_reply", "message": re}
                if _is_session(notice[0]):
                    await run_in_thread(partial(self._table.end_unanswered, re, *notice), self._adding)
                    self._on_notice()
            raise
        self._table.end_answered(re)
        if HELD_FOR in new.fields:
            self._held_mail_at = trio.current_time()
        return sent

    async def _send_expecting(self, new: Outgoing, expect_s: int) -> Dispatch:
        self._table.check_room()
        asker, at = str(new.sender.recipient), time.time()
        snapshot = await self._pipeline.router.snapshot(new.deadline)
        bound_s = new.deadline - trio.current_time()
        ends = await in_thread(lambda: find_ends(self._mailbox_paths(asker, snapshot)), bound_s, self._adding)
        sent = await self._pipeline.send(new)
        name, excerpt = "" if new.replied_to else new.to, wording.excerpt(new.text)
        expected = Expectation(sent.message_id, asker, name, sent.kind, sent.address, excerpt, at, at + expect_s, ends)
        try:
            await run_in_thread(partial(self._table.add, expected), self._adding)
        except SotbusError as error:
            why = f"the message was sent, but no notice will come if it stays unanswered: {error}"
            raise Refused(why, error.code, hint=error.hint, outcome_unknown=True) from error
        return sent

    async def run(self) -> None:
        """Check the open expectations until cancelled. Each node has its own task, so a slow one delays no other."""
        busy: set[str] = set()

        async def check_all(node: str, several: list[Expectation]) -> None:
            for expected in sorted(several, key=lambda expected: expected.due):
                await self.check(expected)
            busy.remove(node)

        async with trio.open_nursery() as nursery:
            while True:
                await tick(TICK_S if self._table.open else IDLE_TICK_S)
                self._note_time()
                now, due = time.time(), dict[str, list[Expectation]]()
                for expected in self._table.pending():
                    if expected.check_at <= now:
                        due.setdefault(expected.address.rpartition("@")[2].lower(), []).append(expected)
                for node in due.keys() - busy:
                    busy.add(node)
                    nursery.start_soon(check_all, node, due[node])
                if self._table.has_unsaved:
                    with suppress(SotbusError):  # they stay queued for the store's next commit
                        await run_in_thread(self._table.save, self._checking)

    def _note_time(self) -> None:
        """Have all expectations checked again if the node has just started or slept, or the clock was set."""
        ran_at, offset_s = standstill.elapsed_s(), standstill.date_offset_s()
        has_slept = ran_at - self._ran_at > IDLE_TICK_S + standstill.JUMP_S
        if has_slept or abs(offset_s - self._date_offset_s) > standstill.JUMP_S:
            for expected in self._table.pending():
                expected.check_at = 0.0
                if has_slept:
                    expected.contact.resume(trio.current_time())
        self._ran_at, self._date_offset_s = ran_at, offset_s

    async def check(self, expected: Expectation) -> None:
        """End an expectation if it is answered or its notice is due, and otherwise schedule its next check."""
        has_moved, now = expected.follow_date(), time.time()
        wait_s = max(
            min((now - expected.at) / 4, SLOWEST_S), (len(self._table.open) + len(self._table.warned)) * SPACING_S
        )
        expected.check_at = min(now + wait_s, expected.due if now < expected.due else now + SETTLE_S)
        with Step(f"question {expected.message_id}", SotbusError, every_s=wait_s):  # the next check tries again
            if expected.message_id in self._table.warned and now < expected.due:
                expected.check_at = min(now + max(wait_s, WARNED_S), expected.due)
            if expected.message_id in self._table.open or expected.message_id in self._table.warned:
                await self._check(expected, now)
            if has_moved:
                await run_in_thread(partial(self._table.save_times, expected), self._checking)

    async def _check(self, expected: Expectation, now: float) -> None:
        snapshot = await self._pipeline.router.snapshot(trio.current_time() + FEDERATED_S)

        def begin() -> tuple[Ends, Crossing | None, Indexed | None]:
            ends = {} if expected.read_at else find_ends(self._mailbox_paths(expected.asker, snapshot))
            return ends, *self._look_here(expected, snapshot)

        ends, crossing, filed = await run_in_thread(begin, self._checking)
        found, receipt, host = RecipientState(), None, ""
        if filed is not None:
            host = expected.contact.host = self._states.other_host(filed, snapshot, expected.contact.host)
            found = await self._states.look_up(filed, FEDERATED_S, host=host)
        if crossing is not None:
            remote = self._pipeline.deliveries.remote
            receipt = await remote.receipt(crossing, trio.current_time() + FEDERATED_S, with_recipient=True)
            found = receipt.recipient or found
        is_warned = expected.message_id in self._table.warned
        expected.aliases |= {found.id, found.handle, found.successor if is_warned else ""} - {""}
        if is_warned and (found.reported or not self._person.address):
            self._table.end_answered(expected.message_id)
            return
        reason = notice_reason(expected, RecipientState() if is_warned else found, now)
        if (crossing is not None or host) and self._may_be_on_its_way(expected, crossing, receipt, found):
            reason = ""

        needs_person = bool(reason and crossing and link_remedy(self._pipeline.router.links, crossing.peer))

        def conclude() -> bool:
            paths = self._mailbox_paths(expected.asker, snapshot)
            last = receipt or (self._build_receipt(filed, found) if reason and filed is not None else None)
            has_ended = last is not None and last.state in (REPLIED, RETURNED)  # a return has its own notice
            facts = [] if expected.read_at else last.facts if last else self._states.facts(filed) if filed else []
            is_unread = note_reading(expected, facts, now, is_offered=found.offered)
            if has_ended or self._find_answer(expected, paths, ends if is_unread else None, found):
                self._table.end_answered(expected.message_id)
                return False
            if reason and is_warned:
                self._tell_person(expected, last)
            elif reason:
                self._tell_asker(expected, last, reason, needs_person=needs_person)
            return bool(reason)

        if await run_in_thread(conclude, self._checking):
            self._on_notice()

    def _find_answer(
        self, expected: Expectation, paths: list[str], unread_to: Ends | None, found: RecipientState
    ) -> bool:
        """Search the asker's mailboxes for an answer. This blocks.

        :param unread_to: for a question that is unread, the ends that they had before that was found out.
        """
        if is_warned := expected.message_id in self._table.warned:  # the asker may have asked again, or a successor
            expected.read_at = expected.read_at and stamp(expected.at - 1)
            unread_to = None if found.state in (CLEARED, ENDED) else unread_to
        before, is_question = dict(expected.ends), (lambda _: False) if is_warned else self._table.has
        is_answered = has_answer(expected, paths, self._node, is_question, is_unread=unread_to is not None)
        if unread_to is not None:
            # Reading is noticed only at the next check, so a message from just before it may count as the answer.
            expected.ends = before | unread_to  # later lines may follow the reading
        if expected.ends != before and not is_answered:
            self._table.save_ends(expected)
        return is_answered

    def _may_be_on_its_way(
        self, expected: Expectation, crossing: Crossing | None, receipt: Receipt | None, found: RecipientState
    ) -> bool:
        """Check whether another node may still be about to deliver an answer that it had to hold.

        A question that was filed in a shared comm folder has no crossing and no receipt, but its reply crosses a link.
        """
        now, is_direct = trio.current_time(), crossing is not None and crossing.peer == crossing.node
        is_reached = all(fact.state not in (UNKNOWN, HELD) for fact in receipt.facts) if receipt else bool(found.state)
        expected.contact.note(now, is_reached=is_reached)
        self._note_time()  # the machine may have slept while that node was asked
        return expected.contact.must_wait(now, self._held_mail_at, is_direct=is_direct)

    def _tell_asker(self, expected: Expectation, receipt: Receipt | None, reason: str, *, needs_person: bool) -> None:
        now = time.time()
        to = expected.asker if _is_session(expected.asker) else f"{expected.asker}@{self._node}"
        is_agent = any(session.harness for session in self._instances.with_id(expected.asker.partition("/")[0]))
        is_early = is_agent and now < expected.due and bool(self._person.address)
        notice = wording.describe(expected, receipt, reason, now, self._node, needs_person=needs_person)
        self._table.end_unanswered(expected.message_id, to, *notice, is_early=is_early)

    def _tell_person(self, expected: Expectation, receipt: Receipt | None) -> None:
        """Report a question that has had neither an answer nor a report by its deadline."""
        found = (receipt.recipient if receipt is not None else None) or RecipientState()
        sessions = self._instances.with_id(expected.asker.partition("/")[0])
        notice = wording.report(expected, found, name_of(sessions[-1]) if sessions else expected.asker)
        self._table.end_unanswered(expected.message_id, self._person.address, *notice)

    def _look_here(self, expected: Expectation, snapshot: RegistrySnapshot) -> tuple[Crossing | None, Indexed | None]:
        """Return the record of a message that went to another node, or else its index entry."""
        receipts, message_id = self._receipts, expected.message_id
        name, _, node = expected.address.rpartition("@")
        is_here = node == self._node if name else node in snapshot.agents
        if not is_here and (crossing := receipts.crossings.own(message_id)) is not None:
            return crossing, None
        return None, receipts.recent.get(message_id) or receipts.index.find(message_id)

    def _build_receipt(self, filed: Indexed, found: RecipientState) -> Receipt | None:
        indexed = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        if indexed is None:
            return None
        self._receipts.index.update(INSTANCE, SERVICE, SUBAGENT)  # for the replies, and a subagent's moved mail
        facts = self._receipts.of(indexed)
        return Receipt(id=filed.message_id, state=message_state(facts), address="", facts=facts, recipient=found)

    def _mailbox_paths(self, asker: str, snapshot: RegistrySnapshot) -> list[str]:
        """Return the mailboxes in which an answer may arrive: the asker's, and those of its parent and successor."""
        parent, _, child = asker.partition("/")
        if not _is_session(parent):
            keys = [(SERVICE, asker.lower())]
        else:
            keys = [(INSTANCE, parent), *([(SUBAGENT, asker)] if child else [])]
            if (session := self._instances.find_live(current := self._successors.current(parent))) is not None:
                keys += self._mail.keys(session, snapshot.agents)
            elif self._successors.moved_to(current):
                keys += [(HANDLE, name) for name, entry in Entry.items(snapshot.agents) if entry.instance == current]
        return [self._mail.clients[kind].folder.inbox(key) for kind, key in dict.fromkeys(keys)]


def notice_reason(expected: Expectation, found: RecipientState, now_s: float) -> str:
    """Record what keeps the recipient from answering. Return the reason for a notice now, or ``""`` if none is due.

    If an obstacle has not lasted long enough yet, the next check is brought forward to the time when it will have.
    """
    obstacle = found.obstacle if found.obstacle in (*OBSTACLES, CLEARED) else ""
    if obstacle != expected.obstacle or found.obstacle_s:
        expected.obstacle, expected.obstacle_at = obstacle, now_s - found.obstacle_s
    if obstacle:
        if obstacle in SHARED:
            due = expected.obstacle_at + OBSTACLES.get(obstacle, OBSTACLES[ENDED]).early_s
        else:  # the wake for this message may yet end it
            due = max(expected.obstacle_at + read_status(found.state, found.status).early_s, expected.at + PRESENT_S)
        if now_s >= due:
            return obstacle
        expected.check_at = min(expected.check_at, due)
    return wording.TIMEOUT if now_s >= expected.due else ""


def _check_request(new: Outgoing, expect_s: int) -> None:
    """Check that a message can expect an answer. *Errors*: BadRequest."""
    if not 0 < expect_s <= MAX_WHOLE_S:
        raise BadRequest(f"send: 'expect_s' must be between 0 and {MAX_WHOLE_S}; nothing was sent")
    if new.sender.kind == ANONYMOUS:
        raise BadRequest(
            "an anonymous sender has no mailbox, so it cannot expect a reply; nothing was sent",
            hint="send as a session ('sotbus join') or as a service, or do not expect a reply",
        )
    if new.replied_to is not None and new.replied_to.sender == ANON:
        raise BadRequest("an anonymous sender cannot reply, so no reply can be expected from it; nothing was sent")


def _is_session(asker: str) -> bool:
    """Check whether a sender is a session, and not a service or a subagent."""
    return parse_instance(asker) is not None
