"""The preparation of a message's deadline for the mailbox in which it is filed (docs/adr/0028-questions.md)."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from sotbus.errors import NoThread, SotbusError
from sotbus.folder.mailbox.folder_clock import FolderClock
from sotbus.folder.registry.entry import Entry
from sotbus.machine.threads import run_in_thread
from sotbus.wire.deadline import FOR_SERVICE, UNTIL, Moment
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder
    from sotbus.links.routing import Router
    from sotbus.state.values import Dispatch, Indexed, Outgoing

FOLDER_S = 1.0
"""Maximum seconds that a send waits here for each look at the comm folder."""


class ServiceDeadlines:
    """The stage that completes a message with a deadline, just before this node files it."""

    def __init__(self, router: Router, comm_folder: Folder) -> None:
        self._router = router
        self._clock = FolderClock(comm_folder)
        self._thread = trio.CapacityLimiter(1)

    async def complete(self, new: Outgoing, sent: Dispatch) -> Outgoing:
        """Say in a message whether it is for a service, and give its deadline by a clock that its reader has."""
        fields = dict(new.fields)
        deadline = Moment.read(fields[UNTIL])
        if deadline is not None and sent.kind == RecipientKind.HANDLE:
            deadline = await self._by_folder_clock(deadline)
            fields[UNTIL] = deadline.fields()
        if self.is_service(sent) or await self._has_become_service(sent, new.deadline):
            fields[FOR_SERVICE] = True
        return replace(new, fields=fields)

    def sees_record(self, handle: str) -> bool:
        """Check whether this node reads a service's record as it is now. A mount without locks may show an old one.

        Any thread may call this.
        """
        snapshot = self._router.view.last
        if snapshot is None:
            return False
        has_locks = snapshot.manager is not None
        return has_locks or Entry.find_or_empty(snapshot.agents, handle).is_on(self._router.host)

    async def _by_folder_clock(self, deadline: Moment) -> Moment:
        """Give a deadline's date by the comm folder's clock, since the handle may be read on another host."""
        if self._clock.is_due:
            with trio.move_on_after(FOLDER_S), suppress(OSError, NoThread):  # the filing reports a failing folder
                await run_in_thread(self._clock.now, self._thread)
        if self._clock.is_due:
            return deadline
        return Moment(deadline.boot, deadline.up, self._clock.now() + deadline.left_s())

    async def _has_become_service(self, sent: Dispatch, deadline: float) -> bool:
        """Re-read the registry, because a program may have begun to serve a moment ago."""
        if sent.kind not in (RecipientKind.HANDLE, RecipientKind.INSTANCE):
            return False
        with suppress(SotbusError):
            await self._router.snapshot(min(deadline, trio.current_time() + FOLDER_S), since=trio.current_time())
        return self.is_service(sent)

    def is_service(self, sent: Dispatch | Indexed) -> bool:
        """Check whether a recipient is a service. The person's inbox and an agent with a registered name are none."""
        snapshot = self._router.view.last
        agents = snapshot.agents if snapshot else {}
        if sent.kind == RecipientKind.HANDLE:
            return Entry.find_or_empty(agents, sent.mailbox).is_service
        if sent.kind == RecipientKind.INSTANCE:
            return any(entry.is_service and entry.instance == sent.mailbox for _, entry in Entry.items(agents))
        return sent.kind == RecipientKind.SERVICE and self._is_programs_name(sent.mailbox)

    def _is_programs_name(self, name: str) -> bool:
        """Check whether a service's name is registered by a program, as opposed to an agent or the person's inbox."""
        recipients = self._router.recipients
        registration = recipients.services.registered(name)
        if registration is None or recipients.services.is_inbox(name):
            return False
        holders = (session for session in recipients.instances.running() if session.process == registration.process)
        return not any(session.harness for session in holders)
