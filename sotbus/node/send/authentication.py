"""Whose call a request of ``agent.sock`` is, and which mailboxes are its own."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from sotbus.address import Name
from sotbus.comm.session.conversation import environ_at_start
from sotbus.comm.session.mail import SERVICE_VARIABLE
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.node.operation import in_thread
from sotbus.node.recipients.callers import Family, Unattested, family_of
from sotbus.node.recipients.directory import label_of, own_entry
from sotbus.node.send.sender import SAID, TOOL, Sender
from sotbus.resolve.errors import NotFound
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE, SUBAGENT
from sotbus.text import quoted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.machine.process_id import ProcessId
    from sotbus.node.operation import Caller
    from sotbus.node.recipients.callers import Callers
    from sotbus.node.send.routing import Router
    from sotbus.node.wake.mail import SessionMail
    from sotbus.resolve.directory import RegisteredSession

T = TypeVar("T")

THREADS = 8
"""Threads that may inspect processes at a time."""


class Authenticator:
    """Identifies callers by their processes. HTTP does so by a token, and a link by its transport."""

    def __init__(self, callers: Callers, router: Router, mail: SessionMail) -> None:
        self._mail = mail
        self.callers = callers
        self._router = router
        self._recipients = router.recipients
        self._children = router.recipients.children
        self._threads = trio.CapacityLimiter(THREADS)

    async def as_recipient(
        self, sender: Sender, caller: Caller, bound_s: float, work: Callable[[Sender], Awaitable[T]]
    ) -> T:
        """Run work that needs the caller to be a message's recipient, and that changes nothing if it is refused.

        It gets the mailboxes that the node already knows. Only after a refusal are the session's files read.
        """
        keys = self._own(sender)
        if caller.sender is None and sender.kind != SUBAGENT and (session := self.callers.session(self.family(caller))):
            agents = (await self._router.snapshot(trio.current_time() + bound_s)).agents
            # Without an entry, only the current record says whether the session has left the handle.
            keys |= {(kind, key) for kind, key in self._mail.keys(session, agents) if kind != HANDLE or key in agents}
        try:
            return await work(sender._replace(mailboxes=frozenset(keys)))
        except SotbusError as error:
            if error.code not in ("not_recipient", NotFound.code):
                raise
        return await work(await self.with_mailboxes(sender, caller, bound_s))

    @staticmethod
    def _own(sender: Sender) -> set[tuple[str, str]]:
        name = str(sender.recipient)
        return {(sender.kind, name.lower() if sender.kind == SERVICE else name)}

    async def with_mailboxes(self, sender: Sender, caller: Caller, bound_s: float) -> Sender:
        """Return the sender with all its current mailboxes, for requests about messages that it may have received."""
        own = self._own(sender)
        if caller.sender is not None or sender.kind == SUBAGENT:
            return sender._replace(mailboxes=frozenset(own))
        family, deadline = self.family(caller), trio.current_time() + bound_s
        session = self.callers.session(family)
        agents = (await self._router.snapshot(deadline, since=trio.current_time())).agents

        def list_current() -> frozenset[tuple[str, str]]:
            keys = self._mail.current_keys(session, agents) if session else []
            return frozenset((*own, *keys, *((SERVICE, service) for service in self._services_around(family, session))))

        return sender._replace(mailboxes=await in_thread(list_current, bound_s, self._threads))

    def _services_around(self, family: Family, session: RegisteredSession | None) -> list[str]:
        """List the services that a caller runs in, apart from those that its session has registered."""
        held_by = self._recipients.services.all_held_by
        near = [process for process in family.session if not session or process != session.process]
        running = environ_at_start(family.caller.pid, self.callers.processes.proc).get(SERVICE_VARIABLE, "").lower()
        return [name for process in family.ids for name in held_by(process) if process in near or name == running]

    async def sender(self, caller: Caller, bound_s: float, child: str = "", tool: str = "") -> Sender:
        """The session that calls, or its subagent.

        :param child: which one, by the session's own word; ``""`` for none.
        :param tool: the ID of the tool use that the call is part of.

        *Errors*: Unattested; Refused where the session has no such subagent.
        """
        if caller.sender is not None:
            return caller.sender
        if caller.process is not None and caller.process.family is not None:
            owner = self._owner(caller)
        else:  # reading a process's command line may block
            owner = await in_thread(partial(self._owner, caller), bound_s, self._threads)
        snapshot = await self._router.snapshot(trio.current_time() + bound_s)
        sender = _make_sender(owner, self._recipients.node, snapshot.agents)
        parent = None if isinstance(owner, str) else owner.instance
        if child:
            named = self._children.named(parent, child) if parent is not None else []
            if len(named) != 1:
                several = f"has {len(named)} subagents named" if named else "has no subagent"
                hint = f"use one of their IDs: {', '.join(one.agent_id for one in named)}" if named else ""
                raise Refused(f"this session {several} {quoted(child)}; nothing was sent", "op_denied", hint=hint)
            return sender.child(named[0], SAID)
        user = self._children.user_of(parent, tool) if parent is not None and tool else None
        if user is None and not isinstance(owner, str) and owner.shared:
            user = self.callers.subagent(self.family(caller), owner)
        return sender.child(user, TOOL) if user is not None else sender

    def session(self, caller: Caller) -> RegisteredSession:
        """The session that a call is of, which alone speaks for its subagents. *Errors*: Unattested; BadRequest."""
        owner = self._owner(caller)
        if isinstance(owner, str):
            raise BadRequest(f"{owner} is a service, which has no subagents")
        return owner

    def _owner(self, caller: Caller) -> RegisteredSession | str:
        owner = self.callers.owner(self.family(caller))
        if not isinstance(owner, str):
            self._recipients.instances.note_call(owner)
        return owner

    def family(self, caller: Caller) -> Family:
        """The process that connected, with its ancestors as they were at its first request.

        *Errors*: Unattested, also where it has ended, so that another process uses its connection.
        """
        process = caller.process
        if process is None or not process.runs():
            raise Unattested("the calling process has exited or is not visible to the node")
        family: Family = process.family or family_of(process.pid, self.callers.processes, process.conversation)
        process.family = family
        return family

    def subject(self, family: Family, pid: int, start: int) -> tuple[ProcessId, str]:
        """The process that a registration is about, and which harness it is, or ``""``.

        *Errors*: Refused for a process that is not of the caller's session, and not below it either.
        """
        processes = self.callers.processes
        if not pid:
            pid, start = family.session[-1][:2] if family.harnesses else family.caller[:2]
        process = processes.named(pid, start)
        if process in family.session:
            return process, family.chain[family.ids.index(process)].harness
        with suppress(Unattested):
            below = family_of(pid, processes)
            if below.caller == process and family.caller in below.ids:
                return process, below.chain[0].harness
        raise Refused(
            f"process {pid} is not in the caller's session or a descendant of the caller; nothing was registered",
            "op_denied",
        )


def _make_sender(owner: RegisteredSession | str, node: str, agents: Mapping[str, Any]) -> Sender:
    """Build the sender for a session, or for a service given by name.

    :param agents: the registry's entries. A session that holds a handle sends under it, so that programs that know no
        addresses can reply.
    """
    if isinstance(owner, str):
        return Sender(SERVICE, Name(owner), node)
    entry = own_entry(owner, agents)
    if entry is None:
        return Sender(INSTANCE, owner.instance, node, owner.label or "")
    return Sender(INSTANCE, owner.instance, node, label_of(owner, agents), owner.handle, entry.repo)
