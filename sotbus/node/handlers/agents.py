"""The operations of ``agent.sock`` with which sessions and services send, read and look up mail."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.ended_waits import check_wait_id
from sotbus.client.questions import has_turn_ended
from sotbus.core.send.waiters import LONGEST_WAIT_S, REPLY
from sotbus.errors import BadRequest, SotbusError
from sotbus.links.links import FOLLOW_UP_S
from sotbus.links.reply_path import why_no_reply
from sotbus.node.handlers.authentication import NoSession, Unattested
from sotbus.node.handlers.moved import NOT_RECEIVED
from sotbus.node.passing_on import aim_at_author
from sotbus.state.messages.lines import ULID
from sotbus.state.messages.messages import MessageQueries, decode_line
from sotbus.state.messages.service_mailbox import ServiceMailbox
from sotbus.state.values import GRACE_S, CallerKind, Outgoing, hung, in_thread
from sotbus.supervision.pruning.probes import is_probe
from sotbus.wire import results
from sotbus.wire.actions import MuteAction
from sotbus.wire.address import AtHandle, parse
from sotbus.wire.history import WholeId
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.listing import Filter
from sotbus.wire.message import ASK
from sotbus.wire.questions import OpenQuestionList
from sotbus.wire.resolve.errors import Gone, NotFound, Unavailable
from sotbus.wire.resolve.local import ResolvedTarget, ResolveResult

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from sotbus.core.send.pipeline import Pipeline
    from sotbus.core.send.waiters import Waiters
    from sotbus.links.name_hints import NameHints
    from sotbus.node.handlers.asked import AskedQuestions
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.handlers.moved import MovedService
    from sotbus.node.handlers.overview import OverviewService
    from sotbus.node.handlers.recipient_note import RecipientNotes
    from sotbus.node.handlers.recipients import Roster
    from sotbus.state.values import Caller, Dispatch, Indexed, Sender
    from sotbus.supervision.expect.asks import OpenAsks
    from sotbus.supervision.expect.expectations import Expectations
    from sotbus.supervision.expect.open_questions import OpenQuestions
    from sotbus.wire import operations as ops
    from sotbus.wire.history import WholeIdRequest
    from sotbus.wire.questions import OpenQuestionsRequest

THREADS = 8
"""Maximum number of threads that write to the node's database for requests on ``agent.sock``."""

SEARCHES = 4
"""Maximum number of threads that search for messages. A search is slow if much mail is not yet indexed."""


