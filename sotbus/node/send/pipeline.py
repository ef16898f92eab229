"""The one way of a message through a node, from either socket, HTTP or a link (docs/adr/0012-send-pipeline.md).

authenticate -> recognise a repeat -> resolve -> admit -> deliver -> "filed" event

The interface authenticates the sender and makes an :class:`Outgoing`; :meth:`Pipeline.send` does the rest.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.node.messages.ids import new_ulid
from sotbus.node.send.outgoing import Dispatch
from sotbus.node.send.repeats import Once
from sotbus.node.send.sender import CLAIMED
from sotbus.node.standstill import asleep_s
from sotbus.node.store.store import NOT_FILED
from sotbus.resolve.errors import Gone, NotFound
from sotbus.resolve.local import HERE, REMOTE
from sotbus.wire.message import check_text

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.node.send.admission import Admission
    from sotbus.node.send.deliveries import Deliveries
    from sotbus.node.send.outgoing import Outgoing
    from sotbus.node.send.repeats import Repeats
    from sotbus.node.send.routing import Router
    from sotbus.node.send.sender import Indexed
    from sotbus.resolve.local import ResolvedTarget, ResolveResult

CANCELLED = "the send was cancelled; the outcome is unknown"


@dataclass
class Pipeline:
    """The stages of one node.

    :param on_filed: the subscribers of the "filed" event, which follows every successful send. They and ``on_failed``
        run on the trio thread, and must neither block nor raise.
    """

    repeats: Repeats
    router: Router
    admission: Admission
    deliveries: Deliveries
    on_filed: Sequence[Callable[[Outgoing, Dispatch], object]]
    on_failed: Sequence[Callable[[Outgoing, SotbusError], object]]

    async def send(self, new: Outgoing) -> Dispatch:
        """File a message here, or have another node file it. A repeat gets the first result, whoever has left since.

        *Durability*: the line is synced when this returns.
        *Errors*: SotbusError: nothing was filed, unless ``outcome_unknown``.
        *Cancellation*: the message may be filed; ``on_failed`` gets the code ``cancelled``.
        """
        try:
            check_text(new.text, self.router.view.client.settings.max_text_bytes)
            if (once := Once.of(new)) is None:
                sent = await self._send_new(new, new.id, None)
            else:
                async with self.repeats.claim(once, new.deadline) as earlier:
                    if earlier is not None and await self.repeats.state(earlier) != NOT_FILED:
                        sent = await self._repeat(new, earlier)
                    else:
                        sent = await self._send_new(new, earlier.message_id if earlier else new.id, once)
        except (SotbusError, trio.Cancelled) as error:
            failure = error if isinstance(error, SotbusError) else Refused(CANCELLED, "cancelled", outcome_unknown=True)
            for listener in self.on_failed:
                listener(new, failure)
            raise
        for subscriber in self.on_filed:
            subscriber(new, sent)
        return sent

    async def _send_new(self, new: Outgoing, message_id: str | None, once: Once | None) -> Dispatch:
        slept_s, nodes = asleep_s(), self.router.nodes
        is_plain = new.sender.kind == CLAIMED  # sot-comm has no limits, and its lines get no ID
        if not is_plain:
            self.admission.count(new.sender)  # first, so that sends to nobody count too
            message_id = message_id or new.assigned_id or new_ulid(time.time(), new.sender.node)
        message_id = message_id or ""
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
        new.unreachable = found.unreachable
        sent = await self._dispatch(new, message_id, once, slept_s, found.destination())
        nodes.remember(new.to, found)
        return sent

    def _resolve(self, new: Outgoing) -> Awaitable[ResolveResult]:
        if new.replied_to is not None:
            return self._resolve_reply(new, new.replied_to)
        if new.sender.is_remote:
            return self.router.resolve_for_peer(new.to, new.deadline, new.hop)
        return self.router.resolve(new.to, new.deadline, new.hop)

    async def _dispatch(
        self,
        new: Outgoing,
        message_id: str,
        once: Once | None,
        slept_s: float,
        destination: ResolvedTarget,
        live_only: bool = False,
    ) -> Dispatch:
        """Admit a resolved message, record where it goes if it may be repeated, and deliver it."""
        if destination.kind != REMOTE and "origin" in new.fields and not self.admission.mutes.is_empty:
            self.admission.check(new, destination, (await self.router.snapshot(new.deadline)).agents)
        sent = Dispatch.to(destination, message_id, new.sender.name)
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

    async def _deliver(self, new: Outgoing, sent: Dispatch, live_only: bool = False) -> Dispatch:
        if sent.kind == REMOTE:
            return await self.deliveries.remote.send(new, sent, live_only=live_only)
        await self.deliveries.deliver(new, sent)
        return sent

    async def _repeat(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Deliver to the first destination again, which knows the ID. Any other could file a second copy."""
        try:
            return await self._deliver(new, sent)
        except SotbusError as error:
            if sent.node != HERE and not error.outcome_unknown:
                why = f"{error}; an earlier attempt may have been filed, so the outcome is unknown"
                raise Refused(why, error.code, hint=error.hint, outcome_unknown=True) from error
            raise

    async def _resolve_reply(self, new: Outgoing, replied_to: Indexed) -> ResolveResult:
        found = await self.router.resolve_reply(replied_to, new.deadline)
        if isinstance(found.outcome, Gone | NotFound) and await self.deliveries.keep(new):
            raise Gone(f"{found.outcome}. Your reply was saved; run 'sotbus thread {replied_to.thread}' to see it")
        return found
