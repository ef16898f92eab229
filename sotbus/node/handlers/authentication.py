"""Authentication of a client of the node's socket ``agent.sock``: finding its session or service, and its mailboxes.

The kernel reports which process connected. The node searches that process and then its ancestors for the first one that
is registered as a session or service. Some agent programs run several conversations in one process. The conversation is
then identified by an environment variable that the agent program set for the client. A client can choose the name
that it sends under only by sending anonymously. It may name its self file, but that only chooses among the sessions of
its own ancestors. A later shell with that file must register first (:mod:`sotbus.client.session.returning`).

A client in a container is identified in the same way, by its ancestors within the container. It may act as its own
session, but is refused the requests that concern the whole host (docs/adr/0020-containers.md).
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Any, TypeVar, cast

import trio

from sotbus.client.session.conversation import named_above
from sotbus.client.session.mail import FOREVER, SERVICE_VARIABLE
from sotbus.client.session.session import SHARED_PID
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.namespaces import has_folder, inner_pid
from sotbus.machine.processes import Ancestry, Process, environ_at_start, find_subagent, pid_namespace
from sotbus.machine.text import quoted
from sotbus.plugin.defaults import ancestry, harnesses, read_process
from sotbus.state.sessions.directory import own_entry, public_label
from sotbus.state.values import CallerKind, Sender, anonymous, in_thread
from sotbus.wire.address import Name
from sotbus.wire.kinds import Proof, RecipientKind, SenderKind
from sotbus.wire.label import clean_script_name
from sotbus.wire.message import stamp
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.core.wake.mail import SessionMail
    from sotbus.links.routing import Router
    from sotbus.machine.process_watch import Processes
    from sotbus.machine.processes import ProcessId
    from sotbus.state.sessions.directory import LocalRecipients
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.services import ServiceTable
    from sotbus.state.sessions.subagents import Children
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.values import Caller
    from sotbus.wire.resolve.directory import Child, RegisteredSession

T = TypeVar("T")

INSPECT_THREADS = 8
"""Maximum number of threads that inspect processes."""

ELSEWHERE = "its process is in another pid namespace"
UNREADABLE = "cannot inspect its process or one of its ancestors"


class Unattested(SotbusError):
    """The node cannot identify the caller's session, so the caller may query but not act as a session."""

    code = "op_denied"
    unattested = True

    def __init__(self, why: str) -> None:
        super().__init__(f"the caller is not in a session: {why}", hint="run 'sotbus join' or 'sotbus register' first")


class NoSession(Unattested):
    """The caller is known to be in no session, so it may act anonymously.

    Every other :class:`Unattested` caller may be part of a session that the node cannot determine, such as an agent in
    its sandbox.
    """

    no_session = True


@dataclass(frozen=True)
class ProcessChain:
    """A calling process and its ancestors, nearest first.

    ``harnesses`` lists the processes in the chain that are agent programs, such as Claude Code. ``said`` is the ID of
    the conversation that the caller claims to act for. In a Python program that has opened several :class:`sotbus.Bus`
    objects, ``said`` is instead the ``@handle`` of the calling one. ``pin`` is the self file that the caller names:
    ``""`` for none, and None if the client does not say.

    ``chain`` has the pids by which the node can inspect the processes. ``ids`` has those of their own PID namespace.
    ``subagents`` keeps the result of :func:`find_subagent` for each agent program that it was asked about.
    """

    chain: tuple[Process, ...]
    ids: tuple[ProcessId, ...]
    harnesses: tuple[Process, ...]
    said: str = ""
    pin: str | None = None
    subagents: dict[ProcessId, str] = field(default_factory=dict, compare=False)

    @property
    def caller(self) -> ProcessId:
        return self.ids[0]

    @property
    def pid(self) -> int:
        """The caller's pid in the node's PID namespace."""
        return self.chain[0].pid

    @property
    def starter(self) -> ProcessId | None:
        """The caller's parent or, for the MCP server, the parent of its relay."""
        ancestors = zip(self.chain[1:], self.ids[1:], strict=True)
        return next((process_id for process, process_id in ancestors if not process.relay), None)

    @property
    def session(self) -> tuple[ProcessId, ...]:
        """The processes of the caller's own session: the caller and its ancestors up to the nearest agent program.

        If no ancestor is an agent program, the last process is the Unix session leader (setsid(2)). Higher ancestors
        are left out, because each of them either runs other sessions too or belongs to an enclosing session.
        """
        if self.harnesses:
            return self.ids[: self.chain.index(self.harnesses[0]) + 1]
        session = _unix_session_id(self.pid)
        members = takewhile(lambda member: _unix_session_id(member.pid) == session, self.chain[1:])
        return self.ids[: 1 + len(list(members))]

    def below(self, process: ProcessId) -> list[int]:
        """Return the pids on the path from the ancestor ``process`` down to the caller, in that order.

        The list includes the caller but not ``process``. If the caller is ``process`` itself, the list holds only the
        caller's pid.
        """
        at = self.ids.index(process) if process in self.ids else 0
        return [member.pid for member in reversed(self.chain[: max(1, at)])]


