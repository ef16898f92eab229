"""The operations that register, wake, pause and remove sessions and subagents."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest, MountHung, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.text import seconds
from sotbus.node.handlers.authentication import Unattested
from sotbus.plugin.defaults import harnesses
from sotbus.state.sessions.names import name_in_commands
from sotbus.state.values import in_thread
from sotbus.supervision.pruning.probes import Probes
from sotbus.wire import results
from sotbus.wire.actions import Boundary, Farewell, PauseAction
from sotbus.wire.address import Name
from sotbus.wire.resolve.local import claims_on

if TYPE_CHECKING:
    from sotbus.core.wake.loop import WakeLoop
    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.handlers.recipient_note import RecipientNotes
    from sotbus.state.sessions.hand_over import HandOver
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.state.values import Caller
    from sotbus.supervision.pauses import Pauses
    from sotbus.supervision.pruning.pruner import Pruner
    from sotbus.supervision.service_pauses import ServicePauses
    from sotbus.wire import operations as ops
    from sotbus.wire.resolve.directory import Child, RegisteredSession

THREADS = 8
"""Maximum number of threads that write to the node's database for these requests."""

PRUNE_S = 60.0
"""Timeout for one request of ``sotbus prune``, in seconds.

Pruning is slow on a busy disk, so the client also waits longer than usual.
"""


