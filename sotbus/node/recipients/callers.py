"""Identification of the session or service that a client of ``agent.sock`` belongs to.

The kernel reports which process connected. The nearest registered process among it and its ancestors owns the call.
If that process runs several conversations, a variable that the harness put in the caller's environment selects one.
A client never names its own sender.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from itertools import takewhile
from typing import TYPE_CHECKING

from sotbus.comm.session.conversation import named_above
from sotbus.errors import SotbusError
from sotbus.machine.processes import Ancestry, Process, ancestry, pid_namespace, read_process

if TYPE_CHECKING:
    from sotbus.machine.process_id import Processes, ProcessId
    from sotbus.node.recipients.children import Children
    from sotbus.node.recipients.instances import Instances
    from sotbus.node.recipients.services import ServiceTable
    from sotbus.resolve.directory import Child, RegisteredSession


class Unattested(SotbusError):
    """The node cannot identify the caller's session, so the caller may query but not send."""

    code = "op_denied"
    unattested = True

    def __init__(self, why: str) -> None:
        super().__init__(f"the caller is not in a session: {why}", hint="run 'sotbus join' or 'sotbus register' first")


@dataclass(frozen=True)
class Family:
    """A calling process and its ancestors, nearest first. ``harnesses`` holds those that are agent harnesses.

    ``said`` is the conversation that the caller claims to act for, or ``@`` and the name of one of its own buses.
    """

    chain: tuple[Process, ...]
    ids: tuple[ProcessId, ...]
    harnesses: tuple[Process, ...]
    said: str = ""

    @property
    def caller(self) -> ProcessId:
        return self.ids[0]

    @property
    def session(self) -> tuple[ProcessId, ...]:
        """The caller and its ancestors up to the nearest harness, or else up to the session leader (setsid(2)).

        A process further up either runs other sessions too, or is an outer session in which this one is nested.
        """
        if self.harnesses:
            return self.ids[: self.chain.index(self.harnesses[0]) + 1]
        session = _session_of(self.caller.pid)
        return self.ids[:1] + tuple(takewhile(lambda member: _session_of(member.pid) == session, self.ids[1:]))

    def below(self, process: ProcessId) -> list[int]:
        """Return the pids from the child of ``process`` down to the caller, or the caller's if it is ``process``."""
        at = self.ids.index(process) if process in self.ids else 0
        return [member.pid for member in reversed(self.ids[: max(1, at)])]


def _session_of(pid: int) -> int:
    """Return the pid of a process's session leader, or -1 if the process has ended."""
    try:
        return os.getsid(pid)
    except OSError:
        return -1


def family_of(pid: int, processes: Processes, said: str = "") -> Family:
    """Read the chain of a connected process and its ancestors from ``/proc``.

    :param said: see :class:`Family`.

    *Errors*: :class:`Unattested` if any of the processes cannot be inspected.
    """
    if pid == 0 or (pid_namespace(pid, processes.proc) or "") != processes.pidns:
        raise Unattested("its process is in another pid namespace")
    try:
        own = read_process(pid, processes.proc)
    except OSError:
        own = None
    above = ancestry(pid, processes.proc)
    if own is None or not above.readable:
        raise Unattested("cannot inspect its process or one of its ancestors")
    chain = (own, *above.chain)
    ids = tuple(processes.named(member.pid, int(member.start)) for member in chain)
    return Family(chain, ids, tuple(Ancestry(list(chain), readable=True, complete=True).layers()), said)


class Callers:
    """The lookup from a calling process to the session or service that owns the call."""

    def __init__(self, processes: Processes, instances: Instances, services: ServiceTable, children: Children) -> None:
        self.processes = processes
        self._instances = instances
        self._services = services
        self._children = children

    def owner(self, family: Family) -> RegisteredSession | str:
        """Return the session that owns a call, or the name of the owning service.

        The search stops at an unregistered harness: its calls do not belong to the sessions above it.

        *Errors*: :class:`Unattested`.
        """
        for process, process_id in zip(family.chain, family.ids, strict=True):
            sessions = self._instances.run_by(process_id)
            service = None if sessions else self._services.held_by(process_id)
            if (sessions or service) and not self.processes.runs(process_id):
                raise Unattested(f"the session's process {process.pid} has exited")
            if sessions:
                return self._pick(family, process_id)
            if service is not None:
                return service
            if process in family.harnesses:
                raise Unattested(f"{process.harness} (process {process.pid}) is not registered")
        raise Unattested("none of its ancestor processes is registered")

    def session(self, family: Family) -> RegisteredSession | None:
        """Return the session that a caller runs in, even if a service that the session started owns the call."""
        try:
            owner = self.owner(family)
            if isinstance(owner, str):
                at = next((at for at, process in enumerate(family.session) if self._instances.run_by(process)), None)
                return None if at is None else self._pick(family, family.ids[at])
        except Unattested:
            return None
        return owner

    def _pick(self, family: Family, process: ProcessId) -> RegisteredSession:
        """Choose the caller's session among those that a process runs. *Errors*: Unattested."""
        sessions = self._instances.run_by(process)
        if not sessions:
            raise Unattested(f"the session of process {process.pid} has ended")
        if any(session.shared and session.harness for session in sessions):
            return self._conversation(family, process, sessions)
        return next((session for session in sessions if family.said == f"@{session.handle}"), sessions[-1])

    def conversation(self, family: Family, process: ProcessId, harness: str) -> str:
        """Return the conversation that a call belongs to. For a subagent with its own ID, return its parent's."""
        named = self._named(family, process, harness)
        parents = (
            session for session in self._instances.run_by(process) if self._children.find(session.instance, named)
        )
        return next((session.conversation for session in parents), named)

    def subagent(self, family: Family, owner: RegisteredSession) -> Child | None:
        """Return the calling subagent, if the harness gave a subagent's ID in place of the conversation's."""
        if not (owner.shared and owner.harness and owner.process and owner.instance in self._children):
            return None
        return self._children.find(owner.instance, self._named(family, owner.process, owner.harness))

    def _named(self, family: Family, process: ProcessId, harness: str) -> str:
        """Return the conversation ID that a harness set for a call, as valid Unicode, or ``""`` if it set none.

        A direct child of the harness may be a server that all its conversations share. Only the harness tells that
        server which conversation a call is for, so the server's own claim is trusted.
        """
        named = named_above(harness, family.below(process), self.processes.proc)
        if not named and family.ids[1:2] == (process,):
            named = family.said
        return named.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")

    def _conversation(
        self, family: Family, process: ProcessId, sessions: tuple[RegisteredSession, ...]
    ) -> RegisteredSession:
        """Choose the calling conversation among those of a shared process. *Errors*: Unattested."""
        harness = sessions[0].harness
        named = self.conversation(family, process, harness)
        for session in sessions:
            if named and named.lower() in (session.instance.uuid, session.native.lower()):
                return session
        what = f"the conversation {named} is not registered" if named else "the caller's conversation is unknown"
        raise Unattested(f"{what}, and this {harness} process runs several conversations")
