"""Expectations: messages that end either in an answer or in exactly one notice to their sender.

Each open expectation is checked from time to time, and every conclusion rests on the mailboxes and the receipt. So it
does not matter what happened while no node ran.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.client.questions import has_turn_ended
from sotbus.client.session.status import OBSTACLES, PRESENT_S, SETTLE_S, EndingKind
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.links.public import SHARED
from sotbus.links.status import LinkReports
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick
from sotbus.machine.times import MAX_WHOLE_S
from sotbus.state import standstill
from sotbus.state.messages.receipts import message_state
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.sessions.names import name_in_commands, name_or_id
from sotbus.state.status_fields import read_status
from sotbus.state.tasks import TaskStep
from sotbus.state.values import FEDERATED_S, in_thread
from sotbus.supervision.expect import wording
from sotbus.supervision.expect.answers import Ends, find_ends, has_answer, note_reading
from sotbus.supervision.expect.table import Expectation
from sotbus.supervision.expect.wording import UnansweredReason
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.label import ANONYMOUS as ANON
from sotbus.wire.message import HELD_FOR, stamp
from sotbus.wire.notices import NoticeKind
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.results import ReceiptReport, RecipientState

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.client.session.mail import SessionMailbox
    from sotbus.core.wake.mail import SessionMail
    from sotbus.links.remote import Remote
    from sotbus.links.routing import Router
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.fates import Fates
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.registry_view import RegistrySnapshot
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.values import Dispatch, Indexed, Outgoing
    from sotbus.supervision.expect.recipient import RecipientStates
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.wire.resolve.directory import RegisteredSession
    from sotbus.wire.results import Fact

TICK_S, IDLE_TICK_S = 1.0, 2.0
"""Seconds between two searches for the checks that are due, with and without open expectations."""

SLOWEST_S = 10.0
"""Seconds between the checks of an old expectation. A young one is checked after a quarter of its age."""

WARNED_S = 20.0
"""Seconds between two looks for a report after an early notice. A stall that is over no longer shows one."""

SPACING_S = 0.1
"""Minimum average seconds between any two routine checks. This bounds the cost of many open expectations."""

THREADS = 2


class Prepared(NamedTuple):
    """The fields of an :class:`Expectation` that are taken before its message is sent."""

    at: float
    due: float
    ends: Ends


class _Findings(NamedTuple):
    """The facts that one check has gathered about a question and its recipient.

    :param ends: the ends of the asker's mailboxes when the check began; empty if the question was known to be read.
    :param crossing: the question's record, if it went to another node. ``receipt`` is then its receipt from there.
    :param filed: the question's index entry, if it was filed here.
    :param host: the recipient's host, if that is another one which shares this comm folder.
    :param has_turn_ended: whether the recipient has finished without replying.
    """

    snapshot: RegistrySnapshot
    ends: Ends
    crossing: Crossing | None
    receipt: ReceiptReport | None
    filed: Indexed | None
    host: str
    recipient: RecipientState
    has_turn_ended: bool


class Expectations:
    """The watcher of messages that expect an answer. The handlers tell it what they send through the pipeline.

    :param mailboxes_of: returns a session's mailboxes, even if it has ended, given the registry's entries.
    :param on_notice: called in the trio thread after a notice has been stored.
    """

    def __init__(
        self,
        table: ExpectationTable,
        router: Router,
        remote: Remote,
        receipts: Receipts,
        fates: Fates,
        states: RecipientStates,
        mail: SessionMail,
        mailboxes_of: Callable[[RegisteredSession, Mapping[str, Any]], list[SessionMailbox]],
        successors: Successors,
        on_notice: Callable[[], None],
    ) -> None:
        self._table = table
        self._router = router
        self._remote = remote
        self._instances = router.recipients.instances
        self._person = router.recipients.person
        self._receipts = receipts
        self._fates = fates
        self._node = receipts.node
        self._states = states
        self._mail = mail
        self._mailboxes_of = mailboxes_of
        self._successors = successors
        self._on_notice = on_notice
        self._adding = trio.CapacityLimiter(THREADS)
        self._checking = trio.CapacityLimiter(THREADS)
        self._ran_at = -math.inf
        self._held_mail_at = -math.inf
        self._date_offset_s = standstill.date_offset_s()
        self._note_time()

    async def prepare(self, new: Outgoing, expect_s: int) -> Prepared:
        """Prepare to expect an answer within ``expect_s`` seconds. This stores nothing.

        Call this before the send, because the answer may be filed before the send returns.

        *Errors*: SotbusError; the message must then not be sent.
        """
        _check_request(new, expect_s)
        self._table.check_room()
        asker = str(new.sender.recipient)
        at = time.time()
        snapshot = await self._router.snapshot(new.deadline)
        bound_s = new.deadline - trio.current_time()
        ends = await in_thread(lambda: find_ends(self._mailbox_paths(asker, snapshot)), bound_s, self._adding)
        return Prepared(at=at, due=at + expect_s, ends=ends)

    async def add(self, prepared: Prepared, new: Outgoing, sent: Dispatch) -> None:
        """Store the expectation of a message that has been sent, unless an earlier attempt has stored it.

        *Durability*: synced when this returns.
        *Errors*: Refused, outcome unknown.
        """
        expected = Expectation(
            message_id=sent.message_id,
            asker=str(new.sender.recipient),
            name="" if new.replied_to else new.to,
            kind=sent.kind,
            address=sent.address,
            excerpt=wording.excerpt(new.text),
            at=prepared.at,
            due=prepared.due,
            ends=prepared.ends,
        )
        try:
            await run_in_thread(partial(self._table.add, expected), self._adding)
        except SotbusError as error:
            why = f"the message was sent, but no notice will come if it stays unanswered: {error}"
            raise Refused(why, error.code, hint=error.hint, outcome_unknown=True) from error

    def unquiet_answer(self, new: Outgoing) -> Outgoing:
        """Return a message without its field ``quiet`` if it replies to an open expectation, and otherwise unchanged.

        Such a reply prevents the notice, so if it were quiet, the asker would not be woken at all.
        """
        if "quiet" not in new.fields or self._answered_by(new) is None:
            return new
        fields = {key: value for key, value in new.fields.items() if key != "quiet"}
        return replace(new, fields=fields)

    def note_sent(self, new: Outgoing) -> None:
        """End the expectation that a sent message replies to, if any, and note when held mail last arrived."""
        if new.replied_to is not None:
            self._table.end_answered(new.replied_to.message_id)
        if HELD_FOR in new.fields:
            self._held_mail_at = trio.current_time()

    async def note_recipient_gone(self, new: Outgoing) -> None:
        """Turn an expected reply into a notice, after its send has failed because the asking session is gone.

        Unlike the reply, the notice waits for the session, and is copied to the person.
        """
        expected = self._answered_by(new)
        if expected is None:
            return
        session = expected.asker.partition("/")[0]
        if not _is_session(session):
            return
        text = wording.kept_reply(expected, new.sender.name, new.text)
        fields = {"kind": NoticeKind.KEPT_REPLY, "message": expected.message_id}
        end = partial(self._table.end_unanswered, expected.message_id, session, text, fields)
        await run_in_thread(end, self._adding)
        self._on_notice()

    def _answered_by(self, new: Outgoing) -> Expectation | None:
        """Return the open expectation that a message replies to, or None."""
        if new.replied_to is None:
            return None
        return self._table.open.get(new.replied_to.message_id)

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
                due = self._due_by_node()
                for node in due.keys() - busy:
                    busy.add(node)
                    nursery.start_soon(check_all, node, due[node])
                if self._table.has_unsaved:
                    with suppress(SotbusError):  # they stay queued for the store's next commit
                        await run_in_thread(self._table.save, self._checking)

    def _due_by_node(self) -> dict[str, list[Expectation]]:
        """Return the expectations whose check is due, grouped by their recipient's node."""
        now = time.time()
        due: dict[str, list[Expectation]] = {}
        for expected in self._table.pending():
            if expected.check_at <= now:
                node = expected.address.rpartition("@")[2].lower()
                due.setdefault(node, []).append(expected)
        return due

    def _note_time(self) -> None:
        """Have all expectations checked again if the node has just started or slept, or the clock was set."""
        ran_at = standstill.elapsed_s()
        offset_s = standstill.date_offset_s()
        has_slept = ran_at - self._ran_at > IDLE_TICK_S + standstill.JUMP_S
        was_clock_set = abs(offset_s - self._date_offset_s) > standstill.JUMP_S
        if has_slept or was_clock_set:
            for expected in self._table.pending():
                expected.check_at = 0.0
                if has_slept:
                    expected.contact.resume(trio.current_time())
        self._ran_at = ran_at
        self._date_offset_s = offset_s

    async def check(self, expected: Expectation) -> None:
        """End an expectation if it is answered or its notice is due, and otherwise schedule its next check."""
        was_clock_set = expected.follow_date()
        now = time.time()
        wait_s = self._check_interval_s(expected, now)
        if now >= expected.due:
            expected.check_at = now + min(wait_s, SETTLE_S)
        elif expected.message_id in self._table.warned:
            expected.check_at = min(now + max(wait_s, WARNED_S), expected.due)
        else:
            expected.check_at = min(now + wait_s, expected.due)
        with TaskStep(f"question {expected.message_id}", SotbusError, every_s=wait_s):  # the next check tries again
            if expected.message_id in self._table.open or expected.message_id in self._table.warned:
                await self._check(expected, now)
            if was_clock_set:
                await run_in_thread(partial(self._table.save_times, expected), self._checking)

    def _check_interval_s(self, expected: Expectation, now: float) -> float:
        """Return the seconds between routine checks. They grow with an expectation's age, and with their number."""
        for_age_s = min((now - expected.at) / 4, SLOWEST_S)
        pending_count = len(self._table.open) + len(self._table.warned)
        return max(for_age_s, pending_count * SPACING_S)

    async def _check(self, expected: Expectation, now: float) -> None:
        """Gather the facts, decide whether a notice is due, and end the expectation if so or if it is answered.

        The asker of a warned expectation has had an early notice. Only the report to the person is left, which is due
        at the deadline.
        """
        findings = await self._gather(expected)
        recipient = findings.recipient
        is_warned = expected.message_id in self._table.warned
        names = {recipient.id, recipient.handle}
        if is_warned:
            names.add(recipient.successor)
        expected.aliases |= names - {""}

        if not is_warned:
            reason = notice_reason(expected, recipient, now)
            if findings.has_turn_ended and reason in ("", UnansweredReason.TIMEOUT):
                reason = UnansweredReason.TURN_ENDED
            if findings.receipt is not None and findings.receipt.state == ReceiptState.WILL_NOT_RUN:
                reason = UnansweredReason.NOT_RUN  # a service sends no error reply once a receipt has said so
        elif recipient.reported or not self._person.address:  # the person already knows, or cannot be told
            self._table.end_answered(expected.message_id)  # without a notice, as after an answer
            return
        else:
            reason = notice_reason(expected, RecipientState(), now)  # obstacles no longer count
        is_elsewhere = findings.crossing is not None or bool(findings.host)
        if is_elsewhere and self._may_be_on_its_way(expected, findings):
            reason = ""
        needs_person = False
        if reason and findings.crossing is not None:
            needs_person = bool(LinkReports(self._router.links).remedy(findings.crossing.peer))

        has_notice = await run_in_thread(
            lambda: self._conclude(expected, findings, reason, now, is_warned=is_warned, needs_person=needs_person),
            self._checking,
        )
        if has_notice:
            self._on_notice()

    async def _gather(self, expected: Expectation) -> _Findings:
        """Find a question and its recipient's state, here or on another node. This updates ``expected.contact``."""
        snapshot = await self._router.snapshot(trio.current_time() + FEDERATED_S)
        findings = await run_in_thread(partial(self._look_here, expected, snapshot), self._checking)
        if findings.filed is not None:
            host = self._states.other_host(findings.filed, snapshot, expected.contact.host)
            expected.contact.host = host
            recipient = await self._states.look_up(findings.filed, FEDERATED_S, host=host)
            return findings._replace(host=host, recipient=recipient)
        if findings.crossing is not None:
            deadline = trio.current_time() + FEDERATED_S
            receipt = await self._remote.receipt(findings.crossing, deadline, with_recipient=True)
            recipient = receipt.recipient or RecipientState()
            return findings._replace(receipt=receipt, recipient=recipient, has_turn_ended=has_turn_ended(receipt))
        return findings

    def _look_here(self, expected: Expectation, snapshot: RegistrySnapshot) -> _Findings:
        """Find the ends of the asker's mailboxes, and the question's crossing or else its index entry. This blocks."""
        ends: Ends = {}
        if not expected.read_at:
            ends = find_ends(self._mailbox_paths(expected.asker, snapshot))
        crossing = None
        if not self._is_here(expected.address, snapshot):
            crossing = self._receipts.crossings.own(expected.message_id)
        filed = None
        if crossing is None:
            filed = self._receipts.recent.get(expected.message_id) or self._receipts.index.find(expected.message_id)
        return _Findings(
            snapshot=snapshot,
            ends=ends,
            crossing=crossing,
            receipt=None,
            filed=filed,
            host="",
            recipient=RecipientState(),
            has_turn_ended=filed is not None and self._fates.has_turn_ended(filed.message_id),
        )

    def _is_here(self, address: str, snapshot: RegistrySnapshot) -> bool:
        """Check whether ``NAME@NODE`` is on this node, or ``@HANDLE`` is in its comm folder."""
        name, _, node_or_handle = address.rpartition("@")
        if name:
            return node_or_handle == self._node
        return node_or_handle in snapshot.agents

    def _conclude(
        self,
        expected: Expectation,
        findings: _Findings,
        reason: str,
        now: float,
        *,
        is_warned: bool,
        needs_person: bool,
    ) -> bool:
        """End an expectation if it is answered, or else with a notice if there is a ``reason``. This blocks.

        Return whether it ended with a notice.

        :param is_warned: the asker has had an early notice, so this one goes to the person.
        :param needs_person: the link to the recipient's node stays down until the person acts.
        """
        paths = self._mailbox_paths(expected.asker, findings.snapshot)
        receipt = findings.receipt
        if reason and findings.filed is not None:
            receipt = self._build_receipt(findings.filed, findings.recipient)
        # a return has its own notice
        has_ended = receipt is not None and receipt.state in (ReceiptState.REPLIED, ReceiptState.RETURNED)
        facts = self._reading_facts(expected, receipt, findings.filed)
        is_unread = note_reading(expected, facts, now, is_offered=findings.recipient.offered)
        if has_ended or self._find_answer(expected, paths, findings, is_unread=is_unread):
            self._table.end_answered(expected.message_id)
            return False
        if not reason:
            return False
        if is_warned:
            self._tell_person(expected, receipt)
        else:
            self._tell_asker(expected, receipt, reason, needs_person=needs_person)
        return True

    def _reading_facts(self, expected: Expectation, receipt: ReceiptReport | None, filed: Indexed | None) -> list[Fact]:
        """Return the facts that show whether a question has been read, unless it is known to have been. This blocks."""
        if expected.read_at:
            return []
        if receipt is not None:
            return receipt.facts
        if filed is not None:
            return self._states.facts(filed)
        return []

    def _find_answer(self, expected: Expectation, paths: list[str], findings: _Findings, *, is_unread: bool) -> bool:
        """Search the asker's mailboxes for an answer, and record in ``expected`` how far they have none. This blocks.

        :param is_unread: whether the recipient has yet to see the question, so that only a reply to it counts.
        """
        is_warned = expected.message_id in self._table.warned
        if is_warned:  # more counts as an answer, since the asker may have asked again, or asked a successor
            if expected.read_at:
                expected.read_at = stamp(expected.at - 1)  # so that every reply since the question is late enough
            if findings.recipient.state in (Activity.CLEARED, Activity.ENDED):
                is_unread = False

        def is_question(message_id: str) -> bool:
            return not is_warned and self._table.has(message_id)

        ends_before = dict(expected.ends)
        is_answered = has_answer(expected, paths, self._node, is_question, is_unread=is_unread)
        if is_unread:
            # Keep the ends from before the question was found unread, since later lines may follow its reading.
            # Reading is noticed only at the next check, so a message from just before it may count as the answer.
            expected.ends = ends_before | findings.ends
        if expected.ends != ends_before and not is_answered:
            self._table.save_ends(expected)
        return is_answered

    def _may_be_on_its_way(self, expected: Expectation, findings: _Findings) -> bool:
        """Note whether another node was reached, and check whether it may yet deliver an answer that it had to hold.

        A question that was filed in a shared comm folder has no crossing and no receipt, but its reply crosses a link.
        """
        now = trio.current_time()
        crossing = findings.crossing
        is_direct = crossing is not None and crossing.peer == crossing.node
        if findings.receipt is not None:
            is_reached = all(
                fact.state not in (ReceiptState.UNKNOWN, ReceiptState.HELD) for fact in findings.receipt.facts
            )
        else:
            is_reached = bool(findings.recipient.state)
        expected.contact.note(now, is_reached=is_reached)
        self._note_time()  # the machine may have slept while that node was asked
        return expected.contact.must_wait(now, self._held_mail_at, is_direct=is_direct)

    def _tell_asker(
        self, expected: Expectation, receipt: ReceiptReport | None, reason: str, *, needs_person: bool
    ) -> None:
        """End an expectation with a notice to its asker. After an early one, the person may be told at the deadline."""
        now = time.time()
        to = expected.asker
        if not _is_session(to):
            to = f"{to}@{self._node}"
        sessions = self._instances.with_id(expected.asker.partition("/")[0])
        is_agent = any(session.harness for session in sessions)
        # the person is not told of an early timeout
        has_obstacle = reason not in (UnansweredReason.TURN_ENDED, UnansweredReason.NOT_RUN)
        is_early = is_agent and has_obstacle and now < expected.due and bool(self._person.address)
        text, fields = wording.describe(expected, receipt, reason, now, self._node, needs_person=needs_person)
        self._table.end_unanswered(expected.message_id, to, text, fields, is_early=is_early)

    def _tell_person(self, expected: Expectation, receipt: ReceiptReport | None) -> None:
        """Report a question that has had neither an answer nor a report by its deadline."""
        recipient = RecipientState()
        if receipt is not None and receipt.recipient:
            recipient = receipt.recipient
        sessions = self._instances.with_id(expected.asker.partition("/")[0])
        name = name_or_id(sessions[-1], self._instances) if sessions else expected.asker
        target = name_in_commands(sessions[-1]) if sessions else expected.asker
        text, fields = wording.report(expected, recipient, name, target)
        self._table.end_unanswered(expected.message_id, self._person.address, text, fields)

    def _build_receipt(self, filed: Indexed, recipient: RecipientState) -> ReceiptReport | None:
        indexed = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        if indexed is None:
            return None
        # for the replies, and a subagent's moved mail
        self._receipts.index.refresh(RecipientKind.INSTANCE, RecipientKind.SERVICE, RecipientKind.SUBAGENT)
        facts = self._receipts.of(indexed)
        return ReceiptReport(
            id=filed.message_id, state=message_state(facts), address="", facts=facts, recipient=recipient
        )

    def _mailbox_paths(self, asker: str, snapshot: RegistrySnapshot) -> list[str]:
        """Return the paths of the mailboxes in which an answer may arrive, each once."""
        parent, _, child = asker.partition("/")
        if not _is_session(parent):
            return [self._path(RecipientKind.SERVICE, asker.lower())]
        paths = [self._path(RecipientKind.INSTANCE, parent)]
        if child:
            paths.append(self._path(RecipientKind.SUBAGENT, asker))
        paths += self._conversation_paths(self._successors.current(parent), snapshot.agents)
        return list(dict.fromkeys(paths))

    def _conversation_paths(self, instance: str, agents: Mapping[str, Any]) -> list[str]:
        """Return the paths of a conversation's mailboxes. It may have been answered, and then have ended or moved."""
        running = self._instances.find_live(instance)
        if running is not None:
            return [box.path for box in self._mailboxes_of(running, agents)]

        # The registry has its handle on another host before that host's node announces the move.
        paths = [
            self._path(RecipientKind.HANDLE, name) for name, entry in Entry.items(agents) if entry.instance == instance
        ]
        if self._successors.moved_to(instance):
            return paths
        for session in self._instances.with_id(instance):
            paths += [box.path for box in self._mailboxes_of(session, agents)]
        return paths

    def _path(self, kind: RecipientKind, key: str) -> str:
        return self._mail.clients[kind].folder.inbox(key)


