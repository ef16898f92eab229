"""The node's side of a service's pause; see :mod:`sotbus.client.session.service_pause`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session import service_pause
from sotbus.errors import FolderError
from sotbus.folder.registry.entry import Entry
from sotbus.wire.address import Address, AtHandle, Name, parse_target
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.errors import Unavailable

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.client import Client
    from sotbus.links.routing import Router
    from sotbus.state.values import Indexed


class Pausable(NamedTuple):
    """A registered service, or with ``entry`` a named program."""

    name: str
    entry: Entry | None = None


class ServicePauses:
    """The pauses of this node's services and other named programs.

    :param client: a client of the comm folder.
    """

    def __init__(self, router: Router, client: Client) -> None:
        self._router = router
        self._client = client
        self._services = router.recipients.services
        self._instances = router.recipients.instances

    def find_named(self, named: str, agents: Mapping[str, Any]) -> Pausable | None:
        """Return the service of this box with the name that a user gave, even if it is down. No I/O."""
        target = parse_target(named)
        if isinstance(target, AtHandle):
            return self._find_program(target.name, agents)
        if not isinstance(target, Address) or target.node or not isinstance(target.recipient, Name):
            return None
        name = target.recipient.text
        registration = self._services.registered(name)
        if registration is None:
            return self._find_program(name, agents)
        agent_processes = [session.process for session in self._instances.running() if session.harness]
        if self._services.is_inbox(name) or registration.process in agent_processes:
            return None
        return Pausable(registration.name)

    def find_session(self, instance: str, agents: Mapping[str, Any]) -> Pausable | None:
        """Return the named program with this ID, or None for another kind of session. No I/O."""
        for session in self._instances.with_id(instance):
            if session.is_named_bus:
                return self._find_program(session.handle, agents)
        return None

    def _find_program(self, handle: str, agents: Mapping[str, Any]) -> Pausable | None:
        entry = Entry.find(agents, handle)
        if entry is None or not entry.is_on(self._router.host):
            return None
        is_program = entry.is_service or any(each.is_named_bus for each in self._instances.with_id(entry.instance))
        return Pausable(handle, entry) if is_program else None

    def change(self, service: Pausable, *, is_paused: bool) -> None:
        """Pause or resume a service. This blocks.

        *Durability*: synced when this returns.
        *Errors*: Unavailable for a program that would not notice; FolderError, RegistryWriteFailed.
        """
        entry = service.entry
        if is_paused and entry is not None and not entry.release:
            raise Unavailable(
                f"cannot pause {service.name}: its sotbus is too old to hold requests",
                hint="upgrade sotbus in its environment, and restart it",
            )
        try:
            if entry is None:
                self._services.set_paused(service.name, is_paused=is_paused)
            else:
                service_pause.set_program(self._client, service.name, is_paused=is_paused)
        except OSError as error:
            why = f"cannot change the pause of {service.name}: {error.strerror or error}"
            raise FolderError(why, hint="run 'sotbus doctor'") from error

    def holds(self, filed: Indexed) -> bool:
        """Check whether a message is in the mailbox of a paused service. No I/O; any thread may call this."""
        if filed.kind == RecipientKind.SERVICE:
            service = self._services.get(filed.mailbox)
            return service is not None and service.is_paused
        snapshot = self._router.view.last
        agents = snapshot.agents if snapshot else {}
        if filed.kind == RecipientKind.HANDLE:
            return Entry.find_or_empty(agents, filed.mailbox).is_paused
        program = self.find_session(filed.mailbox, agents) if filed.kind == RecipientKind.INSTANCE else None
        return program is not None and program.entry is not None and program.entry.is_paused
