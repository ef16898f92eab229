"""The path of every message through a node (docs/adr/0012-send-pipeline.md).

recognise a repeat -> resolve -> admit -> deliver -> publish

An interface authenticates the sender and makes an :class:`Outgoing`. :meth:`Pipeline.send` then runs the stages, and
returns their results in a :class:`Dispatch`. Throughout this package, ``new`` is the former and ``sent`` the latter.
"""

from __future__ import annotations

import time
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

import trio

from sotbus.core.send import late_mail
from sotbus.core.send.admission import is_copy
from sotbus.core.send.awaited import AwaitedReplies
from sotbus.core.send.dispatching import Dispatcher
from sotbus.core.send.questions import Questions
from sotbus.core.send.repeats import IdempotencyKey
from sotbus.core.send.resolving import Resolver
from sotbus.errors import Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.state.messages.lines import new_ulid
from sotbus.state.standstill import asleep_s
from sotbus.state.store.store import IntentState
from sotbus.state.values import Dispatch
from sotbus.wire.deadline import UNTIL
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.message import check_text
from sotbus.wire.quotations import is_quotation, unquote_text
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from contextlib import AbstractAsyncContextManager, AbstractContextManager

    from sotbus.core.send.admission import Admission
    from sotbus.core.send.deadlines import ServiceDeadlines
    from sotbus.core.send.deliveries import Deliveries
    from sotbus.core.send.held import HeldMail
    from sotbus.core.send.repeats import Repeats
    from sotbus.core.send.resolving import FindHeir
    from sotbus.links.routing import Router
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.shared_mutes import SharedMutes
    from sotbus.state.values import Outgoing
    from sotbus.wire.resolve.local import ResolvedTarget

CANCELLED = "the send was cancelled; the outcome is unknown"