class AgentService:
    """The handlers of the requests about mail and addresses.

    *Errors* of every operation: SotbusError, which becomes a refusal; :class:`Unattested` if the operation needs the
    caller's session and the node cannot identify it.
    """

    def __init__(
        self,
        auth: Authenticator,
        pipeline: Pipeline,
        messages: MessageQueries,
        waiters: Waiters,
        expectations: Expectations,
        asks: OpenAsks,
        roster: Roster,
        overview: OverviewService,
        notes: RecipientNotes,
        moved: MovedService,
        hints: NameHints,
        asked: AskedQuestions,
        questions: OpenQuestions,
    ) -> None:
        self._questions = questions
        self._asked = asked
        self._hints = hints
        self._moved = moved
        self._auth = auth
        self._pipeline = pipeline
        self._router = pipeline.router
        self._recipients = pipeline.router.recipients
        self._messages = messages
        self._receipts = messages.receipts
        self._waiters = waiters
        self._expectations = expectations
        self._asks = asks
        self._roster = roster
        self._overview = overview
        self._notes = notes
        self._threads = trio.CapacityLimiter(THREADS)
        self._searching = trio.CapacityLimiter(SEARCHES)

    async def send(self, request: ops.SendRequest, caller: Caller, bound_s: float) -> results.SendResult:
        """Send a message or a reply through :meth:`Pipeline.send`."""
        deadline = trio.current_time() + bound_s
        with trio.move_on_at(deadline + GRACE_S):
            try:
                new = await self.outgoing(request, caller, bound_s, deadline)
            except SotbusError as error:  # the pipeline reports its own failures
                if request.re and (far := await self._moved.ask_former_nodes(request, caller, error, deadline)):
                    return far
                if request.re and error.code in NOT_RECEIVED and caller.as_person:
                    error.hint = self._recipients.person.advise_reply(request.re) or error.hint
                if not (is_probe(caller.name) or isinstance(error, NoSession)):  # a script tries again anonymously
                    self._overview.events.refused(caller.name, request.to or f"re:{request.re}", error)
                raise
            return await self.submit(new, request.expect_s, with_reply=bool(request.wait_s))
        raise hung(bound_s)

    async def submit(self, new: Outgoing, expect_s: int, *, with_reply: bool = False) -> results.SendResult:
        """Send a message that :meth:`outgoing` has built, and return the result. See :meth:`_send`.

        :param with_reply: wait a moment for a service's reply, unless the result is to describe the recipient.
        """
        new = self._expectations.unquiet_answer(new)
        try:
            sent = await self._send(new, expect_s)
        except SotbusError as error:
            await self._advise(error, new)
            raise
        result = sent.result(sent.unreachable)
        if new.author:
            result.to["address"] = new.author
            return result
        takes_reply = new.sender.kind != SenderKind.ANONYMOUS or new.wait_s > 0
        if takes_reply and (why := why_no_reply(self._router, new, sent)):
            result["no_reply"] = why
        if new.describe:
            await self._notes.add_to(result, new, sent)
        elif with_reply and sent.is_local and self._pipeline.deadlines.is_service(sent):
            question = self._pipeline.questions.find(new.sender, sent.message_id)
            if line := await self._waiters.reply_at_once(sent.message_id, question, new.wait_s):
                result["reply"] = decode_line(line)
        return result

    async def _advise(self, error: SotbusError, new: Outgoing) -> None:
        """Add what this node knows about the recipient's name to the error of this user's own send."""
        if new.sender.is_http_anonymous:
            return
        if new.replied_to is not None:
            self._hints.name_ended(error, new.replied_to.sender)
            return
        self._hints.name_ended(error, new.to)
        await self._hints.add_to(error, new.to, new.deadline)

    async def _send(self, new: Outgoing, expect_s: int) -> Dispatch:
        """Send a message. With ``expect_s``, expect an answer within that many seconds.

        *Durability*: the expectation is synced when this returns.
        *Errors*: those of :meth:`Pipeline.send`. After an unknown outcome there may be no expectation; a retry with the
        same key adds it.
        """
        prepared = None
        if expect_s:
            prepared = await self._expectations.prepare(new, expect_s)
        try:
            sent = await self._pipeline.send(new)
        except Gone:
            await self._expectations.note_recipient_gone(new)
            raise
        if prepared is not None:
            await self._expectations.add(prepared, new, sent)
        self._expectations.note_sent(new)
        return sent

    async def outgoing(self, request: ops.SendRequest, caller: Caller, bound_s: float, deadline: float) -> Outgoing:
        """Identify the sender of a request, and build its message."""
        if not request.wait_s >= 0:
            raise BadRequest("send: 'wait_s' must not be negative")
        if request.wait_id:
            check_wait_id(request.wait_id)
        new = await self._build_outgoing(request, caller, bound_s, deadline)
        new.waiting_process = caller.process
        return new

    async def _build_outgoing(
        self, request: ops.SendRequest, caller: Caller, bound_s: float, deadline: float
    ) -> Outgoing:
        if request.sender is not None:
            if request.re or request.child or request.tool:
                raise BadRequest("send: 'sender' cannot be combined with 're', 'child' or 'tool'")
            if request.wait_s:
                script = await self._auth.asking_script(caller, request.sender, bound_s)
            else:
                script = self._auth.script(caller, request.sender)
            return Outgoing.of_send(request, script, deadline)
        sender = await self._auth.sender(caller, bound_s, request.child, request.tool)
        replied_to = None
        if request.re:
            re = await self._canonical(request.re, bound_s)
            request = replace(request, re=re)

            async def find(recipient: Sender) -> Indexed:
                got = partial(self._messages.got, recipient, re)
                recent = self._receipts.recent.get(re)
                needs_io = recent is None or recipient.former or recipient.has_joined_after(recent)
                return await in_thread(got, bound_s, self._searching) if needs_io else got()

            replied_to = await self._auth.as_recipient(sender, caller, bound_s, find)
            sender = _as_addressed(sender, replied_to)
        new = Outgoing.of_send(request, sender, deadline, replied_to)
        # HTTP has no other way to say that its client will wait
        if caller.kind == CallerKind.HTTP and request.expires_s:
            new.fields = {**new.fields, ASK: True}
        if caller.as_person:
            new = await aim_at_author(new, self._receipts, self._searching)
        if new.author and request.expect_s:  # this node would never see the reply
            why = "--expect does not work for an answer that another box has passed on; nothing was sent"
            raise BadRequest(why, hint=f"omit it, or run 'sotbus send --expect DURATION {new.author} TEXT'")
        return new

    async def resolve(self, request: ops.ResolveRequest, caller: Caller, bound_s: float) -> results.Resolved:
        """Resolve an address and report each step, without sending anything."""
        deadline, nodes = trio.current_time() + bound_s, self._router.nodes
        found = await self._router.resolve(request.to, deadline)
        if (
            isinstance(found.outcome, ResolvedTarget)
            and found.outcome.kind == RecipientKind.REMOTE
            and found.claim is None
        ):
            far, found = found.outcome, await nodes.inspect(found.outcome, deadline)
            held = self._pipeline.held
            if isinstance(found.outcome, Unavailable) and held is not None and held.hold_s(far.node):
                found.outcome = replace(far, waits=f"{far.node} is unreachable, so a message would be held")
        if isinstance(found.outcome, SotbusError) and _is_own(caller):
            await self._hints.add_to(found.outcome, request.to, deadline)
        if (cached := nodes.cached(request.to)) is not None:
            found.steps.insert(0, ("cache", f"a send tries {cached.node} first, where the ID was recently live"))
        return results.Resolved(resolution=_resolution(found))

    async def recipients(self, request: ops.RecipientsRequest, caller: Caller, bound_s: float) -> results.Recipients:
        """Return one page of the recipient list. ``more`` is true if another page follows."""
        wanted = Filter(request.status, request.name, down=request.down, topic=request.topic)
        page = await self._roster.for_agent(request.node, request.skip, trio.current_time() + bound_s, wanted)
        if not _is_own(caller):
            for row in page.recipients:
                row.pop("was", None)
        return page

    async def message(self, request: ops.MessageRequest, caller: Caller, bound_s: float) -> results.ReceiptReport:
        """Return a message's receipt: its state (such as filed or acknowledged) and the facts that show that state."""
        sender = await self._asker(caller, request.sender, bound_s, request.child)
        if request.sender is None:
            sender = await self._auth.with_mailboxes(sender, caller, bound_s)
        message_id = await self._canonical(request.id, bound_s)
        deadline = trio.current_time() + bound_s
        receipt = await self._asked.receipt(sender, message_id, deadline, withdraw=request.withdraw)
        if has_turn_ended(receipt):  # its asker stops waiting, and does not withdraw it
            self._asked.forget(sender, message_id)
        return receipt

    async def replies(self, request: ops.RepliesRequest, caller: Caller, bound_s: float) -> results.Replies:
        """Return the replies to one of the caller's messages, oldest first. With ``wait_s``, wait for one."""
        if request.wait_s < 0:
            raise BadRequest("replies: 'wait_s' must not be negative")
        sender = await self._auth.sender(caller, bound_s)
        message_id = await self._canonical(request.id, bound_s)
        work = partial(self._messages.replies, sender, message_id, request.after, mark=request.mark)
        look = partial(in_thread, work, bound_s, self._searching)
        first_wait_s = 0 if request.after else request.wait_s
        with self._asks.waits.waiting(sender, message_id), self._polling(sender, message_id, first_wait_s):
            found = await self._waiters.long_poll((REPLY, request.id), look, bool, request.wait_s, caller.disconnected)
        if found:
            self._pipeline.admission.note_fetched(message_id)
        return results.Replies(replies=found)

    async def first_reply(self, request: ops.FirstReplyRequest, caller: Caller, bound_s: float) -> results.FirstReply:
        """Return the first reply to a message that the caller sent, as the raw line from the mailbox.

        If there is no reply yet, wait up to ``request.wait_s`` seconds.

        *Errors*: with ``request.yields``, those of :meth:`OpenAsks.check_not_mutual`.
        """
        sender = await self._asker(caller, request.sender, bound_s)
        message_id = await self._canonical(request.id, bound_s)
        question = self._pipeline.questions.find(sender, message_id)
        search = partial(self._messages.first_reply, sender, message_id)

        async def look() -> str | None:
            if question.reply:
                return decode_line(question.reply)
            line = None if question.is_open else await in_thread(search, bound_s, self._searching)
            if line is None and request.yields:
                asker = partial(self._auth.with_mailboxes, sender, caller, bound_s)
                try:
                    await self._asks.check_not_mutual(message_id, asker)
                except SotbusError:  # the asker is told that its question stands
                    self._asked.forget(sender, message_id)
                    raise
            return line

        topic, wait_s, disconnected = (REPLY, request.id), request.wait_s, caller.disconnected
        with self._asks.waits.waiting(sender, message_id), self._polling(sender, message_id, wait_s):
            line = await self._waiters.long_poll(topic, look, lambda found: found is not None, wait_s, disconnected)
        if line is not None:
            self._asked.forget(sender, message_id)
        return results.FirstReply(line=line or "")

    async def open_questions(self, _: OpenQuestionsRequest, caller: Caller, bound_s: float) -> OpenQuestionList:
        """Return the questions that the caller's session has read and not answered, and whose askers still wait."""
        sender = await self._auth.sender(caller, bound_s)
        session = self._recipients.instances.find_live(str(sender.recipient).partition("/")[0])
        if session is None:
            return OpenQuestionList(questions=[], settled=[])
        return await in_thread(partial(self._questions.survey, session), bound_s, self._searching)

    async def _asker(self, caller: Caller, script_name: str | None, bound_s: float, child: str = "") -> Sender:
        """Identify the caller of a request about a sent message: its session, or the script that it names."""
        if script_name is None:
            return await self._auth.sender(caller, bound_s, child)
        return await self._auth.asking_script(caller, script_name, bound_s)

    def _polling(self, sender: Sender, message_id: str, wait_s: float) -> AbstractContextManager[None]:
        """Record a request for a first reply, if it waits."""
        if wait_s > 0:
            return self._pipeline.awaited.polling(sender, message_id, min(wait_s, LONGEST_WAIT_S))
        return nullcontext()

    async def mail(self, request: ops.MailRequest, caller: Caller, bound_s: float) -> results.Messages:
        """Return the calling service's messages that follow the position ``request.after``.

        Unless ``request.peek`` is set, the messages up to that position are marked as read. The returned ones stay
        unread.

        *Durability*: the mailbox's read position is updated before the response.
        """
        sender = await self._auth.sender(caller, bound_s)
        if sender.kind != SenderKind.SERVICE:
            raise Unattested("only a service can read its mail this way")
        mailbox = ServiceMailbox(self._receipts.index.clients[RecipientKind.SERVICE], str(sender.recipient).lower())
        work = partial(mailbox.read, request.after, peek=request.peek, is_streamed=request.streamed)
        return await in_thread(work, bound_s, self._searching)

    async def ack(self, request: ops.AckRequest, caller: Caller, bound_s: float) -> results.Acknowledged:
        """Acknowledge messages that the caller has received. *Durability*: synced before the response."""
        deadline = trio.current_time() + bound_s
        sender = await self._auth.sender(caller, bound_s, request.child)
        ids = [await self._canonical(typed, bound_s) for typed in request.ids]

        async def acknowledge(recipient: Sender) -> list[Indexed]:
            return await in_thread(partial(self._messages.ack, recipient, ids, request.note), bound_s, self._searching)

        try:
            found = await self._auth.as_recipient(sender, caller, bound_s, acknowledge)
        except SotbusError as error:
            if len(ids) > 1 and await self._moved.find_former(caller, error, deadline):  # they may be on several nodes
                for message_id in ids:
                    await self.ack(replace(request, ids=[message_id]), caller, deadline - trio.current_time())
            elif not await self._moved.ask_former_nodes(request, caller, error, deadline):
                raise
            return results.Acknowledged(ids=ids)
        with trio.move_on_at(min(deadline, trio.current_time() + FOLLOW_UP_S)):
            for entry in (entry for entry in found if entry.node != self._receipts.node):
                with suppress(SotbusError):  # the sender's node also learns of it when it asks for the receipt
                    origin = _as_addressed(sender, entry).origin()
                    await self._pipeline.deliveries.remote.ack(entry, origin, request.note, deadline)
        return results.Acknowledged(ids=ids)

    async def thread(self, request: ops.ThreadRequest, caller: Caller, bound_s: float) -> results.Thread:
        """Return one page of the messages in a thread, as raw mailbox lines."""
        sender = await self._auth.with_mailboxes(await self._auth.sender(caller, bound_s), caller, bound_s)
        work = partial(self._messages.thread, sender, await self._canonical(request.id, bound_s), request.skip)
        return await in_thread(work, bound_s, self._searching)

    async def history(self, request: ops.HistoryRequest, caller: Caller, bound_s: float) -> results.HistoryPage:
        """Return the latest mail of the session at ``request.address``.

        The caller need not be that session. Any local process whose entry in ``/proc`` the node can read may ask, since
        such a process could read the mailbox files itself.
        """
        deadline = trio.current_time() + bound_s
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        return await self._overview.history(request.address, deadline)

    async def whole_id(self, request: WholeIdRequest, caller: Caller, bound_s: float) -> WholeId:
        """Return the ID that an ending stands for, among the messages that the caller may see."""
        sender = await self._auth.with_mailboxes(await self._auth.sender(caller, bound_s), caller, bound_s)
        return WholeId(
            id=await in_thread(partial(self._messages.whole_id, sender, request.ending), bound_s, self._searching)
        )

    async def _canonical(self, typed: str, bound_s: float) -> str:
        """Return a message ID as it is stored, given the ID as a user typed it.

        The two can differ only for a ULID typed with lower-case letters, so only that case needs a search.
        """
        if typed == typed.upper() or not ULID.fullmatch(typed):
            return typed
        return await in_thread(partial(self._messages.canonical, typed), bound_s, self._searching)

    async def mute(self, request: ops.MuteRequest, caller: Caller, bound_s: float) -> results.Mutes:
        """Mute or unmute a sender for the caller, or list the muted senders.

        *Durability*: a change is synced before the response.
        """
        mutes, deadline = self._pipeline.admission.mutes, trio.current_time() + bound_s
        recipient = str((await self._auth.sender(caller, bound_s)).recipient).lower()
        if request.action == MuteAction.LIST:
            return results.Mutes(muted=[self._describe_mute(*mute) for mute in mutes.of(recipient)])
        if request.action not in (MuteAction.ADD, MuteAction.REMOVE) or request.for_s < 0:
            raise BadRequest("mute: 'action' must be add, remove or list, and 'for_s' must not be negative")
        remove = partial(mutes.remove, recipient)
        remove_as_given = partial(remove, request.address)
        if request.action == MuteAction.REMOVE and await in_thread(remove_as_given, bound_s, self._threads):
            await self._publish_mutes(bound_s)
            return results.Mutes(address=request.address)  # matched as listed, so the sender need not exist
        sender = await self._router.identity(request.address, deadline)
        if request.action == MuteAction.ADD:
            await in_thread(partial(mutes.add, recipient, sender, request.for_s), bound_s, self._threads)
        elif not await in_thread(partial(remove, sender), bound_s, self._threads):
            raise NotFound(f"{sender} is not muted", hint="run 'sotbus mutes' to list muted senders")
        await self._publish_mutes(bound_s)
        return results.Mutes(address=sender)

    async def _publish_mutes(self, bound_s: float) -> None:
        if self._pipeline.shared_mutes:
            await in_thread(self._pipeline.shared_mutes.publish, bound_s, self._threads)

    def _describe_mute(self, sender: str, until: float) -> results.Mute:
        return results.Mute(address=sender, until=until, **_given(name=self._recipients.names.of(sender)))


