"""The operations of ``agent.sock``: sessions and services register there, and send to addresses."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.address import AtHandle
from sotbus.errors import BadRequest, MountHung, SotbusError
from sotbus.machine.harnesses import is_shared
from sotbus.node.handlers.authentication import NoSession, Unattested
from sotbus.node.messages.crossings import Crossing
from sotbus.node.messages.lines import ULID
from sotbus.node.messages.messages import MessageQueries, unknown
from sotbus.node.messages.service_mailbox import ServiceMailbox
from sotbus.node.pauses import name_of
from sotbus.node.peers.links import FOLLOW_UP_S
from sotbus.node.pruning.probes import Probes, is_probe
from sotbus.node.send.pipeline import REPLY
from sotbus.node.send.reply_path import why_no_reply
from sotbus.node.store.store import FILED, NOT_FILED
from sotbus.node.values import ANONYMOUS, GRACE_S, Outgoing, hung, in_thread
from sotbus.resolve.errors import NotFound, Unavailable
from sotbus.resolve.local import REMOTE, SERVICE, ResolvedTarget, ResolveResult
from sotbus.text import seconds
from sotbus.wire import results
from sotbus.wire.listing import Filter

if TYPE_CHECKING:
    from sotbus.node.expect.asks import OpenAsks
    from sotbus.node.expect.expectations import Expectations
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.handlers.held import HeldService
    from sotbus.node.handlers.inbox import InboxService
    from sotbus.node.handlers.jobs import JobService
    from sotbus.node.handlers.overview import OverviewService
    from sotbus.node.handlers.recipient_note import RecipientNotes
    from sotbus.node.handlers.recipients import Roster
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.notify.notifications import Notifications
    from sotbus.node.pauses import Pauses
    from sotbus.node.pruning.pruner import Pruner
    from sotbus.node.send.pipeline import Pipeline, Waiters
    from sotbus.node.sessions.hand_over import HandOver
    from sotbus.node.sessions.reconciler import Reconciler
    from sotbus.node.values import Caller, Indexed, Sender
    from sotbus.node.wake.loop import WakeLoop
    from sotbus.resolve.directory import Child, RegisteredSession
    from sotbus.wire import operations as ops

THREADS = 8
"""Maximum number of threads that write to the node's database for requests on ``agent.sock``."""

PRUNE_S = 60.0
"""Timeout for one request of ``sotbus prune``, in seconds.

Pruning is slow on a busy disk, so the client also waits longer than usual.
"""

SEARCHES = 4
"""Maximum number of threads that search for messages. A search is slow if much mail is not yet indexed."""


