"""The deliver stage of a send, which passes an admitted message to another node or to a mailbox.

Mail that another node must resolve goes over a link, or waits in :mod:`~sotbus.core.send.held`. All other mail gets its
last fields and its quota here, and :mod:`~sotbus.core.send.deliveries` then has it written.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from sotbus.core.send.admission import choose_quota
from sotbus.errors import SotbusError
from sotbus.state.filing.unread_limit import MailboxFull, Quota
from sotbus.wire.deadline import UNTIL
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import HELD_FOR
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from sotbus.core.send.awaited import AwaitedReplies
    from sotbus.core.send.deadlines import ServiceDeadlines
    from sotbus.core.send.deliveries import Deliveries
    from sotbus.core.send.held import HeldMail
    from sotbus.links.routing import Router
    from sotbus.state.messages.askers import Askers
    from sotbus.state.values import Dispatch, Indexed, Outgoing
    from sotbus.wire.address import Target

    File = Callable[[Outgoing, Dispatch], Awaitable[Dispatch]]
    PassOn = Callable[[Outgoing, Dispatch, File], Awaitable[Dispatch]]


class Dispatcher:
    """The choice between holding a message, sending it over a link, and filing it.

    ``pass_on`` files the person's mail; see :meth:`PassingOn.file`. ``on_late`` has the listeners for mail that another
    node had held; see :meth:`Pipeline.subscribe`. ``askers`` records who waits for each question.

    :param held: holds mail for unreachable nodes. Without it, such mail fails.
    """

    def __init__(
        self,
        router: Router,
        deliveries: Deliveries,
        deadlines: ServiceDeadlines,
        awaited: AwaitedReplies,
        held: HeldMail | None,
    ) -> None:
        self.held = held
        self.pass_on: PassOn | None = None
        self.askers: Askers | None = None
        self.on_late: list[Callable[[Dispatch], object]] = []
        self._router = router
        self._deliveries = deliveries
        self._deadlines = deadlines
        self._awaited = awaited

    def dispatch(
        self, new: Outgoing, sent: Dispatch, *, resolved: Target | None, live_only: bool = False
    ) -> Awaitable[Dispatch]:
        """Deliver a message to the destination in ``sent``, and return ``sent`` with what the delivery has found out.

        :param resolved: the address that was just resolved, or None for a repeat, whose destination is from the store.
        :param live_only: the destination is cached, so its node must refuse the message unless the recipient is live.

        *Errors*: SotbusError: nothing was filed, unless ``outcome_unknown``.
        """
        if new.wait_s:
            return self._dispatch_question(new, sent, resolved=resolved, live_only=live_only)
        return self._send_or_file(new, sent, resolved=resolved, live_only=live_only)

    async def _dispatch_question(
        self, new: Outgoing, sent: Dispatch, *, resolved: Target | None, live_only: bool
    ) -> Dispatch:
        """Deliver a message whose sender waits for a reply. The wait begins first, since the reply may come at once."""
        with self._awaited.asking(new.sender, sent.message_id, new.wait_s):
            async with self._recording_asker(new, sent, is_repeat=resolved is None) as question:
                return await self._send_or_file(question, sent, resolved=resolved, live_only=live_only)

    @asynccontextmanager
    async def _recording_asker(self, new: Outgoing, sent: Dispatch, *, is_repeat: bool) -> AsyncIterator[Outgoing]:
        """Store who waits for the question that the block delivers, and yield that. A failure ends the wait."""
        if self.askers is None or not new.ends_with_wait:
            yield new
            return
        question = self.askers.add(new, sent.message_id)
        try:
            # other mail is recorded before it leaves, which commits this too
            if is_repeat or sent.kind != RecipientKind.REMOTE:
                await self.askers.store()
            yield self.askers.lapse_if_ended(new, sent.message_id)
        except BaseException as error:
            is_unsent = isinstance(error, SotbusError) and not (error.outcome_unknown or is_repeat)
            if is_unsent:
                self.askers.drop(question)
            else:
                self.askers.end(question)
            raise

    def _send_or_file(
        self, new: Outgoing, sent: Dispatch, *, resolved: Target | None, live_only: bool
    ) -> Awaitable[Dispatch]:
        if sent.kind != RecipientKind.REMOTE:
            return self._file_or_pass_on(new, sent)
        if self.held is None or live_only:
            return self._deliveries.remote.send(new, sent, live_only=live_only)
        return self.held.send(new, sent, is_repeat=resolved is None, resolved=resolved)

    def _file_or_pass_on(self, new: Outgoing, sent: Dispatch) -> Awaitable[Dispatch]:
        """File a message whose mailbox is known. The person's mail may also go on to another of their boxes."""
        if "origin" in new.fields:  # a plain line has only the fields of sot-comm
            sent = self._name_recipient(sent)
        if HELD_FOR in new.fields:
            for listener in self.on_late:
                listener(sent)
        if self.pass_on is not None and self._router.recipients.person.has_received(sent):
            return self.pass_on(new, sent, self._file)
        return self._file(new, sent)

    def _file(self, new: Outgoing, sent: Dispatch) -> Awaitable[Dispatch]:
        if new.replied_to is not None:
            return self._file_reply(new, sent, new.replied_to)
        if UNTIL in new.fields and sent.node == HERE:
            return self._file_with_deadline(new, sent)
        return self._deliveries.deliver(new, sent, choose_quota(self._router, new, sent))

    async def _file_with_deadline(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        new = await self._deadlines.complete(new, sent)
        return await self._deliveries.deliver(new, sent, choose_quota(self._router, new, sent))

    async def _file_reply(self, reply: Outgoing, sent: Dispatch, question: Indexed) -> Dispatch:
        """File a reply. A full mailbox accepts the first one that its owner is waiting for."""

        async def attempt() -> Dispatch:
            with self._awaited.answering(question) as is_awaited:
                quota = Quota.UNLIMITED if is_awaited else choose_quota(self._router, reply, sent)
                return await self._deliveries.deliver(reply, sent, quota)

        try:
            return await attempt()
        except MailboxFull:
            if not await self._awaited.wait_for_asker(question, reply.deadline):
                raise
        return await attempt()

    def _name_recipient(self, sent: Dispatch) -> Dispatch:
        """Add the name that people know, if it is not the name of the recipient's mailbox."""
        names = self._router.recipients.names
        snapshot = self._router.view.last
        name = ""
        if sent.kind in (RecipientKind.INSTANCE, RecipientKind.SUBAGENT):
            name = names.of(sent.mailbox, snapshot.agents if snapshot else ())
        elif sent.kind == RecipientKind.HANDLE and snapshot is not None:
            name = names.of_holder(sent.mailbox, snapshot.agents)
        if not name:
            return sent
        return sent._replace(to_name=name)