def notice_reason(expected: Expectation, recipient: RecipientState, now_s: float) -> str:
    """Record what keeps the recipient from answering. Return the reason for a notice now, or ``""`` if none is due.

    If an obstacle has not lasted long enough yet, the next check is brought forward to the time when it will have.
    """
    obstacle = recipient.obstacle
    if obstacle not in (*OBSTACLES, Activity.CLEARED):  # a later release may report others
        obstacle = ""
    if obstacle != expected.obstacle or recipient.obstacle_s:
        expected.obstacle = obstacle
        expected.obstacle_at = now_s - recipient.obstacle_s
    if obstacle:
        notice_at = _early_notice_at(expected, recipient)
        if now_s >= notice_at:
            return obstacle
        expected.check_at = min(expected.check_at, notice_at)
    if now_s >= expected.due:
        return UnansweredReason.TIMEOUT
    return ""


def _early_notice_at(expected: Expectation, recipient: RecipientState) -> float:
    """Return the time at which the recorded obstacle will have lasted long enough for a notice."""
    if expected.obstacle in SHARED:
        return expected.obstacle_at + OBSTACLES.get(expected.obstacle, OBSTACLES[EndingKind.ENDED]).early_s
    early_s = read_status(recipient.state, recipient.status).early_s
    woken_by = expected.at + PRESENT_S  # the wake for this message may yet end the obstacle
    return max(expected.obstacle_at + early_s, woken_by)


def _check_request(new: Outgoing, expect_s: int) -> None:
    """Check that a message can expect an answer. *Errors*: BadRequest."""
    if not 0 < expect_s <= MAX_WHOLE_S:
        raise BadRequest(f"send: 'expect_s' must be between 0 and {MAX_WHOLE_S}; nothing was sent")
    if new.sender.kind == SenderKind.ANONYMOUS:
        raise BadRequest(
            "an anonymous sender has no mailbox, so it cannot expect a reply; nothing was sent",
            hint="send as a session ('sotbus join') or as a service, or do not expect a reply",
        )
    if new.replied_to is not None and new.replied_to.sender == ANON:
        raise BadRequest("an anonymous sender cannot reply, so no reply can be expected from it; nothing was sent")


def _is_session(asker: str) -> bool:
    """Check whether a sender is a session, and not a service or a subagent."""
    return parse_instance(asker) is not None