def _unix_session_id(pid: int) -> int:
    """Return the pid of a process's session leader, or -1 if the process has ended."""
    try:
        return os.getsid(pid)
    except OSError:
        return -1


def read_process_chain(pid: int, processes: Processes, said: str = "", pin: str | None = None) -> ProcessChain:
    """Read a connected process and its ancestors from ``/proc``.

    :param said: the conversation ID or ``@handle`` that the process claims to act for, or ``""``.
    :param pin: see :class:`ProcessChain`.

    The chain of a process in a container ends with the container's outermost process.

    *Errors*: :class:`NoSession` if the process is not visible. :class:`Unattested` if any of the processes cannot be
    inspected, or if the process is in the sandbox of an agent that runs outside it.
    """
    if pid == 0:
        raise NoSession(ELSEWHERE)
    try:
        own = read_process(pid, processes.proc)
    except OSError:
        own = None
    above = ancestry(pid, processes.proc)
    if own is None or not above.readable:
        raise Unattested(UNREADABLE)
    chain = (own, *above.chain)
    if (pidns := pid_namespace(pid, processes.proc) or "") == processes.pidns:
        ids = tuple(processes.named(member.pid, int(member.start)) for member in chain)
    else:
        ids = _identify_contained(chain, pidns, processes)
        chain = chain[: len(ids)]
    return ProcessChain(chain, ids, tuple(Ancestry(list(chain), readable=True, complete=True).layers()), said, pin)


def _identify_contained(chain: tuple[Process, ...], pidns: str, processes: Processes) -> tuple[ProcessId, ...]:
    """Identify those of a caller and its ancestors that are in the caller's PID namespace. *Errors*: Unattested."""
    inside = list(takewhile(lambda member: pid_namespace(member.pid, processes.proc) == pidns, chain))
    if any(member.harness for member in chain) and not any(member.harness for member in inside):
        raise Unattested(ELSEWHERE)
    if not inside:
        raise NoSession(ELSEWHERE)
    ids = []
    for member in inside:
        try:
            ids.append(processes.named(inner_pid(member.pid, processes.proc), int(member.start), pidns))
        except OSError as error:
            raise Unattested(UNREADABLE) from error
        processes.note_located(ids[-1], member.pid)
    return tuple(ids)


