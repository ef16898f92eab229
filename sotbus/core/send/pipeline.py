"""The path of every message through a node, and the subscribers of its "filed" event (docs/adr/0012-send-pipeline.md).

authenticate -> recognise a repeat -> resolve -> admit -> deliver -> "filed" event

The interface authenticates the sender and makes an :class:`Outgoing`; :meth:`Pipeline.send` does the rest.
"""

from __future__ import annotations

import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, TypeVar
from weakref import WeakSet, WeakValueDictionary

import trio

from sotbus.core.send import late_mail
from sotbus.core.send.admission import choose_quota
from sotbus.core.send.awaited import AwaitedReplies
from sotbus.core.send.questions import Questions
from sotbus.core.send.repeats import IdempotencyKey
from sotbus.errors import FilingFailed, PluginError, Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.text import bounded
from sotbus.state.filing.unread_limit import MailboxFull, Quota
from sotbus.state.log.log import Rate
from sotbus.state.messages.lines import new_ulid
from sotbus.state.standstill import asleep_s
from sotbus.state.store.store import NOT_FILED
from sotbus.state.values import CLAIMED, Dispatch
from sotbus.wire.deadline import UNTIL
from sotbus.wire.message import HELD_FOR, check_text
from sotbus.wire.resolve.errors import Ambiguous, Gone, NotFound
from sotbus.wire.resolve.local import HANDLE, HERE, INSTANCE, REMOTE, SUBAGENT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.core.send.admission import Admission
    from sotbus.core.send.deadlines import Deadlines
    from sotbus.core.send.deliveries import Deliveries
    from sotbus.core.send.held import HeldMail
    from sotbus.core.send.repeats import Repeats
    from sotbus.links.routing import Router
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.shared_mutes import SharedMutes
    from sotbus.state.values import Indexed, Outgoing
    from sotbus.wire.resolve.local import ResolvedTarget, ResolveResult

    File = Callable[[Outgoing, Dispatch], Awaitable[Dispatch]]
    PassOn = Callable[[Outgoing, Dispatch, File], Awaitable[Dispatch]]


T = TypeVar("T")

REPLY = "reply"
"""The kind of topic that a request waits on for replies to a message.

A topic is a (kind, name) pair: ``(REPLY, message ID)``, or a mailbox's kind and key.
"""

LONGEST_WAIT_S = 60.0

LOOK_EVERY_S = 5.0
"""Seconds between a long poll's checks for mail when nothing wakes it.

The checks are needed because a message that is written after its send timed out wakes nobody.
"""

CANCELLED = "the send was cancelled; the outcome is unknown"


class Counters:
    """Counts of sends by outcome. Trio thread only.

    :param warn: logs a failure that is not the sender's fault.
    """

    def __init__(self, warn: Callable[..., object]) -> None:
        self.outcomes: Counter[str] = Counter()
        self.rate = Rate()
        self._warn = warn

    def filed(self, _: Outgoing, sent: Dispatch) -> None:
        self.outcomes["filed" if sent.node == HERE else "filed elsewhere"] += 1
        self.rate.note()

    def failed(self, new: Outgoing, error: SotbusError) -> None:
        self.outcomes[error.code] += 1
        self.rate.note()
        if error.code in (FilingFailed.code, PluginError.code) and not new.has_failed:
            self._warn("filing failed", handle=bounded(new.to.removeprefix("@")), code=error.code, error=str(error))