class SessionService:
    """The handlers of the requests about sessions.

    *Errors* of every operation: SotbusError, which becomes a refusal; :class:`Unattested` if the operation needs the
    caller's session and the node cannot identify it.
    """

    def __init__(
        self,
        auth: Authenticator,
        router: Router,
        wakes: WakeLoop,
        notes: RecipientNotes,
        reconciler: Reconciler,
        hand_over: HandOver,
        pauses: Pauses,
        service_pauses: ServicePauses,
        pruner: Pruner,
        probes: Probes,
    ) -> None:
        self._auth = auth
        self._router = router
        self._recipients = router.recipients
        self._children = router.recipients.children
        self._wakes = wakes
        self._notes = notes
        self._reconciler = reconciler
        self._hand_over = hand_over
        self._pauses = pauses
        self._service_pauses = service_pauses
        self._pruner = pruner
        self._probes = probes
        self._pruning = trio.CapacityLimiter(1)
        self._threads = trio.CapacityLimiter(THREADS)

    async def register(self, request: ops.RegisterRequest, caller: Caller, bound_s: float) -> results.Registered:
        """Register a session, and return its ``id`` and ``address``.

        *Durability*: synced before the response.
        """

        def work() -> RegisteredSession:
            self._auth.check_container(caller)
            family = self._auth.family(caller)
            process, harness = self._auth.subject(family, request.pid, request.start)
            is_own_shell = not harness and process in family.session
            pin = (family.pin or "") if is_own_shell else ""
            must_name = harnesses.is_shared(harness)  # unlike a program that only gives such a harness's name
            harness = harness if must_name else request.harness or harness
            named = self._auth.callers.conversation(family, process, harness) if harnesses.is_shared(harness) else ""
            shared, conversation = bool(named), named or request.conversation
            if (must_name or named) and not (named and request.conversation in ("", named)):
                raise Unattested(f"{harness} did not set the conversation ID in the caller's environment")
            shared = shared or (not harness and family.said == f"@{request.handle}")  # a Python program's bus
            return self._recipients.instances.register(
                harness, conversation, process, request.label, request.handle, cwd=request.cwd, shared=shared, pin=pin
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
        changed = await in_thread(partial(self._reconciler.sync, request.key), bound_s, self._threads)
        self._wakes.schedule.changed(*changed)

    async def check_process(self, request: ops.ProcessRequest, _: Caller, bound_s: float) -> results.ProcessState:
        """Report whether a process of this host is running, for a caller that cannot see its PID namespace."""
        processes = self._recipients.instances.processes
        process = processes.named(request.pid, request.start, request.pidns)
        check = processes.is_alive_elsewhere if processes.is_contained(process) else processes.runs
        return results.ProcessState(runs=await in_thread(partial(check, process), bound_s, self._threads))

    async def check_wakes(self, _: ops.WakesRequest, __: Caller, bound_s: float) -> results.Wakes:
        """Report, for each live agent, anything that prevents it from being woken or reading its mail."""
        with trio.move_on_after(bound_s):
            return results.Wakes(sessions=await self._notes.check_all(bound_s))
        raise MountHung(f"timed out after {seconds(bound_s)} checking the sessions")

    async def describe(self, request: ops.DescribeRequest, _: Caller, bound_s: float) -> results.RecipientNote:
        """Report what one session is doing, and what keeps it from its mail."""
        return await self._notes.look_up(request.id, bound_s)

    async def check_name(self, request: ops.NameRequest, _: Caller, bound_s: float) -> results.NameCheck:
        """Report whether a word names a recipient, even one that has ended, for the rule about message text."""
        now = trio.current_time()
        snapshot = await self._router.snapshot(now + bound_s, since=now)
        directory = self._recipients.directory(snapshot.agents, self._router.is_live)
        is_here = (
            self._recipients.person.is_called(request.word)
            or request.word.lower() in directory.sessions
            or bool(claims_on(Name(request.word), directory))
        )
        view = self._router.nodes
        if not is_here and (nodes := await view.find_last_seen(request.word)):
            return results.NameCheck(is_name=True, box=view.selector(nodes[0]))
        return results.NameCheck(is_name=is_here)

    async def pause(self, request: ops.PauseRequest, caller: Caller, bound_s: float) -> results.Paused:
        """Pause or resume sessions or a service. Any process of this user may ask, since it could edit their files."""
        if request.action not in tuple(PauseAction):
            raise BadRequest("pause: 'action' must be pause or resume")
        if bool(request.address) == request.everyone:
            raise BadRequest("pause: give either 'address' or 'everyone'")
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        deadline = trio.current_time() + bound_s
        instance = ""
        if request.address:
            agents = (await self._router.snapshot(deadline, trio.current_time())).agents
            service = self._service_pauses.find_named(request.address, agents)
            if service is None:
                instance = await self._router.own_session(request.address, deadline)
                service = self._service_pauses.find_session(instance, agents)
            if service is not None:
                change_service = partial(
                    self._service_pauses.change, service, is_paused=request.action == PauseAction.PAUSE
                )
                await in_thread(change_service, bound_s, self._threads)
                await self._router.snapshot(deadline, trio.current_time())  # so that the next send says so
                return results.Paused(sessions=[service.name])
        change = partial(self._pauses.change, request.action, instance, request.after, bound_s / 4)
        sessions, stopped_after = await in_thread(change, bound_s, self._threads)
        if request.action == PauseAction.RESUME:
            self._wakes.schedule.changed(*sessions)
        paused = results.Paused(sessions=sorted(map(name_in_commands, sessions)))
        if stopped_after:
            paused["stopped_after"] = stopped_after
        if request.everyone and (hosts := await self._list_other_hosts(deadline)):
            paused["other_hosts"] = hosts
        return paused

    async def _list_other_hosts(self, deadline: float) -> list[str]:
        """Return the other hosts that have live agents in this box's comm folder."""
        snapshot = await self._router.snapshot(deadline, trio.current_time())
        agents = [entry for _, entry in Entry.items(snapshot.agents) if entry.harness and entry.is_live()]
        return sorted({entry.host for entry in agents if entry.host and not entry.is_on(self._router.host)})

    async def release(self, request: ops.ReleaseRequest, caller: Caller, bound_s: float) -> None:
        """End the caller's session permanently."""
        if request.ended not in (Farewell.CLOSED, Farewell.RELEASED):
            raise BadRequest("release: 'ended' must be closed or released")

        def work() -> None:
            owner = self._auth.callers.owner(self._auth.family(caller))
            if isinstance(owner, str):
                raise BadRequest(f"{owner} is a service", hint=f"run 'sotbus service release {owner}'")
            if owner.is_named_bus:
                why = f"this command was run by the program {owner.handle}, which keeps its address"
                raise BadRequest(f"{why}; nothing was released", hint="run it directly in the session to retire")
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
            if request.action == Boundary.BEGIN:
                return self._children.begin(session, request.agent_id, request.name)
            if request.action == Boundary.END:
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
        self._wakes.schedule.changed(session)  # mail may be waiting for this watcher
        return await self._wakes.watchers.wait(session, caller.process.runs)

    async def tool(self, request: ops.ToolRequest, caller: Caller, bound_s: float) -> None:
        """Record that a subagent's tool call has begun or ended."""

        def work() -> None:
            parent = self._auth.session(caller).instance
            if request.action == Boundary.BEGIN:
                self._children.begin_tool(parent, request.id, request.agent_id)
            elif request.action == Boundary.END:
                self._children.end_tool(parent, request.id)
            else:
                raise BadRequest("tool: 'action' must be begin or end")

        await in_thread(work, bound_s, self._threads)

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