class AgentService:
    """The handlers of the requests on ``agent.sock``.

    *Errors* of every operation: SotbusError, which becomes a refusal; :class:`Unattested` if the operation needs the
    caller's session and the node cannot identify it.
    """

    def __init__(
        self,
        auth: Authenticator,
        pipeline: Pipeline,
        receipts: Receipts,
        waiters: Waiters,
        expectations: Expectations,
        asks: OpenAsks,
        wakes: WakeLoop,
        reconciler: Reconciler,
        hand_over: HandOver,
        pruner: Pruner,
        probes: Probes,
        roster: Roster,
        overview: OverviewService,
        jobs: JobService,
        inbox: InboxService,
        pauses: Pauses,
        notifications: Notifications,
        notes: RecipientNotes,
        held: HeldService,
    ) -> None:
        self.pipeline = pipeline
        self._auth = auth
        self._router = pipeline.router
        self._recipients = pipeline.router.recipients
        self._children = self._recipients.children
        self._receipts = receipts
        self.messages = MessageQueries(receipts)
        self.roster = roster
        self.overview = overview
        self.jobs = jobs
        self.inbox = inbox
        self._pauses = pauses
        self.notifications = notifications
        self.notes = notes
        self.held = held
        self._waiters = waiters
        self.expectations = expectations
        self.asks = asks
        self._wakes = wakes
        self._reconciler = reconciler
        self._hand_over = hand_over
        self._pruner = pruner
        self._probes = probes
        self._pruning = trio.CapacityLimiter(1)
        self._threads = trio.CapacityLimiter(THREADS)
        self._searching = trio.CapacityLimiter(SEARCHES)

    async def register(self, request: ops.RegisterRequest, caller: Caller, bound_s: float) -> results.Registered:
        """Register a session, and return its ``id`` and ``address``.

        *Durability*: synced before the response.
        """

        def work() -> RegisteredSession:
            self._auth.check_container(caller)
            family = self._auth.family(caller)
            process, harness = self._auth.subject(family, request.pid, request.start)
            must_name = is_shared(harness)  # unlike a program that only gives such a harness's name
            harness = harness if must_name else request.harness or harness
            named = self._auth.callers.conversation(family, process, harness) if is_shared(harness) else ""
            shared, conversation = bool(named), named or request.conversation
            if (must_name or named) and not (named and request.conversation in ("", named)):
                raise Unattested(f"{harness} did not set the conversation ID in the caller's environment")
            shared = shared or (not harness and family.said == f"@{request.handle}")  # a Python program's bus
            return self._recipients.instances.register(
                harness, conversation, process, request.label, request.handle, cwd=request.cwd, shared=shared
            )

        self._router.view.changed()  # a join may have given up another handle
        known = await in_thread(work, bound_s, self._threads)
        return results.Registered(id=str(known.instance), address=f"{known.instance}@{self._recipients.node}")

    async def sync(self, request: ops.SyncRequest, _: Caller, bound_s: float) -> None:
        """Reread a session's record now, instead of at the next periodic check, and update the node's tables from it.

        The record is the file in which a session keeps its current ID, handles and activity. Any caller may ask for
        this, since the node would read the file anyway.
        """
        self._router.view.changed()
        self._wakes.changed(*await in_thread(partial(self._reconciler.sync, request.key), bound_s, self._threads))

    async def check_process(self, request: ops.ProcessRequest, _: Caller, bound_s: float) -> results.ProcessState:
        """Report whether a process of this host is running, for a caller that cannot see its PID namespace."""
        processes = self._recipients.instances.processes
        process = processes.named(request.pid, request.start, request.pidns)
        check = processes.is_alive_elsewhere if processes.is_contained(process) else processes.runs
        return results.ProcessState(runs=await in_thread(partial(check, process), bound_s, self._threads))

    async def check_wakes(self, _: ops.WakesRequest, __: Caller, bound_s: float) -> results.Wakes:
        """Report, for each live agent, anything that prevents it from being woken or reading its mail."""
        with trio.move_on_after(bound_s):
            return results.Wakes(sessions=await self.notes.check_all(bound_s))
        raise MountHung(f"timed out after {seconds(bound_s)} checking the sessions")

    async def describe(self, request: ops.DescribeRequest, _: Caller, bound_s: float) -> results.RecipientNote:
        """Report what one session is doing, and what keeps it from its mail."""
        return await self.notes.look_up(request.id, request.name, bound_s)

    async def pause(self, request: ops.PauseRequest, caller: Caller, bound_s: float) -> results.Paused:
        """Pause or resume sessions. Any process of this user may ask, since it could edit their records itself."""
        if bool(request.address) == request.everyone:
            raise BadRequest("pause: give either 'address' or 'everyone'")
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        deadline = trio.current_time() + bound_s
        instance = await self._router.own_session(request.address, deadline) if request.address else ""
        sessions = await in_thread(partial(self._pauses.change, request.action, instance), bound_s, self._threads)
        self._wakes.changed(*sessions)
        return results.Paused(sessions=sorted(map(name_of, sessions)))

    async def release(self, request: ops.ReleaseRequest, caller: Caller, bound_s: float) -> None:
        """End the caller's session permanently."""
        if request.ended not in ("closed", "released"):
            raise BadRequest("release: 'ended' must be closed or released")

        def work() -> None:
            owner = self._auth.callers.owner(self._auth.family(caller))
            if isinstance(owner, str):
                raise BadRequest(f"{owner} is a service", hint=f"run 'sotbus service release {owner}'")
            self._recipients.instances.release(owner, request.ended)
            with suppress(SotbusError):  # the periodic upkeep retries the hand-over
                self._hand_over.retry()

        await in_thread(work, bound_s, self._threads)

    async def end_probe(self, _: ops.EndProbeRequest, caller: Caller, bound_s: float) -> None:
        """Remove the test sessions that the calling ``sotbus doctor --probe`` created, and any left by killed runs."""
        await in_thread(lambda: self._probes.remove(self._auth.family(caller).caller), bound_s, self._threads)

    async def bind(self, request: ops.BindRequest, caller: Caller, bound_s: float) -> results.Bound:
        """Register a subagent of the caller's session, and return its ``address``.

        *Durability*: synced before the response.
        """

        def work() -> Child:
            return self._children.bind(self._auth.session(caller).instance, request.agent_id, request.name)

        return self._bound(await in_thread(work, bound_s, self._threads))

    async def turn(self, request: ops.TurnRequest, caller: Caller, bound_s: float) -> results.Bound:
        """Begin or end a subagent's turn. The request is idempotent.

        Mail that is unread when the turn ends is handed to the parent session within a minute.

        *Durability*: synced before the response.
        """

        def work() -> Child | None:
            session = self._auth.session(caller)
            if request.action == "begin":
                return self._children.begin(session, request.agent_id, request.name)
            if request.action == "end":
                child = self._children.end(session.instance, request.agent_id)
                if child is not None:
                    with suppress(SotbusError):  # the periodic upkeep retries the hand-over
                        self._hand_over.run(f"{child.parent}/{child.agent_id}")
                return child
            raise BadRequest("turn: 'action' must be begin or end")

        child = await in_thread(work, bound_s, self._threads)
        return self._bound(child) if child is not None else results.Bound()

    async def wait(self, caller: Caller, bound_s: float) -> results.Woken:
        """Wait until the caller's session should be woken to read its mail.

        The wait has no time limit: ``bound_s`` applies only to identifying the session.
        """
        session = await in_thread(lambda: self._auth.session(caller), bound_s, self._threads)
        assert caller.process is not None
        self._wakes.changed(session)  # mail may be waiting for this watcher
        return await self._wakes.watchers.wait(session, caller.process.runs)

    async def tool(self, request: ops.ToolRequest, caller: Caller, bound_s: float) -> None:
        """Record that a subagent's tool call has begun or ended."""

        def work() -> None:
            parent = self._auth.session(caller).instance
            if request.action == "begin":
                self._children.begin_tool(parent, request.id, request.agent_id)
            elif request.action == "end":
                self._children.end_tool(parent, request.id)
            else:
                raise BadRequest("tool: 'action' must be begin or end")

        await in_thread(work, bound_s, self._threads)

    async def service(self, request: ops.ServiceRequest, caller: Caller, bound_s: float) -> results.Services:
        """Register or release a service's name, or list the services."""
        services, node = self._recipients.services, self._recipients.node

        def work() -> results.Services:
            if request.action == "register" and request.token:
                self._auth.check_on_host(caller)
                registered, token = services.register_token(request.name)
                return results.Services(address=f"{registered.name}@{node}", token=token)
            if request.action == "register":
                self._auth.check_container(caller)
                process, _ = self._auth.subject(self._auth.family(caller), request.pid, request.start)
                return results.Services(address=f"{services.register(request.name, process).name}@{node}")
            if request.action == "release":
                services.release(request.name, self._auth.family(caller).ids)
                return results.Services()
            if request.action == "list":
                listed = (service for service in services.listed() if not services.is_inbox(service.name))
                return results.Services(services=[results.Service(name=s.name, up=s.up) for s in listed])
            raise BadRequest("service: 'action' must be register, release or list")

        return await in_thread(work, bound_s, self._threads)

    async def send(self, request: ops.SendRequest, caller: Caller, bound_s: float) -> results.SendResult:
        """Send a message or a reply through :meth:`Pipeline.send`."""
        deadline = trio.current_time() + bound_s
        with trio.move_on_at(deadline + GRACE_S):
            try:
                new = await self._outgoing(request, caller, bound_s, deadline)
            except SotbusError as error:  # the pipeline reports its own failures
                if not (is_probe(caller.name) or isinstance(error, NoSession)):  # a script tries again anonymously
                    self.overview.events.refused(caller.name, request.to or f"re:{request.re}", error)
                raise
            new.describe = request.describe
            sent = await self.expectations.send(new, request.expect_s)
            result = sent.result(new.unreachable)
            if new.sender.kind != ANONYMOUS and (why := why_no_reply(self._router, new, sent)):
                result["no_reply"] = why
            if new.describe:
                await self.notes.add_to(result, new, sent)
            return result
        raise hung(bound_s)

    async def _outgoing(self, request: ops.SendRequest, caller: Caller, bound_s: float, deadline: float) -> Outgoing:
        if request.sender is not None:
            if request.re or request.child or request.tool:
                raise BadRequest("send: 'sender' cannot be combined with 're', 'child' or 'tool'")
            return Outgoing.of_send(request, self._auth.script(caller, request.sender), deadline)
        sender = await self._auth.sender(caller, bound_s, request.child, request.tool)
        replied_to = None
        if request.re:
            re = await self._canonical(request.re, bound_s)
            request = request.replace(re=re)

            async def find(recipient: Sender) -> Indexed:
                got = partial(self.messages.got, recipient, re)
                is_recent = re in self._receipts.recent  # if so, the lookup does no I/O and needs no thread
                return got() if is_recent else await in_thread(got, bound_s, self._searching)

            replied_to = await self._auth.as_recipient(sender, caller, bound_s, find)
        return Outgoing.of_send(request, sender, deadline, replied_to)

    async def resolve(self, request: ops.ResolveRequest, _: Caller, bound_s: float) -> results.Resolved:
        """Resolve an address and report each step, without sending anything."""
        deadline, nodes = trio.current_time() + bound_s, self._router.nodes
        found = await self._router.resolve(request.to, deadline)
        if isinstance(found.outcome, ResolvedTarget) and found.outcome.kind == REMOTE and found.claim is None:
            far, found = found.outcome, await nodes.inspect(found.outcome, deadline)
            if isinstance(found.outcome, Unavailable) and self.held.mail.hold_s(far.node):
                found.outcome = replace(far, waits=f"{far.node} is unreachable, so a message would be held")
        if (cached := nodes.cached(request.to)) is not None:
            found.steps.insert(0, ("cache", f"a send tries {cached.node} first, where the ID was recently live"))
        return results.Resolved(resolution=_resolution(found))

    async def recipients(self, request: ops.RecipientsRequest, _: Caller, bound_s: float) -> results.Recipients:
        """Return one page of the recipient list. ``more`` is true if another page follows."""
        wanted = Filter(request.status, request.name)
        return await self.roster.for_agent(request.node, request.skip, trio.current_time() + bound_s, wanted)

    async def message(self, request: ops.MessageRequest, caller: Caller, bound_s: float) -> results.Receipt:
        """Return a message's receipt: its state (such as filed or acknowledged) and the facts that show that state."""
        sender = await self._auth.with_mailboxes(await self._auth.sender(caller, bound_s), caller, bound_s)
        request, deadline = (
            request.replace(id=await self._canonical(request.id, bound_s)),
            trio.current_time() + bound_s,
        )

        def work() -> Crossing | results.Receipt | None:
            return self.messages.sent_away(sender, request.id) or self.messages.facts(sender, request.id)

        found = await in_thread(work, bound_s, self._searching)
        if isinstance(found, Crossing):
            return await self.pipeline.deliveries.remote.receipt(found, deadline)
        if found is None:  # the message is still being written, went to another node, or was never filed
            if (sent := await self.pipeline.repeats.by_id(request.id)) is None:
                raise unknown(request.id)
            state = {FILED: "filed", NOT_FILED: "not filed"}.get(await self.pipeline.repeats.state(sent), "unknown")
            return results.Receipt(id=request.id, state=state, address=sent.address, facts=[])
        return found

    async def replies(self, request: ops.RepliesRequest, caller: Caller, bound_s: float) -> results.Replies:
        """Return the replies to one of the caller's messages, oldest first. With ``wait_s``, wait for one."""
        if request.wait_s < 0:
            raise BadRequest("replies: 'wait_s' must not be negative")
        sender = await self._auth.sender(caller, bound_s)
        message_id = await self._canonical(request.id, bound_s)
        work = partial(self.messages.replies, sender, message_id, request.after)
        look = partial(in_thread, work, bound_s, self._searching)
        with self.asks.waits.waiting(sender, message_id):
            found = await self._waiters.long_poll((REPLY, request.id), look, bool, request.wait_s, caller.disconnected)
        return results.Replies(replies=found)

    async def first_reply(self, request: ops.FirstReplyRequest, caller: Caller, bound_s: float) -> results.FirstReply:
        """Return the first reply to a message that the caller sent, as the raw line from the mailbox.

        If there is no reply yet, wait up to ``request.wait_s`` seconds.

        *Errors*: with ``request.yields``, those of :meth:`OpenAsks.check_not_mutual`.
        """
        sender = await self._auth.sender(caller, bound_s)
        message_id = await self._canonical(request.id, bound_s)

        async def look() -> str | None:
            line = await in_thread(partial(self.messages.first_reply, sender, message_id), bound_s, self._searching)
            if line is None and request.yields:
                asker = partial(self._auth.with_mailboxes, sender, caller, bound_s)
                await self.asks.check_not_mutual(message_id, asker)
            return line

        topic, wait_s, disconnected = (REPLY, request.id), request.wait_s, caller.disconnected
        with self.asks.waits.waiting(sender, message_id):
            line = await self._waiters.long_poll(topic, look, lambda found: found is not None, wait_s, disconnected)
        return results.FirstReply(line=line or "")

    async def mail(self, request: ops.MailRequest, caller: Caller, bound_s: float) -> results.Messages:
        """Return the calling service's messages that follow the position ``request.after``.

        Unless ``request.peek`` is set, the messages up to that position are marked as read. The returned ones stay
        unread.

        *Durability*: the mailbox's read position is updated before the response.
        """
        sender = await self._auth.sender(caller, bound_s)
        if sender.kind != SERVICE:
            raise Unattested("only a service can read its mail this way")
        mailbox = ServiceMailbox(self._receipts.index.clients[SERVICE], str(sender.recipient).lower())
        work = partial(mailbox.read, request.after, peek=request.peek)
        return await in_thread(work, bound_s, self._searching)

    async def ack(self, request: ops.AckRequest, caller: Caller, bound_s: float) -> results.Acknowledged:
        """Acknowledge messages that the caller has received. *Durability*: synced before the response."""
        deadline = trio.current_time() + bound_s
        sender = await self._auth.sender(caller, bound_s, request.child)
        ids = [await self._canonical(typed, bound_s) for typed in request.ids]

        async def acknowledge(recipient: Sender) -> list[Indexed]:
            return await in_thread(partial(self.messages.ack, recipient, ids, request.note), bound_s, self._searching)

        found = await self._auth.as_recipient(sender, caller, bound_s, acknowledge)
        with trio.move_on_at(min(deadline, trio.current_time() + FOLLOW_UP_S)):
            for entry in (entry for entry in found if entry.node != self._receipts.node):
                with suppress(SotbusError):  # the sender's node also learns of it when it asks for the receipt
                    await self.pipeline.deliveries.remote.ack(entry, sender.origin(), request.note, deadline)
        return results.Acknowledged(ids=ids)

    async def thread(self, request: ops.ThreadRequest, caller: Caller, bound_s: float) -> results.Thread:
        """Return one page of the messages in a thread, as raw mailbox lines."""
        sender = await self._auth.with_mailboxes(await self._auth.sender(caller, bound_s), caller, bound_s)
        work = partial(self.messages.thread, sender, await self._canonical(request.id, bound_s), request.skip)
        return await in_thread(work, bound_s, self._searching)

    async def history(self, request: ops.HistoryRequest, caller: Caller, bound_s: float) -> results.History:
        """Return the latest mail of the session at ``request.address``.

        The caller need not be that session. Any local process whose entry in ``/proc`` the node can read may ask, since
        such a process could read the mailbox files itself.
        """
        deadline = trio.current_time() + bound_s
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        return await self.overview.history(request.address, deadline)

    async def feed(self, _: ops.FeedRequest, caller: Caller, bound_s: float) -> results.History:
        """Return the latest messages of this box, to the same callers as :meth:`history`."""
        deadline = trio.current_time() + bound_s
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        return await self.overview.feed(deadline)

    async def _canonical(self, typed: str, bound_s: float) -> str:
        """Return a message ID as it is stored, given the ID as a user typed it.

        The two can differ only for a ULID typed with lower-case letters, so only that case needs a search.
        """
        if typed == typed.upper() or not ULID.fullmatch(typed):
            return typed
        return await in_thread(partial(self.messages.canonical, typed), bound_s, self._searching)

    async def mute(self, request: ops.MuteRequest, caller: Caller, bound_s: float) -> results.Mutes:
        """Mute or unmute a sender for the caller, or list the muted senders.

        *Durability*: a change is synced before the response.
        """
        mutes, deadline = self.pipeline.admission.mutes, trio.current_time() + bound_s
        recipient = str((await self._auth.sender(caller, bound_s)).recipient).lower()
        if request.action == "list":
            return results.Mutes(muted=[results.Mute(address=who, until=until) for who, until in mutes.of(recipient)])
        if request.action not in ("add", "remove") or request.for_s < 0:
            raise BadRequest("mute: 'action' must be add, remove or list, and 'for_s' must not be negative")
        remove = partial(mutes.remove, recipient)
        if request.action == "remove" and await in_thread(partial(remove, request.address), bound_s, self._threads):
            return results.Mutes(address=request.address)  # matched as listed, so the sender need not exist
        sender = await self._router.identity(request.address, deadline)
        if request.action == "add":
            await in_thread(partial(mutes.add, recipient, sender, request.for_s), bound_s, self._threads)
        elif not await in_thread(partial(remove, sender), bound_s, self._threads):
            raise NotFound(f"{sender} is not muted", hint="run 'sotbus mutes' to list muted senders")
        return results.Mutes(address=sender)

    async def prune(self, request: ops.PruneRequest, _: Caller, __: float) -> results.Pruned:
        """Remove the data of ended sessions, one page of mailboxes per request; see :meth:`Pruner.run`.

        Any process of this user may ask, since it could delete the files itself.
        """
        try:
            return await in_thread(partial(self._pruner.run, request), PRUNE_S, self._pruning)
        finally:
            self._router.view.changed()

    def _bound(self, child: Child) -> results.Bound:
        return results.Bound(address=f"{child.parent}/{child.agent_id}@{self._recipients.node}")