class Waiters:
    """The long-poll requests that wait for mail. Trio thread only.

    Each waits on a topic: a mailbox, or the replies to a message. Topics ignore case, as typed message IDs do.

    ``may_miss`` is true once a send has had an unknown outcome: its line may be written later, without an event.
    ``has_turn_ended`` is :meth:`AskedQuestions.has_turn_ended`. Another node's verdict is no event here, so a wait for
    a reply asks for it, except in its first ``LOOK_EVERY_S``.
    """

    def __init__(self) -> None:
        self._events: WeakValueDictionary[tuple[str, str], trio.Event] = WeakValueDictionary()
        self._final: WeakSet[trio.Event] = WeakSet()
        self._closed = self.may_miss = False
        self.has_turn_ended: Callable[[str], Awaitable[bool]] | None = None

    def next(self, kind: str, name: str) -> trio.Event:
        """Return an event that is set when the next message arrives for a mailbox, or the next reply to a message.

        Get the event before checking for mail, so that a message that arrives in between is not missed.
        """
        return self._events.setdefault((kind, name.lower()), trio.Event())

    def is_awaited(self, reply: Outgoing) -> bool:
        """Check whether a request is waiting for a reply to the message that this one answers."""
        return (REPLY, str(reply.fields["re"]).lower()) in self._events

    def filed(self, new: Outgoing, sent: Dispatch) -> None:
        if not self._events:
            return
        for kind, name in ((sent.kind, sent.mailbox), (REPLY, str(new.fields.get("re", "")))):
            if (event := self._events.pop((kind, name.lower()), None)) is not None:
                event.set()

    def failed(self, _: Outgoing, error: SotbusError) -> None:
        self.may_miss |= error.outcome_unknown

    def end(self, message_id: str) -> None:
        """End the waits for replies to a message, because it was returned or its recipient has finished."""
        if (event := self._events.pop((REPLY, message_id.lower()), None)) is not None:
            self._final.add(event)
            event.set()

    def close(self) -> None:
        """Wake all requests that are waiting for mail, so that they return. Call this when the node is stopping."""
        self._closed = True
        for event in self._events.values():
            event.set()

    async def long_poll(
        self,
        topic: tuple[str, str],
        look: Callable[[], Awaitable[T]],
        has_mail: Callable[[T], object],
        wait_s: float,
        disconnected: Callable[[], Awaitable[object]],
    ) -> T:
        """Call ``look`` repeatedly until it finds mail, and return its last result.

        The wait also ends when ``wait_s`` has passed, the client disconnects or the node stops.
        """
        end = trio.current_time() + min(wait_s, LONGEST_WAIT_S)

        async def watch_caller() -> None:
            nonlocal end
            await disconnected()
            end = trio.current_time()
            nursery.cancel_scope.cancel()

        async def watch_recipient() -> None:
            if self.has_turn_ended is not None and await self.has_turn_ended(topic[1]):
                self.end(topic[1])

        is_first_look = True
        while True:
            event = self.next(*topic)
            found = await look()
            if has_mail(found) or self._closed or trio.current_time() >= end:
                return found
            async with trio.open_nursery() as nursery:
                nursery.cancel_scope.deadline = min(end, trio.current_time() + LOOK_EVERY_S)
                nursery.start_soon(watch_caller)
                if topic[0] == REPLY and not is_first_look:
                    nursery.start_soon(watch_recipient)
                await event.wait()
                nursery.cancel_scope.cancel()
            if event in self._final:
                return found
            is_first_look = False


