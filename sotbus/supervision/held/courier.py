"""The delivery of held mail: one message at a time for each node, in order (docs/adr/0019-held-mail.md).

An attempt is stored before it is made. A message whose attempt had no certain result is sent again only after its node
was asked for it, and only while that node certainly remembers its ID.

New mail that can be held waits behind a backlog, which therefore grows while senders write faster than it is sent.
Notices, and mail that cannot be held, may overtake it. A full mailbox or a service that is down delays only the mail
for that address.

The withdrawals of questions wait in the same queues, and go first (docs/adr/0028-questions.md).
"""

from __future__ import annotations

import math
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, cast

import trio

from sotbus.bus.service_reply import format_invalid, is_invalid
from sotbus.core.send.held import HoldFull
from sotbus.errors import FilingFailed, Refused, SotbusError
from sotbus.links.outages import RateLimited, is_unanswered
from sotbus.machine.threads import run_in_thread
from sotbus.protocols import NotSentError
from sotbus.state.filing.unread_limit import MailboxFull
from sotbus.state.messages.fates import is_withdrawn
from sotbus.state.messages.held_table import NO_ATTEMPT, Attempt
from sotbus.state.messages.lines import new_ulid
from sotbus.state.tasks import CRASH_RETRY_S, TaskStep
from sotbus.state.values import FEDERATED_S, Dispatch, Outgoing, Sender
from sotbus.wire import message
from sotbus.wire.address import Name, parse
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.label import ANONYMOUS as ANON
from sotbus.wire.receipts import ReceiptState, ReturnReason, UnknownReason
from sotbus.wire.resolve.errors import Unavailable
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.core.send.held import HeldMail, HeldQueue, HeldWithdrawal
    from sotbus.core.send.pipeline import Pipeline
    from sotbus.state.messages.askers import Askers
    from sotbus.state.messages.held_table import HeldLetter
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.store.store import Store
    from sotbus.supervision.held.returns import Returns

RETRY_MIN_S, RETRY_MAX_S = 1.0, 60.0
"""Shortest and longest time from one round of attempts to the next, in seconds. It doubles while nothing is delivered.

A link that comes up, or new mail, starts the next round after the shortest time.
"""

PAGE = 32
"""Number of messages that are read from the store at once."""

MAX_BLOCKED = 500
"""Number of blocked addresses at which a round ends. SQLite before 3.32 accepts at most 999 parameters."""

MAX_NOT_SENT = 3
"""How often a working link may decline to carry a message before that counts as a refusal, as for its size."""

NO_RECIPIENT = frozenset({"not_found", "not_here", "no_live_session", "gone", "ambiguous", "unknown_node"})
"""The error codes for which a message is returned as having an unknown recipient."""

BLOCKING = frozenset({MailboxFull.code, Unavailable.code, FilingFailed.code, "timeout", SotbusError.code})
"""The error codes with which a node says that one recipient cannot take mail for now."""

NEVER_FILED = NO_RECIPIENT | {MailboxFull.code, Unavailable.code}
"""The error codes that a node gives only after it has found no earlier copy of the message."""

WITHDRAWALS_AT_ONCE = 8

THREADS = 8


@dataclass
class _QueueDelivery:
    """The state of one queue's delivery.

    :param skipped: the addresses that were found blocked in this round.
    :param tried: the IDs of the questions whose withdrawals were sent in this round.
    :param declined: the number of the last message that a working link did not carry, and how often.
    """

    wait_s: float = RETRY_MIN_S
    skipped: set[str] = field(default_factory=set)
    tried: set[str] = field(default_factory=set)
    declined: tuple[int, int] = (0, 0)


