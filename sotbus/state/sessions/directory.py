"""The node's current recipients, as a directory for the resolver and as the list for ``sotbus recipients``."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from sotbus.client.session import service_mark
from sotbus.errors import BadRequest
from sotbus.folder.registry.entry import Entry
from sotbus.plugin.defaults import harnesses
from sotbus.state.sessions.names import SessionNames, known_name
from sotbus.state.sessions.person import PersonInbox
from sotbus.state.sessions.shortest import by_label, is_typable
from sotbus.wire.address import Address, Instance, Name, Subagent, parse
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import HUMAN, clean
from sotbus.wire.listing import Filter, ListStatus, project_name, service_state
from sotbus.wire.resolve.directory import Claim, Directory, ServiceStatus
from sotbus.wire.resolve.local import ResolvedTarget, resolve
from sotbus.wire.resolve.nodes import KnownNode
from sotbus.wire.results import Listed
from sotbus.wire.topics import listed_topics

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable

    from sotbus.folder.registry.entry import Observer
    from sotbus.protocols import HarnessSession
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.services import ServiceTable
    from sotbus.state.sessions.subagents import Children
    from sotbus.wire.address import Recipient
    from sotbus.wire.resolve.directory import Child, RegisteredSession
    from sotbus.wire.resolve.local import ResolveResult


def own_entry(session: RegisteredSession, agents: Mapping[str, Any]) -> Entry | None:
    """Return the registry entry of a session's handle, or None if the session has left or lost the handle.

    :param agents: the registry's entries.
    """
    entry = Entry.find(agents, session.handle)
    return entry if entry is not None and entry.belongs_to(instance=str(session.instance)) else None


def session_label(session: RegisteredSession, agents: Mapping[str, Any]) -> str:
    """Return the name under which a session is listed. A handle that it has lost is not used."""
    has_name = bool(session.label) or own_entry(session, agents) is not None
    return known_name(session) if has_name else ""


def public_label(session: RegisteredSession, agents: Mapping[str, Any]) -> str | None:
    """Return the handle, or ``""``, that other users see in place of a private label. Return None for any other."""
    if not session.has_private_label:
        return None
    return session.handle if own_entry(session, agents) is not None else ""


class Handles(Mapping[str, Claim]):
    """A read-only mapping from each handle in the registry to its state (a :class:`Claim`), for the resolver.

    :param agents: the registry's entries.
    :param is_live: whether the session of an entry is live.
    :param is_known: whether this node knows an instance ID, so that its conversation can be resumed here.
    :param dead: returns an entry's instance ID if its agent has exited, otherwise None.
    :param has_exited: whether an entry is of a terminal or program that no longer runs.
    :param observer: sees the processes of services.
    """

    def __init__(
        self,
        node: str,
        agents: Mapping[str, Any],
        is_live: Callable[[str, Entry], bool],
        is_known: Callable[[str], bool],
        dead: Callable[[Entry], Instance | None],
        has_exited: Callable[[Entry], bool],
        observer: Observer,
    ) -> None:
        self._has_exited = has_exited
        self._observer = observer
        self._node = node
        self._dead = dead
        self._agents = agents
        self._is_live = is_live
        self._is_known = is_known
        self._found: dict[str, Claim] = {}  # one search asks several times, and each answer may read /proc

    def __getitem__(self, name: str) -> Claim:
        if name not in self._found:
            self._found[name] = self._handle(name)
        return self._found[name]

    def _handle(self, name: str) -> Claim:
        entry = Entry.find(self._agents, name)
        if entry is None or not entry.host:
            raise KeyError(name)
        if entry.is_service:
            is_up = service_mark.is_up(entry, self._observer)
            return Claim(RecipientKind.HANDLE, Name(name), self._node, live=self._is_live(name, entry), is_up=is_up)
        if (dead := self._dead(entry)) is not None:
            return Claim(RecipientKind.HANDLE, Name(name), self._node, live=False, dead=dead)
        is_live = self._is_live(name, entry)
        if self._has_exited(entry):
            return Claim(
                RecipientKind.HANDLE, Name(name), self._node, live=False, parked=is_live, instance=entry.instance
            )
        if is_live:
            return Claim(RecipientKind.HANDLE, Name(name), self._node, live=True)
        parkable = entry.harness in harnesses.parkable() and self._is_known(entry.instance)
        return Claim(RecipientKind.HANDLE, Name(name), self._node, live=False, parked=parkable, harness=entry.harness)

    def __iter__(self) -> Iterator[str]:
        return iter(self._agents)

    def __len__(self) -> int:
        return len(self._agents)


def _listed(
    kind: RecipientKind, address: object, label: str, waits: bool, since: float = 0.0, busy: bool | None = None
) -> Listed:
    """Build one entry of the ``sotbus recipients`` list.

    :param waits: true if the recipient is not live, so that its mail must wait. It is then also shown as parked
        (resumable), unless it is a subagent. A subagent is live only during its turn.
    :param since: when the recipient was first seen, in seconds since the epoch; 0 for handles and subagents.
    :param busy: whether a live session is working; None if its agent program does not report that.
    """
    parked = waits and kind != RecipientKind.SUBAGENT
    return Listed(kind=kind, address=str(address), label=label, live=not waits, parked=parked, since=since, busy=busy)


def _project(cwd: str) -> str:
    return project_name(os.path.basename(cwd))


def _add_topics(row: Listed, entry: Entry) -> None:
    if topics := listed_topics(entry.expertise):
        row["topics"] = topics


class LocalRecipients:
    """All recipients that can be addressed at this node. The node's canonical name is ``<user>.<host>``.

    :param shown: returns the live sessions found in the agent programs' own files, and may block. It is used to tell
        which sessions are busy. A session that appears only there has no address and is not listed.
    :param inbox: the config's ``human.inbox``, from which ``person`` is built.
    """

    def __init__(
        self,
        user: str,
        host: str,
        instances: Instances,
        services: ServiceTable,
        children: Children,
        shown: Callable[[], Iterable[HarnessSession]] = tuple,
        inbox: str = HUMAN,
    ) -> None:
        self.node = f"{user}.{host}"
        self.own = KnownNode(user, host)
        self.person = PersonInbox(inbox, self.own)
        self.instances = instances
        self.services = services
        self.children = children
        self.names = SessionNames(instances, children, services)
        self.shown = shown
        self._parkable = harnesses.parkable()

    def __repr__(self) -> str:
        return f"<LocalRecipients of {self.node}: {self.instances!r}, {self.services!r}>"

    def directory(
        self, agents: Mapping[str, Any], is_live: Callable[[str, Entry], bool], *, is_public: bool = False
    ) -> Directory:
        """Return the snapshot of this node's recipients that addresses are resolved against.

        The snapshot does no I/O, except to check whether a process is running when that is asked.

        :param is_public: leave out private labels, because another user is asking.
        """
        instances = self.instances
        return Directory(
            self.node,
            instances.is_live,
            instances.sessions,
            instances.public_labels if is_public else instances.labels,
            self.services,
            Handles(
                self.node, agents, is_live, instances.knows, self._ended_agent, self.has_exited, instances.processes
            ),
            self.children,
            self._parkable,
            instances.is_moving,
        )

    def _ended_agent(self, entry: Entry) -> Instance | None:
        """Return the session ID in a registry entry if its agent has certainly ended, or else None.

        An ended agent counts even if the entry's ``last_seen`` time is recent. If the entry is not an agent's, but a
        script's or another program's, return None: that mail belongs to the handle, and waits there for the next run.
        """
        is_alive = entry.is_alive(self.instances.processes) if entry.harness else None
        if is_alive is False:
            return parse_instance(entry.instance)
        if is_alive and entry.is_conversation:  # a conversation can end before the process that it shares
            instance = parse_instance(entry.instance)
            if instance is not None and self.instances.is_parked(instance):
                return instance
        return None

    def selected(
        self, agents: Mapping[str, Any], is_live: Callable[[str, Entry], bool], wanted: Filter
    ) -> tuple[list[Listed], int]:
        """Return the recipients that match a filter, and the number left out; see :meth:`Filter.apply`.

        No row is built for a recipient that cannot have the topic or the name. Parked (resumable) conversations that
        the status would leave out are only counted.
        """
        if wanted.topic:
            return wanted.apply(self.listed(agents, is_live, only=self._find_by_topic(agents, wanted)))
        if wanted.name:
            return wanted.apply(self.listed(agents, is_live, only=self._find_by_name(agents, wanted)))
        if wanted.status in ("", ListStatus.PARKED):
            return wanted.apply(self.listed(agents, is_live))
        rows = self.listed(agents, is_live, parked=False)
        running = (
            row.address.partition("@")[0] if row.kind == RecipientKind.INSTANCE else row.instance for row in rows
        )
        parked = self.instances.count_resumable(self._parkable, {row.partition("~")[0] for row in running})
        rows, omitted = wanted.apply(rows)
        return rows, omitted + parked

    def _find_by_topic(self, agents: Mapping[str, Any], wanted: Filter) -> set[str]:
        """Return the handles and session IDs whose rows may have a filter's topic."""
        having = ((name, entry) for name, entry in Entry.items(agents) if entry.expertise)
        handles = {name for name, entry in having if wanted.matches_topic(listed_topics(entry.expertise))}
        return handles | {str(session.instance) for session in self.instances.running() if session.handle in handles}

    def _find_by_name(self, agents: Mapping[str, Any], wanted: Filter) -> set[str]:
        """Return the handles and session IDs whose rows, or those of their subagents, may have a filter's name."""
        found = set()
        for name, entry in Entry.items(agents):
            if wanted.matches_name(f"{name}@{self.node}"):
                found.add(entry.instance or name)
        for session in self.instances:
            name = str(session.instance)
            if wanted.matches_name(f"{name}@{self.node}", known_name(session), session.handle, _project(session.cwd)):
                found.add(name)
        for session in self.instances.running():
            rows = map(self._listed_child, self.children.get(session.instance, ()))
            if any(wanted.matches_name(row.address, row.label) for row in rows):
                found.add(str(session.instance))
        return found

    def listed(
        self,
        agents: Mapping[str, Any],
        is_live: Callable[[str, Entry], bool],
        *,
        parked: bool = True,
        only: Container[str] | None = None,
    ) -> list[Listed]:
        """List each service and each reachable recipient once: services, then handles, then sessions. This blocks.

        Each running session is followed by its subagents.

        :param agents: the registry's entries.
        :param is_live: checks whether the session of a registry entry is live.
        :param parked: also list the conversations that are not running but can be resumed, and their handles. Those
            that have only just ended may be listed anyway.
        :param only: list only these handles and session IDs, the sessions' handles and subagents, and the services.
        """
        directory = self.directory(agents, is_live)
        busy: dict[tuple[object, str], bool | None]
        busy = {(recipient.pid, recipient.conversation.lower()): recipient.busy for recipient in self.shown()}
        found = self._list_registered()
        for name, entry in Entry.items(agents):
            if only is not None and name not in only and entry.instance not in only:
                continue
            is_wanted = parked or entry.is_service or is_live(name, entry)
            if is_wanted and (row := self._list_handle(name, directory)) is not None:
                process = None if entry.is_conversation else entry.process
                row["busy"] = busy.get((process and process.pid, entry.instance.partition("~")[0]))
                if entry.instance:
                    row["instance"] = entry.instance
                if not entry.is_on(self.instances.processes.host):
                    row["host"] = entry.host
                if entry.expertise and (entry.is_service or row.live):
                    _add_topics(row, entry)
                if row.parked and (project := project_name(entry.repo)):
                    row["project"] = project
                found.append(row)
        sessions: dict[Instance, RegisteredSession] = {}
        for recipient in self.instances if parked else self.instances.running():  # one ID may be known in two harnesses
            if only is not None and str(recipient.instance) not in only:
                continue
            before = sessions.get(recipient.instance)
            if before is None or not self.instances.is_live(before):
                sessions[recipient.instance] = recipient
        for recipient in sessions.values():
            outcome = try_resolve(recipient.instance, directory)
            if outcome is not None:
                waits, label = bool(outcome.waits), session_label(recipient, agents)
                works = (
                    busy.get((recipient.process.pid, recipient.instance.uuid))
                    if recipient.process is not None
                    else None
                )
                found.append(_listed(RecipientKind.INSTANCE, outcome.address, label, waits, recipient.since, works))
                if recipient.has_private_label:
                    found[-1]["public_label"] = public_label(recipient, agents)
                held = own_entry(recipient, agents)
                if held is not None and not waits:
                    _add_topics(found[-1], held)
                if held is not None and waits and held.is_service:
                    found[-1]["state"] = service_state(is_up=False)
                if waits and (project := _project(recipient.cwd)):
                    found[-1]["project"] = project
                if waits and recipient.handle:
                    found[-1]["was"] = recipient.handle
                found += map(self._listed_child, self.children.get(recipient.instance, ()) if not waits else ())
        return found

    def has_exited(self, entry: Entry) -> bool:
        """Check whether a handle's terminal or program has ended. Its mail is queued for some minutes after that."""
        return entry.has_exited(self.instances.processes) and self.instances.find_live(entry.instance) is None

    def outlasts_session(self, entry: Entry) -> bool:
        """Check whether a handle may still be in use, though the terminal that registered for it has closed.

        An entry that another sot-comm program wrote names no process, so any shell may have registered for it.
        """
        if entry.has_slot or not entry.is_live():
            return False
        sessions = self.instances.with_id(entry.instance)
        return bool(sessions) and not any(session.harness or self.instances.is_live(session) for session in sessions)

    def list_services(self, agents: Mapping[str, Any]) -> list[ServiceStatus]:
        """List the registered services, and the marked handles that none of those hides. This blocks."""
        found = [service for service in self.services.listed() if not self.services.is_inbox(service.name)]
        for name, entry in Entry.items(agents):
            if entry.is_service and _is_name(name) and name.lower() not in self.services:
                is_up = service_mark.is_up(entry, self.instances.processes)
                found.append(ServiceStatus(name, is_up, is_paused=entry.is_paused))
        return found

    def _list_registered(self) -> list[Listed]:
        """List the registered services and the person's inbox."""
        rows = []
        for service in self.services.listed():
            registered = self.services.registered(service.name)
            if registered is not None:
                row = _listed(
                    RecipientKind.SERVICE, f"{service.name}@{self.node}", "", waits=False, since=registered.since
                )
                row["live"] = service.is_live
                if not self.services.is_inbox(service.name):
                    row["state"] = service_state(is_up=service.up)
                rows.append(row)
        return rows

    def _list_handle(self, name: str, directory: Directory) -> Listed | None:
        """List a handle, unless a registered service hides it, or it is neither reachable nor a service."""
        claim = directory.handles.get(name) if _is_name(name) else None
        if claim is None or name.lower() in self.services:
            return None
        address = f"{name}@{self.node}"
        if claim.is_up is not None:
            row = _listed(RecipientKind.HANDLE, address, "", waits=False)
            row.update(live=claim.live, state=service_state(is_up=claim.is_up))
            return row
        outcome = try_resolve(Name(name), directory)
        return None if outcome is None else _listed(RecipientKind.HANDLE, address, "", bool(outcome.waits))

    def confirm_labels(
        self, rows: Iterable[Listed], agents: Mapping[str, Any], is_live: Callable[[str, Entry], bool]
    ) -> None:
        """Set ``to`` in the row of each session or subagent that this node resolves its label to. This blocks."""
        directory = self.directory(agents, is_live)
        for row in rows:
            # it is listed under its handle
            if row.kind == RecipientKind.INSTANCE and row.label not in directory.labels:
                continue
            if row.live and row.label and is_typable(address := by_label(row)):
                found = try_resolve(parse(address).recipient, directory)
                if found is not None and (found.kind, found.mailbox) == (row.kind, row.address.partition("@")[0]):
                    row["to"] = address

    def _listed_child(self, child: Child) -> Listed:
        address = Address(Subagent(child.parent, child.agent_id), self.node)
        return _listed(RecipientKind.SUBAGENT, address, clean(child.name) or "", not child.active)


def parse_instance(text: str) -> Instance | None:
    """Parse an instance ID read from a file. Return None if the text is not a valid ID."""
    try:
        recipient = parse(text).recipient
    except BadRequest:
        return None
    return recipient if isinstance(recipient, Instance) else None


def _is_name(text: str) -> bool:
    """Check that a registry key parses as a name. It may instead look like an ID, or be arbitrary text."""
    try:
        return parse(text) == Address(Name(text))
    except BadRequest:
        return False


def try_resolve(recipient: Recipient, directory: Directory) -> ResolvedTarget | None:
    found: ResolveResult = resolve(recipient, directory)
    return found.outcome if isinstance(found.outcome, ResolvedTarget) else None