class Announcer(Protocol):
    """The part that notifies the person of their mail. It never raises, and waits for the disk only for such mail."""

    def mark(self, new: Outgoing, message_id: str) -> Outgoing:
        """Return a message that has waited here, with the field ``notified`` if this node has notified the person."""

    async def sent(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Note a message that was filed or held, before its sender learns that. Set ``is_announced`` in the result."""

    async def failed(self, new: Outgoing) -> None:
        """Note a message that could not be sent."""


@dataclass
class Pipeline:
    """The stages that every sent message passes through.

    :param held: holds mail for unreachable nodes. Without it, such mail fails.
    :param find_heir: see :meth:`Successors.heir`. The heir gets a reply that cannot be queued for the asker.
    :param is_awaited: see :meth:`Waiters.is_awaited`.
    :param will_not_run: see :meth:`AskedQuestions.will_not_run`. The key of such a message is free again.
    :param pass_on: see :meth:`PassingOn.file`.
    """

    repeats: Repeats
    router: Router
    admission: Admission
    deliveries: Deliveries
    deadlines: Deadlines
    held: HeldMail | None = None
    shared_mutes: SharedMutes | None = None
    find_heir: Callable[[str], tuple[str, str] | None] = lambda _: None
    is_awaited: Callable[[Outgoing], bool] = lambda _: False
    will_not_run: Callable[[Outgoing, Dispatch], Awaitable[bool]] | None = None
    announcer: Announcer | None = None
    pass_on: PassOn | None = None
    questions: Questions = field(default_factory=Questions)
    awaited: AwaitedReplies = field(default_factory=AwaitedReplies)
    on_filed: list[Callable[[Outgoing, Dispatch], object]] = field(default_factory=list, init=False)
    on_failed: list[Callable[[Outgoing, SotbusError], object]] = field(default_factory=list, init=False)
    on_late: list[Callable[[Dispatch], object]] = field(default_factory=list, init=False)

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
            self.on_late.append(late)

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
            if new.text or new.replied_to is None:  # a reply may be empty, as when a handler has nothing to say
                check_text(new.text, self.router.view.client.settings.max_text_bytes)
            if (once := IdempotencyKey.of(new)) is None:
                sent = await self._send_new(new, new.id, None)
            else:
                async with self.repeats.claim(once, new.deadline) as earlier:
                    sent = await self._send_once(new, once, earlier)
        except (SotbusError, trio.Cancelled) as error:
            failure = error if isinstance(error, SotbusError) else Refused(CANCELLED, "cancelled", outcome_unknown=True)
            for listener in self.on_failed:
                listener(new, failure)
            if self.announcer and failure is error:
                await self.announcer.failed(new)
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
        return await self._publish(new, await self.deliveries.remote.send(new, sent, once=True, recorded=crossing))

    async def _publish(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        if not sent.is_held:
            if "re" in new.fields and self.is_awaited(new):  # first, because the event ends the wait
                sent = sent._replace(is_awaited=True)
            for listener in self.on_filed:
                listener(new, sent)
        if self.announcer:
            sent = await self.announcer.sent(new, sent)
        return sent

    async def _send_once(self, new: Outgoing, once: IdempotencyKey, earlier: Dispatch | None) -> Dispatch:
        """Send a message that has a key or an ID, given the destination of its earlier attempt, if any."""
        if earlier is None:
            return await self._send_new(new, new.id, once)
        if await self.repeats.state(earlier) == NOT_FILED:
            return await self._send_new(new, earlier.message_id, once)
        is_found_by_key = earlier.message_id != new.id
        if is_found_by_key and UNTIL in new.fields and self.will_not_run and await self.will_not_run(new, earlier):
            await self.repeats.forget(once, earlier)
            return await self._send_new(new, new.id, once)
        return await self._repeat(new, earlier)

    async def _send_new(self, new: Outgoing, message_id: str | None, once: IdempotencyKey | None) -> Dispatch:
        if new.sender.kind == CLAIMED:  # sot-comm has no limits, and its lines get no ID
            return await self._route(new, message_id or "", once)
        message_id = message_id or new.assigned_id or self._generate_id(new)
        with self.admission.charge(new, message_id):  # first, so that sends to nobody count too
            return await self._route(new, message_id, once)

    async def _route(self, new: Outgoing, message_id: str, once: IdempotencyKey | None) -> Dispatch:
        slept_s, nodes = asleep_s(), self.router.nodes
        if not new.hop.peer and (cached := nodes.cached(new.to)) is not None:
            try:
                return await self._dispatch(new, message_id, once, slept_s, cached, live_only=True)
            except SotbusError as error:
                nodes.forget(new.to)
                if error.outcome_unknown:  # any other node could file a second copy
                    raise
        found = await self._resolve(new)
        if not found.is_here and (filed := await self.repeats.in_mailbox(new)):
            return filed
        sent = await self._dispatch(new, message_id, once, slept_s, found.destination())
        nodes.remember(new.to, found)
        if found.unreachable:
            sent = sent._replace(unreachable=found.unreachable)
        return sent

    def _generate_id(self, new: Outgoing) -> str:
        message_id = new_ulid(time.time(), new.sender.node)
        self.questions.add(new.sender, message_id)
        return message_id

    def _resolve(self, new: Outgoing) -> Awaitable[ResolveResult]:
        if new.replied_to is not None:
            return self._resolve_reply(new, new.replied_to)
        if new.sender.is_remote and "notice" in new.fields:
            return self._resolve_peers_notice(new)
        if new.sender.is_remote:
            return self.router.resolve_for_peer(new.to, new.deadline, new.hop)
        return self.router.resolve(new.to, new.deadline, new.hop)

    async def _dispatch(
        self,
        new: Outgoing,
        message_id: str,
        once: IdempotencyKey | None,
        slept_s: float,
        destination: ResolvedTarget,
        live_only: bool = False,
    ) -> Dispatch:
        """Deliver a message whose destination is known, unless the recipient has muted the sender or changed.

        If the sender may retry the message, its destination is stored first.
        """
        if destination.kind != REMOTE and "origin" in new.fields and not self.admission.mutes.is_empty:
            self.admission.check(new, destination, (await self.router.snapshot(new.deadline)).agents)
        if destination.kind == HANDLE and "origin" in new.fields and self.shared_mutes:
            agents = (await self.router.snapshot(new.deadline)).agents
            await self.shared_mutes.check(new, Entry.find_or_empty(agents, destination.mailbox))
        if destination.kind == HANDLE and late_mail.is_late(new):
            await late_mail.check_project(self.router.view, new, destination.mailbox)
        sent = Dispatch.to(destination, message_id, new.sender.name_for(destination))
        if once is not None:
            await self.repeats.record(once, sent)
        if (more_s := asleep_s() - slept_s) > 0:  # trio's clock stops during a suspend; the sender's does not
            new.deadline -= more_s
        try:
            return await self._deliver(new, sent, live_only)
        except SotbusError as error:
            if once is not None and sent.node != HERE and not error.outcome_unknown:
                with suppress(SotbusError):  # no other node has it, so a retry may resolve again
                    await self.repeats.forget(once, sent)
            raise

    def _deliver(
        self, new: Outgoing, sent: Dispatch, live_only: bool = False, *, is_repeat: bool = False
    ) -> Awaitable[Dispatch]:
        deliver = self._deliver_question if new.wait_s else self._hand_on
        return deliver(new, sent, live_only, is_repeat)

    async def _deliver_question(self, new: Outgoing, sent: Dispatch, live_only: bool, is_repeat: bool) -> Dispatch:
        with self.awaited.asking(new.sender, sent.message_id, new.wait_s):
            return await self._hand_on(new, sent, live_only, is_repeat)

    def _hand_on(self, new: Outgoing, sent: Dispatch, live_only: bool, is_repeat: bool) -> Awaitable[Dispatch]:
        """Pass a message to the part that holds it, sends it over a link or files it."""
        if sent.kind == REMOTE and self.held is not None and not live_only:
            return self.held.send(new, sent, is_repeat=is_repeat)
        if sent.kind == REMOTE:
            return self.deliveries.remote.send(new, sent, live_only=live_only)
        if "origin" in new.fields:  # a plain line has only the fields of sot-comm
            sent = self._name_recipient(sent)
        if HELD_FOR in new.fields:
            for listener in self.on_late:
                listener(sent)
        if self.pass_on is not None and self.router.recipients.person.has_received(sent):
            return self.pass_on(new, sent, self._file)
        return self._file(new, sent)

    def _file(self, new: Outgoing, sent: Dispatch) -> Awaitable[Dispatch]:
        if new.replied_to is not None:
            return self._file_reply(new, sent, new.replied_to)
        if UNTIL in new.fields and sent.node == HERE:
            return self._file_with_deadline(new, sent)
        return self.deliveries.deliver(new, sent, choose_quota(self.router, new, sent))

    async def _file_with_deadline(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        new = await self.deadlines.complete(new, sent)
        return await self.deliveries.deliver(new, sent, choose_quota(self.router, new, sent))

    def _name_recipient(self, sent: Dispatch) -> Dispatch:
        """Add the name that people know, if it is not the name of the recipient's mailbox."""
        names, snapshot = self.router.recipients.names, self.router.view.last
        name = ""
        if sent.kind in (INSTANCE, SUBAGENT):
            name = names.of(sent.mailbox, snapshot.agents if snapshot else ())
        elif sent.kind == HANDLE and snapshot is not None:
            name = names.of_holder(sent.mailbox, snapshot.agents)
        return sent._replace(to_name=name) if name else sent

    async def _file_reply(self, reply: Outgoing, sent: Dispatch, question: Indexed) -> Dispatch:
        """File a reply. A full mailbox accepts the first one that its owner is waiting for."""

        async def attempt() -> Dispatch:
            with self.awaited.answering(question) as is_awaited:
                quota = Quota.UNLIMITED if is_awaited else choose_quota(self.router, reply, sent)
                return await self.deliveries.deliver(reply, sent, quota)

        try:
            return await attempt()
        except MailboxFull:
            if not await self.awaited.wait_for_asker(question, reply.deadline):
                raise
        return await attempt()

    async def _repeat(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Deliver a retried message to the destination of its first attempt.

        That destination recognises the message ID, whereas any other could file a second copy.
        """
        try:
            return await self._deliver(new, sent, is_repeat=True)
        except SotbusError as error:
            if sent.node != HERE and not error.outcome_unknown:
                why = f"{error}; an earlier attempt may have been filed, so the outcome is unknown"
                unsure = Refused(why, error.code, hint=error.hint, outcome_unknown=True)
                unsure.retry_after_s = error.retry_after_s
                raise unsure from error
            raise

    async def _resolve_peers_notice(self, new: Outgoing) -> ResolveResult:
        """Resolve another node's notice. One that cannot be queued for its session goes to that session's heir."""
        found = await self.router.resolve_for_peer(new.to, new.deadline, new.hop)
        if isinstance(found.outcome, Ambiguous | Gone) and (heir := self.find_heir(new.to.partition("@")[0])):
            return await self.router.resolve_for_peer(heir[0], new.deadline, new.hop)
        return found

    async def _resolve_reply(self, new: Outgoing, replied_to: Indexed) -> ResolveResult:
        found = await self.router.resolve_reply(replied_to, new.deadline)
        if isinstance(found.outcome, Gone) and (heir := self.find_heir(replied_to.sender.partition("/")[0])):
            found = await self.router.resolve_reply(replied_to._replace(sender=heir[0]), new.deadline)
        if isinstance(found.outcome, Gone | NotFound) and await self.deliveries.keep(new):
            raise Gone(f"{found.outcome}. Your reply was saved; run 'sotbus thread {replied_to.thread}' to see it")
        return found