class Courier:
    """The task that sends held mail, and returns what cannot be delivered."""

    def __init__(
        self, held: HeldMail, pipeline: Pipeline, receipts: Receipts, store: Store, returns: Returns, askers: Askers
    ) -> None:
        self._askers = askers
        self._held = held
        self._pipeline = pipeline
        self._links = pipeline.router.links
        self._remote = pipeline.deliveries.remote
        self._table = receipts.held
        self._crossings = receipts.crossings
        self._store = store
        self._returns = returns
        self._threads = trio.CapacityLimiter(THREADS)

    def try_now(self) -> None:
        """Start the next round for every queue, because a link has come up or the peers have changed."""
        for queue in self._held.queues:
            queue.changed.set()

    async def run(self) -> None:
        """Serve the queues until cancelled. Each has its own task, so an unreachable node delays no other."""
        served: set[HeldQueue] = set()

        async def serve(queue: HeldQueue) -> None:
            while queue.has_work():
                with TaskStep(f"mail for {queue.node}") as step:
                    await self._empty(queue)
                if step.has_crashed:
                    await trio.sleep(CRASH_RETRY_S)
            self._held.queues.remove(queue)
            served.remove(queue)

        async with trio.open_nursery() as nursery:
            while True:
                self._held.added = trio.Event()
                for queue in set(self._held.queues) - served:
                    served.add(queue)
                    nursery.start_soon(serve, queue)
                await self._held.added.wait()

    async def _empty(self, queue: HeldQueue) -> None:
        """Make rounds of attempts until a queue is empty."""
        progress = _QueueDelivery()
        while queue.has_work():
            queue.changed, began, until = trio.Event(), trio.current_time(), 0.0
            try:
                with TaskStep(f"overdue mail for {queue.node}"):
                    await self._return_overdue(queue)
                await self._send_all(queue, progress)
            except SotbusError as error:
                queue.why = _without_outcome(error)
                if error.code == RateLimited.code:  # nothing can be sent sooner, whatever changes
                    await trio.sleep(min(max(error.retry_after_s, RETRY_MIN_S), RETRY_MAX_S))
                    continue
                may_go_on = False
            else:
                may_go_on = not (progress.skipped or queue.withdrawals)
            try:  # this also commits the last result
                since, until = await run_in_thread(partial(self._table.span, queue.peer, queue.node), self._threads)
                queue.since = since or queue.since
            except SotbusError as error:
                queue.why = str(error)
            if not queue.has_work():
                return
            if not may_go_on:
                await trio.sleep_until(began + RETRY_MIN_S)
            expires_s = max(until - time.time(), RETRY_MIN_S) if until else math.inf
            with trio.move_on_at(min(began + progress.wait_s, trio.current_time() + expires_s)):
                await queue.changed.wait()
            progress.wait_s = min(progress.wait_s * 2, RETRY_MAX_S)

    async def _return_overdue(self, queue: HeldQueue) -> None:
        """Return the messages whose time has run out, or all of them if their peer was removed."""
        if queue.peer not in self._links.federated:
            for withdrawal in list(queue.withdrawals.values()):
                self._end_withdrawal(queue, withdrawal, is_done=False)
        while queue.addresses:
            is_linked = queue.peer in self._links.federated
            async with queue.lock:
                find = partial(
                    self._table.overdue, queue.peer, queue.node, time.time() if is_linked else math.inf, PAGE
                )
                if not (letters := await run_in_thread(find, self._threads)):
                    return
                if is_linked:
                    await self._expire(queue, letters)
                else:
                    await self._returns.give_back(
                        queue, letters, ReturnReason.UNLINKED, f"{queue.peer} is no longer linked"
                    )

    async def _expire(self, queue: HeldQueue, letters: list[HeldLetter]) -> None:
        """Return overdue messages, except those that their node turns out to have."""
        left = []
        for letter in letters:
            if letter.record.attempt is not None and await self._ask(letter) is True:
                self._confirm(queue, letter)
            else:
                left.append(letter)
        detail = f"its time ran out ({queue.why or f'{queue.node} was unreachable'})"
        await self._returns.give_back(queue, left, ReturnReason.EXPIRED, detail)

    async def _send_all(self, queue: HeldQueue, progress: _QueueDelivery) -> None:
        """Send a queue's messages in order. *Errors*: SotbusError if the rest of the queue must wait."""
        after, progress.skipped = 0, set()
        progress.tried = set()
        if queue.has_work():
            await self._links.check_greeting(queue.peer, FEDERATED_S)  # unlike mail, a hello may get lost harmlessly
        await self._withdraw_all(queue, progress)
        while queue.addresses.keys() - progress.skipped and len(progress.skipped) < MAX_BLOCKED:
            returns = queue.returns
            find = partial(self._table.next_for, queue.peer, queue.node, after, progress.skipped, PAGE)
            if not (letters := await run_in_thread(find, self._threads)):
                return
            for letter in letters:
                if not progress.tried.issuperset(queue.withdrawals):
                    await self._withdraw_all(queue, progress)
                async with queue.lock:
                    if queue.returns != returns:  # it may have been cancelled
                        break
                    with TaskStep(f"held message {letter.crossing.message_id}"):
                        if letter.record.until <= time.time():
                            await self._expire(queue, [letter])
                        elif letter.record.address not in progress.skipped:
                            await self._send(queue, letter, progress)
                    after, returns = letter.record.number, queue.returns

    async def _withdraw_all(self, queue: HeldQueue, progress: _QueueDelivery) -> None:
        """Send a queue's withdrawals, oldest first. *Errors*: SotbusError if the rest of the queue must wait."""
        due = deque(message_id for message_id in queue.withdrawals if message_id not in progress.tried)
        progress.tried.update(due)
        failures: list[SotbusError] = []

        async def work() -> None:
            while due and not failures:
                try:
                    await self._withdraw(queue, queue.withdrawals[due.popleft()], progress)
                except SotbusError as error:
                    failures.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(min(len(due), WITHDRAWALS_AT_ONCE)):
                nursery.start_soon(work)
        if failures:
            progress.wait_s = RETRY_MIN_S  # nothing announces that a node behind a hub has returned
            raise failures[0]

    async def _withdraw(self, queue: HeldQueue, withdrawal: HeldWithdrawal, progress: _QueueDelivery) -> None:
        """Try once to withdraw a question. *Errors*: SotbusError if its node does not answer."""
        if not self._askers.has(withdrawal.question):  # it was answered, or its asker waits again
            self._end_withdrawal(queue, withdrawal, is_done=False)
            return
        receipt = await self._held.withdraw(withdrawal.crossing, trio.current_time() + FEDERATED_S)
        reasons = {fact.reason: fact.by for fact in receipt.facts}
        if is_withdrawn(receipt):
            self._end_withdrawal(queue, withdrawal, is_done=True)
        elif UnknownReason.NO_ANSWER in reasons:
            raise Unavailable(reasons[UnknownReason.NO_ANSWER])
        elif UnknownReason.NOT_WITHDRAWN in reasons:
            progress.wait_s = RETRY_MIN_S
        elif trio.current_time() - withdrawal.since > self._store.kept_s:  # until then, its question may still arrive
            self._end_withdrawal(queue, withdrawal, is_done=False)

    def _end_withdrawal(self, queue: HeldQueue, withdrawal: HeldWithdrawal, *, is_done: bool) -> None:
        """Remove a withdrawal from a queue, and forget its question unless another node may still have that."""
        message_id = withdrawal.question.message_id
        if queue.withdrawals.get(message_id) is withdrawal:
            del queue.withdrawals[message_id]
        if is_done or not any(message_id in other.withdrawals for other in self._held.queues):
            self._askers.drop(withdrawal.question)

    async def _send(self, queue: HeldQueue, letter: HeldLetter, progress: _QueueDelivery) -> None:
        """Try once to deliver a message. *Errors*: SotbusError if the rest of the queue must wait."""
        record = letter.record
        if (earlier := record.attempt) is None:
            await run_in_thread(partial(self._table.note_attempt, record, Attempt.now()), self._threads)
        elif (is_filed := await self._ask(letter)) is True:
            self._confirm(queue, letter)
            return
        elif earlier.age_s() > self._store.repeatable_s:
            if is_filed is None:
                raise Unavailable(f"{queue.node} cannot be asked whether it has {letter.crossing.message_id}")
            detail = f"{queue.node} did not confirm it, and might no longer recognise a repeat"
            await self._returns.give_back(queue, [letter], ReturnReason.OUTCOME_UNKNOWN, detail)
            return
        new, sent = _rebuild(letter)
        try:
            await self._pipeline.send_held(self._askers.lapse_if_ended(new, sent.message_id), sent, letter.crossing)
        except SotbusError as error:
            is_answer = isinstance(error, Refused) and error.code in NEVER_FILED
            if error.outcome_unknown:
                letter = letter._replace(record=record._replace(tried_at=record.tried_at or time.time()))
            elif earlier is None or is_answer:
                self._table.forget_attempt(record)
                letter = letter._replace(record=record._replace(tried_at=NO_ATTEMPT.at))
            await self._failed(queue, letter, error, progress)
        else:
            self._delivered(queue, letter)
            progress.wait_s = RETRY_MIN_S

    async def _failed(self, queue: HeldQueue, letter: HeldLetter, error: SotbusError, progress: _QueueDelivery) -> None:
        """Return a message that was refused, or leave it in its queue. *Errors*: ``error``, if the queue must wait."""
        record = letter.record
        if isinstance(error, NotSentError) and error.code == NotSentError.code:
            await self._links.check_greeting(queue.peer, FEDERATED_S)  # raises unless the link works
            number, count = progress.declined
            progress.declined = record.number, count + 1 if number == record.number else 1
            if progress.declined[1] < MAX_NOT_SENT:
                raise error
        elif is_unanswered(error, queue.peer, queue.node):
            raise error
        elif error.code in BLOCKING:
            queue.why = _without_outcome(error)
            queue.blocked.add(record.address)
            progress.skipped.add(record.address)
            return
        if is_invalid(error):
            await self._send_error_instead(letter, error)
        reason = ReturnReason.UNKNOWN_RECIPIENT if error.code in NO_RECIPIENT else ReturnReason.REFUSED
        await self._returns.give_back(queue, [letter], reason, str(error))

    async def _send_error_instead(self, letter: HeldLetter, refusal: SotbusError) -> None:
        """Tell the asker that its node has refused the text of a service's reply. The service no longer has it."""
        new, sent = _rebuild(letter)
        if message.FROM_SERVICE not in new.fields or "error" in new.fields:
            return
        fields = {**new.fields, "error": True}
        del fields["id"]
        failure = replace(new, text=format_invalid(refusal), fields=fields, may_hold=True)
        sent = sent._replace(message_id=new_ulid(time.time(), new.sender.node))
        with suppress(HoldFull, Refused):
            await self._held.send(failure, sent, is_repeat=False)

    async def _ask(self, letter: HeldLetter) -> bool | None:
        """Ask a message's node whether it has filed it. Return None if no answer came, and False for any other."""
        record = letter.record
        try:
            receipt = await self._remote.ask_receipt(letter.crossing, trio.current_time() + FEDERATED_S)
        except SotbusError as error:
            return None if is_unanswered(error, record.peer, record.node) else False
        if receipt.state == ReceiptState.FILED or any(fact.state == ReceiptState.FILED for fact in receipt.facts):
            return True
        return None if any(fact.reason == UnknownReason.NO_ANSWER for fact in receipt.facts) else False

    def _confirm(self, queue: HeldQueue, letter: HeldLetter) -> None:
        """Record that an earlier attempt did file a message."""
        self._crossings.confirm(letter.crossing)
        self._delivered(queue, letter)

    def _delivered(self, queue: HeldQueue, letter: HeldLetter) -> None:
        self._table.delivered(letter)
        queue.remove(letter.record)
        queue.blocked.discard(letter.record.address)


