"""The operations of ``agent.sock``: sessions and services register there, and send to addresses."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.session.conversation import VARIABLES
from sotbus.errors import BadRequest, SotbusError
from sotbus.node.messages.ids import ULID
from sotbus.node.messages.messages import Messages
from sotbus.node.messages.service_mailbox import ServiceMailbox
from sotbus.node.messages.waiting import waiting
from sotbus.node.recipients.attested import Attested, hung
from sotbus.node.recipients.callers import Callers, Unattested
from sotbus.node.recipients.directory import resolution_payload
from sotbus.node.recipients.instances import Registration
from sotbus.resolve.errors import NotFound
from sotbus.resolve.local import SERVICE

if TYPE_CHECKING:
    from sotbus.node.operation import Caller
    from sotbus.node.recipients.address_delivery import AddressDelivery
    from sotbus.node.recipients.directory import Listed
    from sotbus.node.recipients.instances import Known
    from sotbus.node.recipients.reconciler import Reconciler
    from sotbus.node.recipients.sends import Dispatch
    from sotbus.node.wake.loop import WakeLoop
    from sotbus.resolve.directory import Child
    from sotbus.wire.agent_operations import (
        AckRequest,
        BindRequest,
        MailRequest,
        MessageRequest,
        MuteRequest,
        RecipientsRequest,
        RegisterRequest,
        ReleaseRequest,
        RepliesRequest,
        ResolveRequest,
        SendRequest,
        ServiceRequest,
        SyncRequest,
        ThreadRequest,
        ToolRequest,
        TurnRequest,
    )

MORE_S = 0.2
"""What a send may take beyond its bound, so that the mailbox can say by itself what became of it."""

SEARCHES = 4
"""Threads that may look for messages at a time, which can take long where much is new."""

PAGE = 2000
"""Recipients in one response: a frame has 1 MiB."""


class AgentService(Attested):
    """Does what the clients of ``agent.sock`` ask for.

    *Errors* of every operation: SotbusError, which becomes a refusal; :class:`Unattested` where the node has to know
    whose call it is, and cannot tell.
    """

    def __init__(self, callers: Callers, delivery: AddressDelivery, wakes: WakeLoop, reconciler: Reconciler) -> None:
        super().__init__(callers, delivery)
        self._wakes = wakes
        self._reconciler = reconciler
        self._messages = Messages(delivery.receipts)
        self._searching = trio.CapacityLimiter(SEARCHES)

    async def register(self, request: RegisterRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """A session says who it is; the response has its ``id`` and its ``address``.

        *Durability*: synced before the response.
        """

        def work() -> Known:
            family = self._family(caller)
            process, harness = self._subject(family, request.pid, request.start)
            harness = harness if harness in VARIABLES else request.harness or harness
            shared = harness in VARIABLES
            conversation = request.conversation
            if shared:
                conversation = self._callers.conversation(family, process, harness)
                if not conversation or request.conversation not in ("", conversation):
                    raise Unattested(f"{harness} has not named the conversation in the call's environment")
            shared = shared or (not harness and family.said == f"@{request.handle}")  # one of a program's buses
            new = Registration(
                harness, conversation, process, request.label, request.handle, cwd=request.cwd, shared=shared
            )
            return self._recipients.instances.register(new)

        known = await self._in_thread(work, bound_s)
        return {"id": str(known.instance), "address": f"{known.instance}@{self._recipients.node}"}

    async def sync(self, request: SyncRequest, _: Caller, bound_s: float) -> dict[str, Any]:
        """Apply a session's record now. Anybody may ask, since the node would read it anyway."""
        await self._in_thread(partial(self._reconciler.sync, request.key), bound_s)
        self._wakes.filed()
        return {}

    async def check_wakes(self) -> dict[str, Any]:
        """For each live agent, what keeps it from being woken or from reading its mail."""
        return {"sessions": await self._wakes.check()}

    async def release(self, request: ReleaseRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """The caller's session ends for good."""
        if request.ended not in ("closed", "released"):
            raise BadRequest("release takes ended as closed or released")

        def work() -> None:
            owner = self._callers.owner(self._family(caller))
            if isinstance(owner, str):
                raise BadRequest(f"{owner} is a service", hint=f"sotbus service release {owner}")
            self._recipients.instances.release(owner, request.ended)
            with suppress(SotbusError):  # it is tried again
                self._delivery.hand_over.retry()

        await self._in_thread(work, bound_s)
        return {}

    async def bind(self, request: BindRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """The caller's session has a subagent; the response has its ``address``.

        *Durability*: synced before the response.
        """

        def work() -> Child:
            return self._children.bind(self._session(caller).instance, request.agent_id, request.name)

        return self._child_payload(await self._in_thread(work, bound_s))

    async def turn(self, request: TurnRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """A subagent's turn begins or ends; the same request again changes nothing. What it has not read by the end its
        session gets, at the latest within a minute.

        *Durability*: synced before the response.
        """

        def work() -> Child | None:
            session = self._session(caller)
            if request.action == "begin":
                return self._children.begin(session, request.agent_id, request.name)
            if request.action == "end":
                child = self._children.end(session.instance, request.agent_id)
                if child is not None:
                    with suppress(SotbusError):  # it is tried again
                        self._delivery.hand_over.run(f"{child.parent}/{child.agent_id}")
                return child
            raise BadRequest("turn takes action as begin or end")

        child = await self._in_thread(work, bound_s)
        return self._child_payload(child) if child is not None else {}

    async def wait(self, caller: Caller, bound_s: float) -> dict[str, Any]:
        """Wait until the caller's session is to wake. :param bound_s: for finding out which one it is."""
        session = await self._in_thread(lambda: self._session(caller), bound_s)
        assert caller.process is not None
        self._wakes.filed()  # mail may be waiting for this watcher
        return await self._wakes.watchers.wait(session, caller.process.runs)

    async def tool(self, request: ToolRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """A subagent uses a tool, or has done so."""

        def work() -> None:
            parent = self._session(caller).instance
            if request.action == "begin":
                self._children.begin_tool(parent, request.id, request.agent_id)
            elif request.action == "end":
                self._children.end_tool(parent, request.id)
            else:
                raise BadRequest("tool takes action as begin or end")

        await self._in_thread(work, bound_s)
        return {}

    async def service(self, request: ServiceRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """Register a service's name, or release it; without an action, list them."""
        services = self._recipients.services

        def work() -> dict[str, Any]:
            if request.action == "register" and request.token:
                self._family(caller)  # anybody of this user, whose process the node can see
                registered, token = services.register_token(request.name)
                return {"address": f"{registered.name}@{self._recipients.node}", "token": token}
            if request.action == "register":
                process, _ = self._subject(self._family(caller), request.pid, request.start)
                return {"address": f"{services.register(request.name, process).name}@{self._recipients.node}"}
            if request.action == "release":
                services.release(request.name, self._family(caller).ids)
                return {}
            if request.action == "list":
                return {"services": [{"name": one.name, "up": one.up} for one in services.listed()]}
            raise BadRequest("service takes action as register, release or list")

        return await self._in_thread(work, bound_s)

    async def send(self, request: SendRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """File a text for an address: :meth:`AddressDelivery.send`."""
        deadline = trio.current_time() + bound_s

        def respond(sent: Dispatch) -> None:
            caller.respond_now({"ok": True, **sent.payload()})

        try:
            with trio.fail_at(deadline + MORE_S):
                sender = await self._sender(caller, bound_s, request.child, request.tool)
                replied_to = None
                if request.re:
                    request = replace(request, re=await self._canonical(request.re, bound_s))
                    got = partial(self._messages.got, self._party(sender, caller), request.re)
                    is_recent = self._delivery.receipts.recent.find(request.re) is not None  # so that it does no I/O
                    replied_to = got() if is_recent else await self._in_thread(got, bound_s, self._searching)
                return (await self._delivery.send(sender, request, deadline, respond, replied_to)).payload()
        except trio.TooSlowError:
            raise hung(bound_s) from None

    async def resolve(self, request: ResolveRequest, _: Caller, bound_s: float) -> dict[str, Any]:
        """Which recipient an address names, step by step; nothing is sent."""
        found = await self._delivery.resolve(request.to, trio.current_time() + bound_s)
        return {"resolution": resolution_payload(found)}

    async def recipients(self, request: RecipientsRequest, _: Caller, bound_s: float) -> dict[str, Any]:
        """Whom a text can be sent to, in pages: ``more`` says that there are others after the last one."""
        skip = request.skip
        if skip < 0:
            raise BadRequest("recipients takes skip as 0 or more")
        now = trio.current_time()
        snapshot = await self._delivery.snapshot(now + bound_s, since=now)  # the caller may have joined just now
        if request.node and not self._recipients.is_here(request.node):
            raise self._delivery.unknown_node(request.node)
        listed = await self._in_thread(
            partial(self._recipients.listed, snapshot.folder.agents, snapshot.is_live), bound_s
        )
        page = listed[skip : skip + PAGE]
        rows = await self._in_thread(lambda: [{**one.payload(), **self._waiting(one)} for one in page], bound_s)
        return {"recipients": rows, "more": len(listed) > skip + PAGE}

    def _waiting(self, one: Listed) -> dict[str, Any]:
        """How much mail waits for a parked recipient, and since when."""
        if not one.parked:
            return {}
        count, since = waiting(self._delivery.receipts.index.clients[one.kind], one.address.partition("@")[0])
        return {"unread": count, "unread_since": since} if count else {}

    async def message(self, request: MessageRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """What became of a message: its state, and each fact that shows it."""
        party = self._party(await self._sender(caller, bound_s), caller)
        request = replace(request, id=await self._canonical(request.id, bound_s))
        found = await self._in_thread(partial(self._messages.facts, party, request.id), bound_s, self._searching)
        if found is None:  # it is being written, or another node files it, or nobody has
            state, address = await self._delivery.message(request.id, trio.current_time() + bound_s)
            found = {"state": state, "address": address, "facts": []}
        return {"id": request.id, **found}

    async def replies(self, request: RepliesRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """The replies to a message that the caller has sent, oldest first."""
        party = self._party(await self._sender(caller, bound_s), caller)
        work = partial(self._messages.replies, party, await self._canonical(request.id, bound_s), request.after)
        return {"replies": await self._in_thread(work, bound_s, self._searching)}

    async def mail(self, request: MailRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """The next messages in the mailbox of a service, after the one that it names, up to which it has read all.

        *Durability*: the cursor is replaced before the response.
        """
        sender = await self._sender(caller, bound_s)
        if sender.kind != SERVICE:
            raise Unattested("only a service has its mail this way")
        mailbox = ServiceMailbox(self._delivery.receipts.index.clients[SERVICE], str(sender.recipient).lower())
        work = partial(mailbox.read, request.after, peek=request.peek)
        return await self._in_thread(work, bound_s, self._searching)

    async def ack(self, request: AckRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """The caller has seen to some messages. *Durability*: synced before the response."""
        party = self._party(await self._sender(caller, bound_s, request.child), caller)
        ids = [await self._canonical(one, bound_s) for one in request.ids]
        await self._in_thread(partial(self._messages.ack, party, ids, request.note), bound_s, self._searching)
        return {"ids": ids}

    async def thread(self, request: ThreadRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """The lines of a thread, in pages."""
        party = self._party(await self._sender(caller, bound_s), caller)
        work = partial(self._messages.thread, party, await self._canonical(request.id, bound_s), request.skip)
        return await self._in_thread(work, bound_s, self._searching)

    async def _canonical(self, typed: str, bound_s: float) -> str:
        """The message ID that the caller means. The usual spellings need no search."""
        if typed == typed.upper() or not ULID.fullmatch(typed):
            return typed
        return await self._in_thread(partial(self._messages.canonical, typed), bound_s, self._searching)

    async def mute(self, request: MuteRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """From whom the caller takes no mail. *Durability*: a change is synced before the response."""
        mutes, deadline = self._delivery.admission.mutes, trio.current_time() + bound_s
        recipient = str((await self._sender(caller, bound_s)).recipient).lower()
        if request.action == "list":
            return {"muted": [{"address": address, "until": until} for address, until in mutes.of(recipient)]}
        if request.action not in ("add", "remove") or request.for_s < 0:
            raise BadRequest("mute takes action as add, remove or list, and for_s as 0 or more")
        remove = partial(mutes.remove, recipient)
        if request.action == "remove" and await self._in_thread(partial(remove, request.address), bound_s):
            return {"address": request.address}  # as it is listed, whoever is still there
        sender = await self._delivery.identity(request.address, deadline)
        if request.action == "add":
            await self._in_thread(partial(mutes.add, recipient, sender, request.for_s), bound_s)
            return {"address": sender}
        if not await self._in_thread(partial(remove, sender), bound_s):
            raise NotFound(f"{sender} is not muted", hint="sotbus mutes")
        return {"address": sender}

    def _child_payload(self, child: Child) -> dict[str, Any]:
        return {"address": f"{child.parent}/{child.agent_id}@{self._recipients.node}"}