class Callers:
    """The lookup that finds the session or service on whose behalf a process calls the node."""

    def __init__(self, processes: Processes, instances: Instances, services: ServiceTable, children: Children) -> None:
        self.processes = processes
        self._instances = instances
        self._services = services
        self._children = children

    def owner(self, family: ProcessChain) -> RegisteredSession | str:
        """Return the session on whose behalf a process calls, or the service's name if it calls for a service.

        ``family``, the caller and its ancestors, is searched for the nearest registered process. The search stops at an
        unregistered agent program, because its calls do not belong to the sessions above it.

        *Errors*: :class:`NoSession` if there is none; :class:`Unattested` if that cannot be determined.
        """
        for process, process_id in zip(family.chain, family.ids, strict=True):
            sessions = self._sessions(family, process_id)
            service = None if sessions else self._services.held_by(process_id)
            if (sessions or service) and not self.processes.runs(process_id):
                raise Unattested(f"the session's process {process.pid} has exited")
            if sessions:
                return self._pick(family, process_id)
            if service is not None:
                return service
            if process in family.harnesses:
                is_known = not self._runs_several(family, process) or self._named(family, process_id, process.harness)
                raise (NoSession if is_known else Unattested)(
                    f"{process.harness} (process {process.pid}) is not registered"
                )
        raise NoSession("none of its ancestor processes is registered")

    def _sessions(self, family: ProcessChain, process: ProcessId) -> tuple[RegisteredSession, ...]:
        """Return the sessions of one of the caller's processes that the call may be for, given the self file it names.

        These are the sessions that joined with that file, or else those that pinned none.
        """
        sessions = self._instances.run_by(process)
        pinned = tuple(session for session in sessions if session.pin == family.pin)
        unpinned = tuple(session for session in sessions if not session.pin)
        if family.pin is None:
            return unpinned or sessions
        return pinned or unpinned

    def _runs_several(self, family: ProcessChain, agent: Process) -> bool:
        """Check whether the caller's agent process runs several conversations, by its kind or by its own word."""
        environ, own_pid = environ_at_start(family.pid, self.processes.proc), family.ids[family.chain.index(agent)].pid
        return harnesses.is_shared(agent.harness) or environ.get(SHARED_PID) == str(own_pid)

    def session(self, family: ProcessChain) -> RegisteredSession | None:
        """Return the session that a calling process runs in, or None.

        Unlike :meth:`owner`, this also finds the session if the caller is a service that the session started.
        """
        try:
            owner = self.owner(family)
            if isinstance(owner, str):
                at = next((at for at, process in enumerate(family.session) if self._sessions(family, process)), None)
                return None if at is None else self._pick(family, family.ids[at])
        except Unattested:
            return None
        return owner

    def _pick(self, family: ProcessChain, process: ProcessId) -> RegisteredSession:
        """Return the caller's session, out of all the sessions that its registered ``process`` runs.

        :param family: the calling process and its ancestors.

        *Errors*: Unattested.
        """
        sessions = self._sessions(family, process)
        if not sessions:
            raise Unattested(f"the session of process {process.pid} has ended")
        if any(session.shared and session.harness for session in sessions):
            return self._conversation(family, process, sessions)
        own = [session for session in sessions if not session.is_named_bus] or sessions  # a bus always names itself
        return next((session for session in sessions if family.said == f"@{session.handle}"), own[-1])

    def conversation(self, family: ProcessChain, process: ProcessId, harness: str) -> str:
        """Return the ID of the conversation that a call comes from, in an agent program that runs several.

        If the caller is a subagent with its own ID, return the ID of its parent's conversation.
        """
        named = self._named(family, process, harness)
        parents = (
            session for session in self._instances.run_by(process) if self._children.find(session.instance, named)
        )
        return next((session.conversation for session in parents), named)

    def subagent(self, family: ProcessChain, owner: RegisteredSession) -> Child | None:
        """Return the subagent that is making the call, or None if no subagent of the session ``owner`` is recognised.

        Some agent programs put its ID in place of the conversation's. For the others, see :func:`find_subagent`.

        *Errors*: Refused for a subagent that no hook has reported. In a process that runs several conversations, the
        ID may be left over from another, so it is ignored.
        """
        if not (owner.harness and owner.process) or (owner.shared and owner.instance not in self._children):
            return None
        agent_id = family.subagents.get(owner.process)
        if agent_id is None:
            proc = self.processes.proc
            shell_pid = family.below(owner.process)[0]
            agent_id = find_subagent(
                owner.harness, environ_at_start(family.pid, proc), shell_pid, proc, harnesses=harnesses
            )
            family.subagents[owner.process] = agent_id
        if owner.shared:
            return self._children.find(owner.instance, agent_id or self._named(family, owner.process, owner.harness))
        child = self._children.find(owner.instance, agent_id)
        if agent_id and child is None:
            raise Refused(f"this session has no subagent {quoted(agent_id)}; nothing was sent", "op_denied")
        return child

    def _named(self, family: ProcessChain, process: ProcessId, harness: str) -> str:
        """Return the ID of the conversation that a call comes from, or ``""`` if it is unknown.

        The ID normally comes from a variable that the agent program put in the caller's environment. If there is no
        such variable and the agent program itself started the caller, the ID that the caller itself sent is used.
        Such a child might be a server that all conversations share, so its environment cannot name one. The ID that it
        sends is trusted because it can only have come from the agent program. The result is always valid Unicode.
        """
        named = named_above(harnesses, harness, family.below(process), self.processes.proc)
        if not named and family.starter == process:
            named = family.said
        return named.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")

    def _conversation(
        self, family: ProcessChain, process: ProcessId, sessions: tuple[RegisteredSession, ...]
    ) -> RegisteredSession:
        """Return the caller's session when one agent process runs several conversations.

        The session is chosen from ``sessions`` by the conversation ID that the agent set for the call.

        :param family: the calling process and its ancestors.

        *Errors*: Unattested if that ID is missing; NoSession if it is not registered.
        """
        harness = sessions[0].harness
        named = self.conversation(family, process, harness)
        for session in sessions:
            if named and named.lower() in (session.instance.uuid, session.native.lower()):
                return session
        what = f"the conversation {named} is not registered" if named else "the caller's conversation is unknown"
        raise (NoSession if named else Unattested)(f"{what}, and this {harness} process runs several conversations")