def _rebuild(letter: HeldLetter) -> tuple[Outgoing, Dispatch]:
    """Rebuild a held message and its destination as the pipeline first had them. *Errors*: ValueError."""
    record, crossing = letter.record, letter.crossing
    stored = StoredMessage.parse_or_empty(letter.line)
    if not (stored.can_be_refiled and stored.origin.kind):
        raise ValueError(f"the stored line of the held message {crossing.message_id} is damaged")
    recipient = Name(ANON) if crossing.sender == ANON else parse(crossing.sender).recipient
    kind = cast(SenderKind, stored.origin.kind)  # another release may have stored one that is unknown here
    sender = Sender(kind, recipient, crossing.origin, stored.origin.label)
    new = Outgoing(sender, record.address, stored.text, stored.copy_fields(), trio.current_time() + FEDERATED_S)
    new.written_at, new.is_first = record.at, record.attempt is None
    if crossing.re:
        new.replied_to = crossing.indexed(record.got)._replace(message_id=crossing.re)
    return new, Dispatch(
        crossing.message_id, RecipientKind.REMOTE, "", record.address, "", stored.sender, node=record.peer
    )


def _without_outcome(error: SotbusError) -> str:
    return str(error).removesuffix("; nothing was sent").removesuffix("; nothing was filed")