def _is_own(caller: Caller) -> bool:
    """Check whether a caller is certainly this user's. An HTTP client without a token need not be."""
    return caller.kind != CallerKind.HTTP or (caller.sender is not None and not caller.sender.is_http_anonymous)


def _as_addressed(sender: Sender, got: Indexed) -> Sender:
    """Give a successor the ID to which another node sent a message, since that accepts a response from no other."""
    if (
        got.node == sender.node
        or sender.kind != SenderKind.INSTANCE
        or got.kind not in (RecipientKind.INSTANCE, RecipientKind.SUBAGENT)
    ):
        return sender
    return sender._replace(recipient=parse(got.mailbox.partition("/")[0]).recipient)


def _resolution(found: ResolveResult) -> results.Resolution:
    """Convert the result of resolving an address into the response for the client.

    The response lists the steps taken, and then the destination or the error. Empty optional fields are omitted.
    """
    steps, outcome = [results.ResolutionStep(step=step, found=what) for step, what in found.steps], found.outcome
    if not isinstance(outcome, ResolvedTarget):
        more = _given(hint=outcome.hint, **{name: list(getattr(outcome, name, ())) for name in ("candidates", "nodes")})
        return results.Resolution(steps=steps, error=outcome.code, detail=str(outcome), **more)
    # no other box was asked
    is_live = not outcome.waits and (found.is_here or not isinstance(outcome.address, AtHandle))
    if outcome.kind == RecipientKind.REMOTE:
        claim = found.claim
        is_live = claim is not None and claim.live
        if claim is not None and not (claim.live or claim.parked):
            return _resolution(
                ResolveResult(Unavailable(f"{outcome.address} is registered but not running"), found.steps)
            )
        if claim is not None:
            outcome = replace(outcome, kind=claim.kind, waits="" if is_live else "the conversation is parked")
    more = _given(agent_id=outcome.child and outcome.child.agent_id, node=outcome.node)
    to = results.ResolvedDestination(
        kind=outcome.kind, address=str(outcome.address), live=is_live, waits=outcome.waits, **more
    )
    return results.Resolution(steps=steps, destination=to)


def _given(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}