class Authenticator:
    """The authenticator of socket clients, which identifies a caller by its process.

    It does not authenticate HTTP clients, which use tokens, or other nodes, which their transport authenticates.
    """

    def __init__(self, callers: Callers, router: Router, mail: SessionMail, successors: Successors) -> None:
        self._successors = successors
        self._mail = mail
        self.callers = callers
        self._router = router
        self._recipients = router.recipients
        self._children = router.recipients.children
        self._threads = trio.CapacityLimiter(INSPECT_THREADS)

    async def as_recipient(
        self, sender: Sender, caller: Caller, bound_s: float, work: Callable[[Sender], Awaitable[T]]
    ) -> T:
        """Run a request that only a message's recipient may make, and return its result.

        ``work`` performs the request. It is passed ``sender``, the author of the request, with ``mailboxes`` filled in
        from the node's memory. If it raises NotFound or ``not_recipient``, that list may be outdated, so it is read
        afresh from the session's files and ``work`` is called again. ``work`` must therefore change nothing when it
        raises those errors.
        """
        keys = self._own(sender)
        joined = sender.joined
        if _has_session(caller, sender) and (session := self.callers.session(self.family(caller))):
            agents = (await self._router.snapshot(trio.current_time() + bound_s)).agents
            # Without an entry, only the current record says whether the session has left the handle.
            keys |= {
                (kind, key)
                for kind, key in self._mail.keys(session, agents)
                if kind != RecipientKind.HANDLE or key in agents
            }
            stamps = (Entry.find_or_empty(agents, key).joined for kind, key in keys if kind == RecipientKind.HANDLE)
            joined = max(stamps, default=joined)
        try:
            return await work(sender._replace(mailboxes=frozenset(keys), joined=joined))
        except SotbusError as error:
            if error.code not in ("not_recipient", NotFound.code):
                raise
        return await work(await self.with_mailboxes(sender, caller, bound_s))

    @staticmethod
    def _own(sender: Sender) -> set[tuple[RecipientKind, str]]:
        name = str(sender.recipient)
        kind = cast(RecipientKind, sender.kind)  # a sender's mailbox has its kind, if it has one
        return {(kind, name.lower() if sender.kind == SenderKind.SERVICE else name)}

    async def with_mailboxes(self, sender: Sender, caller: Caller, bound_s: float) -> Sender:
        """Return a copy of ``sender`` whose ``mailboxes`` field lists the mailboxes in which it receives mail.

        The node uses that list to check whether the author of a request was the recipient of a message.
        """
        own = self._own(sender)
        if sender.kind == SenderKind.INSTANCE:
            former = await in_thread(partial(self._list_former, str(sender.recipient)), bound_s, self._threads)
            sender = sender._replace(former=former)
        if not _has_session(caller, sender):
            return sender._replace(mailboxes=frozenset(own))
        family, deadline = self.family(caller), trio.current_time() + bound_s
        session = self.callers.session(family)
        agents = (await self._router.snapshot(deadline, since=trio.current_time())).agents

        def list_current() -> frozenset[tuple[RecipientKind, str]]:
            keys = self._mail.current_keys(session, agents) if session else []
            keys = [*keys, *((RecipientKind.INSTANCE, name) for name in self._list_survived(str(sender.recipient)))]
            return frozenset(
                (*own, *keys, *((RecipientKind.SERVICE, service) for service in self._services_around(family, session)))
            )

        return sender._replace(mailboxes=await in_thread(list_current, bound_s, self._threads))

    def _list_former(self, instance: str) -> tuple[tuple[RecipientKind, str, str], ...]:
        """Build ``Sender.former`` for a session. This blocks."""
        instances = self._recipients.instances
        handles: dict[str, str] = {}
        for name in (instance, *self._list_survived(instance)):
            for handle, until in instances.former_handles(name).items():
                handles[handle] = max(stamp(until), handles.get(handle, ""))
        if (session := instances.find_live(instance)) is not None:  # nothing records when it lost one in this run
            handles |= {key: FOREVER for kind, key in self._mail.keys(session, None) if kind == RecipientKind.HANDLE}
        replaced = ((RecipientKind.INSTANCE, name, FOREVER) for name in self._successors.before(instance))
        return (*((RecipientKind.HANDLE, handle, until) for handle, until in handles.items()), *replaced)

    def _list_survived(self, instance: str) -> list[str]:
        """Return the IDs of a conversation's ended processes and originals. It may answer what they were sent."""
        names = [str(sibling.instance) for sibling in self._successors.siblings(instance)]
        names += self._successors.originals(instance)
        return [name for name in names if not self._successors.is_live(name)]

    def _services_around(self, family: ProcessChain, session: RegisteredSession | None) -> list[str]:
        """Return the names of the services whose mailboxes a calling process may use as its own.

        A service is included in two cases. First, its name is held by the caller or by an ancestor within the caller's
        session, other than the session's main process. Second, the caller's environment names the service, and the name
        is held by the caller or by any ancestor.
        """
        held_by = self._recipients.services.all_held_by
        near = [process for process in family.session if not session or process != session.process]
        running = environ_at_start(family.pid, self.callers.processes.proc).get(SERVICE_VARIABLE, "").lower()
        return [name for process in family.ids for name in held_by(process) if process in near or name == running]

    async def sender(self, caller: Caller, bound_s: float, child: str = "", tool: str = "") -> Sender:
        """Identify the sender of a call: the caller's session or service, a subagent of that session, or the person.

        :param child: the subagent that the request names as its sender, or ``""``.
        :param tool: the ID of the agent's tool call that made the request. Without ``child``, the sender is the
            subagent that began this tool call, if there is one.

        *Errors*: :class:`NoSession` if the caller is in no session, and may act anonymously; Unattested if its session
        cannot be determined; Refused unless ``child`` is empty or matches exactly one subagent of the session, or
        if the caller is another subagent.
        """
        if caller.sender is not None:
            return caller.sender
        if caller.as_person:
            await in_thread(partial(self.check_on_host, caller), bound_s, self._threads)
            if child:
                raise Refused("the person has no subagents; nothing was sent", "op_denied", hint="omit --as")
            return self._recipients.person.make_sender(caller.answers_to)
        if caller.process is not None and caller.process.family is not None:
            owner = self._owner(caller)
        else:  # reading a process's command line may block
            owner = await in_thread(partial(self._owner, caller), bound_s, self._threads)
        snapshot = await self._router.snapshot(trio.current_time() + bound_s)
        if not isinstance(owner, str) and self._has_joined_apart(caller, owner, snapshot.agents):
            raise NoSession(f"@{caller.name} is not registered for this process")
        sender = _make_sender(owner, self._recipients, snapshot.agents, caller.name)
        parent = None if isinstance(owner, str) else owner.instance
        user = self._children.user_of(parent, tool) if parent is not None and tool else None
        if user is None and not isinstance(owner, str):
            user = self.callers.subagent(self.family(caller), owner)
        if child:
            named = self._children.named(parent, child) if parent is not None else []
            if len(named) != 1:
                several = f"has {len(named)} subagents named" if named else "has no subagent"
                hint = f"use one of their IDs: {', '.join(match.agent_id for match in named)}" if named else ""
                raise Refused(f"this session {several} {quoted(child)}; nothing was sent", "op_denied", hint=hint)
            if user is not None and user.agent_id != named[0].agent_id:
                raise Refused(f"a subagent cannot act as another, {quoted(child)}; nothing was sent", "op_denied")
            return sender.child(named[0], Proof.SESSION)
        return sender.child(user, Proof.TOOL) if user is not None else sender

    def _has_joined_apart(self, caller: Caller, owner: RegisteredSession, agents: Mapping[str, Any]) -> bool:
        """Check whether the caller's self file names a handle for which it must register, though it runs in ``owner``.

        It is then a script that joined in another shell, or a terminal that has joined through another program since.
        """
        entry = Entry.find(agents, caller.name)
        if entry is None or entry.harness or owner.is_named_bus or entry.instance == str(owner.instance):
            return False
        if not entry.is_on(self._router.host):
            return False
        if entry.has_slot:
            return entry.slot == self.family(caller).pin != owner.pin
        has_own_join = (own := own_entry(owner, agents)) is not None and own.has_slot
        return not (owner.harness or has_own_join)

    def script(self, caller: Caller, name: str) -> Sender:
        """Return the anonymous sender for a socket client that sends under a name of its choice.

        The socket accepts only this user's processes, and any of them may do so.

        *Errors*: BadSender; BadRequest for an HTTP client, which has its own way to give a name.
        """
        if caller.sender is not None:
            raise BadRequest("send: 'sender' is not valid over HTTP; use 'from'")
        return anonymous(clean_script_name(name), self._recipients.node)._replace(proof=Proof.USER)

    async def asking_script(self, caller: Caller, name: str, bound_s: float) -> Sender:
        """Return the anonymous sender for a socket client that reads replies by the ID of their question.

        A container can see such IDs in the mailboxes, but not the store that has the replies, so it is refused.

        *Errors*: those of :meth:`script` and :meth:`check_on_host`.
        """
        sender = self.script(caller, name)
        try:
            await in_thread(partial(self.check_on_host, caller), bound_s, self._threads)
        except Unattested as refusal:
            refusal.hint = "only a process on the node's host can ask anonymously; run 'sotbus join', and omit --from"
            raise
        return sender

    def session(self, caller: Caller) -> RegisteredSession:
        """Return the caller's session, for a request about that session's subagents.

        *Errors*: Unattested if the caller cannot be identified; BadRequest if it is a service, which has no subagents.
        """
        owner = self._owner(caller)
        if isinstance(owner, str):
            raise BadRequest(f"{owner} is a service, which has no subagents")
        return owner

    def _owner(self, caller: Caller) -> RegisteredSession | str:
        owner = self.callers.owner(self.family(caller))
        if not isinstance(owner, str):
            self._recipients.instances.note_call(owner)
        return owner

    def family(self, caller: Caller) -> ProcessChain:
        """Return the connected process and its ancestors. They are read once for each connection, and then cached.

        *Errors*: Unattested if they cannot be inspected, or if the process that connected has exited, even when another
        process has inherited its connection.
        """
        process = caller.process
        if process is None or not process.runs():
            raise Unattested("the calling process has exited or is not visible to the node")
        family: ProcessChain = process.family or read_process_chain(
            process.pid, self.callers.processes, process.conversation, process.pin
        )
        process.family = family
        return family

    def check_on_host(self, caller: Caller) -> None:
        """Check that the caller is a process of the node's own PID namespace, which may act for the user.

        The person on another box passes too, since their own node has checked them.

        *Errors*: as for :meth:`family`; for a caller in a container, Unattested if it is an agent, else NoSession.
        """
        if caller.kind == CallerKind.OVERSEER:
            return
        family = self.family(caller)
        if self.callers.processes.is_contained(family.caller):
            refusal = Unattested(ELSEWHERE) if family.harnesses else NoSession(ELSEWHERE)
            refusal.args, refusal.hint = (f"this request is refused: {ELSEWHERE}",), "run the command on the host"
            raise refusal

    def check_container(self, caller: Caller) -> None:
        """Check that a caller in a container could read the mail that is sent to its address.

        It finds its mailboxes by the host's name, and reads them directly. *Errors*: Unattested, Refused.
        """
        family, processes = self.family(caller), self.callers.processes
        if not processes.is_contained(family.caller):
            return
        folder = self._mail.clients[RecipientKind.INSTANCE].folder.root
        if caller.host != processes.host:
            problem = f"its host name is {quoted(caller.host)}, and the node's is {processes.host}"
            remedy = f"set SOT_SELF_HOST={processes.host} in it"
        elif not has_folder(family.pid, folder, processes.proc):
            problem, remedy = f"{folder} is not mounted in it", "mount that folder at the same path"
        else:
            return
        raise Refused(
            f"this container could not read its mail: {problem}", "op_denied", hint=f"{remedy}; see docs/containers.md"
        )

    def subject(self, family: ProcessChain, pid: int, start: int) -> tuple[ProcessId, str]:
        """Return the process that a request asks to register, and its agent program's name (``""`` if none).

        ``pid`` and ``start`` identify the process in the caller's PID namespace. A ``pid`` of 0 selects the nearest
        agent program among the caller and its ancestors, or the caller itself if there is no agent program.

        *Errors*: Refused if the process is neither in the caller's session nor a descendant of the caller.
        """
        processes = self.callers.processes
        if not pid:
            pid, start = family.session[-1][:2] if family.harnesses else family.caller[:2]
        process = processes.named(pid, start, family.caller.pidns)
        if process in family.session:
            return process, family.chain[family.ids.index(process)].harness
        with suppress(Unattested, OSError):
            below = read_process_chain(processes.locate(process), processes)
            if below.caller == process and family.caller in below.ids:
                return process, below.chain[0].harness
        raise Refused(
            f"process {pid} is not in the caller's session or a descendant of the caller; nothing was registered",
            "op_denied",
        )


def _has_session(caller: Caller, sender: Sender) -> bool:
    """Check whether a sender may also use the other mailboxes of the calling process's session."""
    return caller.sender is None and sender.kind != SenderKind.SUBAGENT and not caller.as_person


def _make_sender(
    owner: RegisteredSession | str, recipients: LocalRecipients, agents: Mapping[str, Any], named: str
) -> Sender:
    """Build the sender for a session, or for a service given by name.

    :param agents: the registry's entries. A session that holds a handle sends under it, so that programs that know only
        handles can reply.
    :param named: the handle that the caller names. It must be the session's, which may have one in each project.
    """
    node = recipients.node
    if isinstance(owner, str):
        return Sender(SenderKind.SERVICE, Name(owner), node, is_service=True)
    if named != owner.handle and Entry.find_or_empty(agents, named).instance == str(owner.instance):
        owner = replace(owner, handle=named)
    entry = own_entry(owner, agents)
    label = recipients.names.of_session(owner, agents)
    sender = Sender(SenderKind.INSTANCE, owner.instance, node, label, public_label=public_label(owner, agents))
    if entry is None:
        return sender if owner.label else sender._replace(label="")
    return sender._replace(handle=owner.handle, repo=entry.repo, is_service=entry.is_service)