class Announcer(Protocol):
    """The part that notifies the person of their mail. It never raises, and waits for the disk only for such mail."""

    def mark(self, new: Outgoing, message_id: str) -> Outgoing:
        """Return a message that has waited here, with the field ``notified`` if this node has notified the person."""

    async def sent(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Note a message that was filed or held, before its sender learns that. Set ``is_announced`` in the result."""

    async def failed(self, new: Outgoing) -> None:
        """Note a message that could not be sent."""


@dataclass(slots=True)
class SendAttempt:
    """The result of the first stage: the ID under which a message is sent, and whether it was sent before.

    :param message_id: the message's ID, or ``""`` for a plain line that has none.
    :param key: the key by which a retry is recognised, or None if the sender cannot retry.
    :param earlier: the destination of an earlier attempt that may have filed the message, or None.
    :param slept_s: the seconds for which the machine had been suspended when this attempt began.
    """

    message_id: str
    key: IdempotencyKey | None
    earlier: Dispatch | None = None
    slept_s: float = 0.0


class Pipeline:
    """The stages that every sent message passes through, which :meth:`send` runs in order.

    Two parts are built after the pipeline, and set then: ``announcer``, and ``will_not_run`` (see
    :meth:`AskedQuestions.will_not_run`), which frees the key of a request that no service will begin.

    :param held: see :class:`Dispatcher`.
    :param find_heir: see :class:`Resolver`.
    :param is_awaited: see :meth:`Waiters.is_awaited`.
    """

    def __init__(
        self,
        repeats: Repeats,
        router: Router,
        admission: Admission,
        deliveries: Deliveries,
        deadlines: ServiceDeadlines,
        *,
        held: HeldMail | None = None,
        shared_mutes: SharedMutes | None = None,
        find_heir: FindHeir = lambda _: None,
        is_awaited: Callable[[Outgoing], bool] = lambda _: False,
    ) -> None:
        self.repeats = repeats
        self.router = router
        self.admission = admission
        self.deliveries = deliveries
        self.deadlines = deadlines
        self.shared_mutes = shared_mutes
        self.is_awaited = is_awaited
        self.questions = Questions()
        self.awaited = AwaitedReplies()
        self.resolver = Resolver(router, deliveries, find_heir)
        self.dispatcher = Dispatcher(router, deliveries, deadlines, awaited=self.awaited, held=held)
        self.announcer: Announcer | None = None
        self.will_not_run: Callable[[Outgoing, Dispatch], Awaitable[bool]] | None = None
        self.on_filed: list[Callable[[Outgoing, Dispatch], object]] = []
        self.on_failed: list[Callable[[Outgoing, SotbusError], object]] = []

    async def send(self, new: Outgoing) -> Dispatch:
        """Send a message: file it on this node, pass it to another node, or hold it until that node is reachable.

        A retry of an earlier send gets the first result, even if the recipient has since left.

        *Durability*: the line is synced when this returns.
        *Errors*: SotbusError: nothing was filed, unless ``outcome_unknown``.
        *Cancellation*: the message may be filed; ``on_failed`` gets the code ``cancelled``.
        """
        if self.announcer and new.assigned_id:
            new = self.announcer.mark(new, new.assigned_id)
        sent: Dispatch | None = None
        try:
            self._check_text(new)
            async with self._recognise_repeat(new) as attempt:
                with self._charge_sender(new, attempt):
                    sent = await self._deliver_to_known_destination(new, attempt)
                    if sent is None:
                        found = await self.resolver.resolve(new)
                        if not found.is_here:  # no other node may get a plain line that this one has filed
                            sent = await self.repeats.in_mailbox(new)
                    if sent is None:
                        destination = found.destination()
                        await self._admit(new, attempt, destination)
                        sent = await self._deliver(new, attempt, destination)
                        sent = self.resolver.confirm(new, found, sent)
        except (SotbusError, trio.Cancelled) as error:
            await self._publish_failure(new, error)
            raise
        finally:
            self.questions.close(new, sent)
        return await self._publish(new, sent)

    async def send_held(self, new: Outgoing, sent: Dispatch, crossing: Crossing) -> Dispatch:
        """Deliver a held message, which passed the earlier stages when it was written. Its node admits it now.

        *Errors*: those of :meth:`Remote.send`. ``on_failed`` is not called, since the message is still held.
        """
        if self.announcer:
            new = self.announcer.mark(new, sent.message_id)
        sent = await self.deliveries.remote.send(new, sent, once=True, recorded=crossing)
        return await self._publish(new, sent)

    def subscribe(
        self,
        *,
        filed: Callable[[Outgoing, Dispatch], object] | None = None,
        failed: Callable[[Outgoing, SotbusError], object] | None = None,
        late: Callable[[Dispatch], object] | None = None,
    ) -> None:
        """Add listeners. They run on the trio thread in the order of subscription, and must neither block nor raise.

        :param filed: called after every delivery.
        :param failed: called after a send has failed or was cancelled.
        :param late: called before a message that another node had held is filed here.
        """
        if filed is not None:
            self.on_filed.append(filed)
        if failed is not None:
            self.on_failed.append(failed)
        if late is not None:
            self.dispatcher.on_late.append(late)

    @property
    def held(self) -> HeldMail | None:
        """The mail that waits for unreachable nodes, or None if this node holds none."""
        return self.dispatcher.held

    def _check_text(self, new: Outgoing) -> None:
        is_own = not new.sender.is_remote or new.fields.get("same_user") is True
        is_passed_on = is_own and is_quotation(new.fields.get("notice"))
        text = unquote_text(new.text) if is_passed_on else new.text
        may_be_empty = is_passed_on or new.replied_to is not None  # as when a handler has nothing to say
        if text or not may_be_empty:
            check_text(text, self.router.view.client.settings.max_text_bytes)

    # Recognise a repeat

    def _recognise_repeat(self, new: Outgoing) -> AbstractAsyncContextManager[SendAttempt]:
        """Find out whether a message was sent before. Other sends of the same message wait until the block ends."""
        key = IdempotencyKey.of(new)
        if key is None:
            return nullcontext(self._begin_attempt(new, new.id, key=None))
        return self._claim(new, key)

    @asynccontextmanager
    async def _claim(self, new: Outgoing, key: IdempotencyKey) -> AsyncIterator[SendAttempt]:
        async with self.repeats.claim(key, new.deadline) as earlier:
            if earlier is None:
                yield self._begin_attempt(new, new.id, key)
            elif await self.repeats.state(earlier) == IntentState.NOT_FILED:
                yield self._begin_attempt(new, earlier.message_id, key)
            elif await self._is_key_free_again(new, earlier):
                await self.repeats.forget(key, earlier)
                yield self._begin_attempt(new, new.id, key)
            else:
                yield SendAttempt(earlier.message_id, key, earlier)

    async def _is_key_free_again(self, new: Outgoing, earlier: Dispatch) -> bool:
        """Check whether a request has only its key in common with an earlier one that will never run."""
        has_same_id = earlier.message_id == new.id
        if has_same_id or UNTIL not in new.fields or self.will_not_run is None:
            return False
        return await self.will_not_run(new, earlier)

    def _begin_attempt(self, new: Outgoing, message_id: str | None, key: IdempotencyKey | None) -> SendAttempt:
        """Begin to send a message that is not filed anywhere, and give it an ID if it needs one."""
        if new.sender.kind == SenderKind.CLAIMED:  # sot-comm's lines get no ID
            message_id = message_id or ""
        else:
            message_id = message_id or new.assigned_id or self._generate_id(new)
        return SendAttempt(message_id, key, slept_s=asleep_s())

    def _generate_id(self, new: Outgoing) -> str:
        message_id = new_ulid(time.time(), new.sender.node)
        self.questions.add(new.sender, message_id)
        return message_id

    # Admit

    def _charge_sender(self, new: Outgoing, attempt: SendAttempt) -> AbstractContextManager[None]:
        """Apply the sender's rate limit. This comes before resolving, so that sends to nobody count too."""
        is_repeat = attempt.earlier is not None
        if is_repeat or new.sender.kind == SenderKind.CLAIMED:  # sot-comm has no limits
            return nullcontext()
        return self.admission.charge(new, attempt.message_id)

    async def _admit(self, new: Outgoing, attempt: SendAttempt, destination: ResolvedTarget) -> None:
        """Refuse a message if its recipient has muted the sender, or has changed since it was addressed.

        A copy of a message to many is charged only here, since its cost depends on its recipient.
        """
        if is_copy(new):
            self.admission.charge_copy(new, attempt.message_id, destination)
        if destination.kind == RecipientKind.REMOTE:  # the node that resolves it also admits it
            return
        may_be_muted = "origin" in new.fields
        is_for_handle = destination.kind == RecipientKind.HANDLE
        if may_be_muted and not self.admission.mutes.is_empty:
            snapshot = await self.router.snapshot(new.deadline)
            self.admission.check(new, destination, snapshot.agents)
        if may_be_muted and is_for_handle and self.shared_mutes:
            snapshot = await self.router.snapshot(new.deadline)
            await self.shared_mutes.check(new, Entry.find_or_empty(snapshot.agents, destination.mailbox))
        if is_for_handle and late_mail.is_late(new):
            await late_mail.check_project(self.router.view, new, destination.mailbox)

    # Deliver

    async def _deliver(
        self, new: Outgoing, attempt: SendAttempt, destination: ResolvedTarget, *, live_only: bool = False
    ) -> Dispatch:
        """Deliver an admitted message. If the sender may retry it, its destination is stored first."""
        sent = Dispatch.to(destination, attempt.message_id, new.sender.name_for(destination))
        if attempt.key is not None:
            await self.repeats.record(attempt.key, sent)
        suspended_s = asleep_s() - attempt.slept_s
        if suspended_s > 0:  # trio's clock stops during a suspend; the sender's does not
            new.deadline -= suspended_s
        try:
            return await self.dispatcher.dispatch(new, sent, resolved=destination.address, live_only=live_only)
        except SotbusError as error:
            if attempt.key is not None and _has_certainly_failed_elsewhere(sent, error):
                with suppress(SotbusError):  # no other node has it, so a retry may resolve again
                    await self.repeats.forget(attempt.key, sent)
            raise

    async def _deliver_to_known_destination(self, new: Outgoing, attempt: SendAttempt) -> Dispatch | None:
        """Deliver a repeat, or mail for a session whose node is cached. Return None if the message must be resolved."""
        if attempt.earlier is not None:
            return await self._deliver_again(new, attempt.earlier)
        cached = self.resolver.cached(new)
        if cached is None:
            return None
        try:
            await self._admit(new, attempt, cached)
            return await self._deliver(new, attempt, cached, live_only=True)
        except SotbusError as error:
            self.resolver.forget(new)
            if error.outcome_unknown:  # any other node could file a second copy
                raise
        return None

    async def _deliver_again(self, new: Outgoing, earlier: Dispatch) -> Dispatch:
        """Deliver a retried message to the destination of its first attempt.

        That destination recognises the message ID, whereas any other could file a second copy.
        """
        try:
            return await self.dispatcher.dispatch(new, earlier, resolved=None)
        except SotbusError as error:
            if not _has_certainly_failed_elsewhere(earlier, error):
                raise
            why = f"{error}; an earlier attempt may have been filed, so the outcome is unknown"
            unsure = Refused(why, error.code, hint=error.hint, outcome_unknown=True)
            unsure.retry_after_s = error.retry_after_s
            raise unsure from error

    # Publish

    async def _publish(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Announce the "filed" event, unless the message is held. Return ``sent`` with who has learnt of it.

        One of the listeners is :meth:`sotbus.core.wake.schedule.WakeSchedule.filed`, which begins the recipient's wake.
        """
        if not sent.is_held:
            if "re" in new.fields and self.is_awaited(new):  # first, because the event ends the wait
                sent = sent._replace(is_awaited=True)
            for listener in self.on_filed:
                listener(new, sent)
        if self.announcer:
            sent = await self.announcer.sent(new, sent)
        return sent

    async def _publish_failure(self, new: Outgoing, error: SotbusError | trio.Cancelled) -> None:
        """Announce the "failed" event. After a cancellation, this does not wait for anything."""
        if isinstance(error, trio.Cancelled):
            self._notify_failed(new, Refused(CANCELLED, "cancelled", outcome_unknown=True))
            return
        self._notify_failed(new, error)
        if self.announcer:
            await self.announcer.failed(new)

    def _notify_failed(self, new: Outgoing, error: SotbusError) -> None:
        for listener in self.on_failed:
            listener(new, error)


def _has_certainly_failed_elsewhere(sent: Dispatch, error: SotbusError) -> bool:
    """Check whether this attempt was for another node, and is known to have filed nothing."""
    return sent.node != HERE and not error.outcome_unknown