def _resolution(found: ResolveResult) -> results.Resolution:
    """Convert the result of resolving an address into the response for the client.

    The response lists the steps taken, and then the destination or the error. Empty optional fields are omitted.
    """
    steps, outcome = [results.Step(step=step, found=what) for step, what in found.steps], found.outcome
    if not isinstance(outcome, ResolvedTarget):
        more = _given(hint=outcome.hint, **{name: list(getattr(outcome, name, ())) for name in ("candidates", "nodes")})
        return results.Resolution(steps=steps, error=outcome.code, detail=str(outcome), **more)
    is_live = not outcome.waits and (
        found.is_here or not isinstance(outcome.address, AtHandle)
    )  # no other box was asked
    if outcome.kind == REMOTE:
        claim = found.claim
        is_live = claim is not None and claim.live
        if claim is not None and not (claim.live or claim.parked):
            return _resolution(
                ResolveResult(Unavailable(f"{outcome.address} is registered but not running"), found.steps)
            )
        if claim is not None:
            outcome = replace(outcome, kind=claim.kind, waits="" if is_live else "the conversation is parked")
    more = _given(agent_id=outcome.child and outcome.child.agent_id, node=outcome.node)
    to = results.Destination(kind=outcome.kind, address=str(outcome.address), live=is_live, waits=outcome.waits, **more)
    return results.Resolution(steps=steps, destination=to)


def _given(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}
