"""The choice of the conversation that ``sotbus spawn --resume`` brings back, from the session records of this box.

It needs no node. A record supplies only the folder, the conversation's ID, its handle and its permission mode. The
program and its arguments come from the harness plugin, and from the conversation's :mod:`.restrictions`.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.client.session import restrictions
from sotbus.client.session.ending import find_ending, resume_command
from sotbus.client.session.provider import find_provider
from sotbus.client.session.record import Record, Records, paths_in
from sotbus.client.session.status import RESUME_BY_HAND, EndingKind
from sotbus.errors import NotHere, SlotTaken, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.harnesses import HarnessKind
from sotbus.machine.text import quoted, suggest
from sotbus.machine.times import local_minute
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.client.session.client import Client
    from sotbus.client.session.restrictions import Restrictions

MIN_PREFIX = 8
"""The number of characters to which an ID may be shortened."""

RECENT_S = 3 * 86_400.0
"""Seconds for which a conversation that was cut short may still be meant by a name that a later one has used."""


class Resumable:
    """A conversation of this box that is not running, and can be resumed.

    :param name: its handle, label or ID. A handle or label means the conversation that had it last.
    :param given: further arguments for the agent.

    *Errors* of the constructor: NotHere; SlotTaken if it is running; SotbusError if it cannot be resumed.
    """

    def __init__(self, client: Client, name: str, given: Sequence[str]) -> None:
        self._client = client
        self._records = Records(client.folder, client.box)
        self._all = self._newest_runs()
        name = name.rpartition(" · ")[2].removeprefix("@")
        name = name.partition("@")[0]
        record = self._choose(name)
        self.id, self.harness = record.instance.partition("~")[0], record.harness
        self.handle = name if name in record.handles.values() else record.handle
        self.folder = record.folder or record.root_for("")
        if self._is_contained(record):
            raise SotbusError(
                f"{quoted(name)} ran in another container, so its paths are not trusted here; nothing was started",
                hint=RESUME_BY_HAND,
            )
        kind = client.box.harnesses.named(record.harness)
        if kind is None or not resume_command(client.box.harnesses, record, is_local=True)[0]:
            raise SotbusError(
                f"sotbus cannot resume this conversation of {shown(record.harness)}; nothing was started",
                hint=RESUME_BY_HAND,
            )
        if not (os.path.isabs(self.folder) and os.path.isdir(self.folder)):
            raise SotbusError(
                f"the folder of {quoted(name)} is missing ({shown(self.folder) or 'unknown'}); nothing was started",
                hint=f"create it again, or resume the conversation {self.id} in the agent itself",
            )
        self.has_known_restrictions = bool(record.restrictions)
        self.restrictions = self._load_restrictions(record, kind, given)
        self._check_provider(kind, given)
        repeated = [word for option in self.restrictions.options for word in option]
        self.command, self.prompt = resume_command(client.box.harnesses, record, [*repeated, *given], is_local=True)

    def _load_restrictions(self, record: Record, kind: HarnessKind, given: Sequence[str]) -> Restrictions:
        """Return the restrictions to repeat, without the options that the user gives again, or refuse the resume."""
        harness = kind.harness
        hint = f"resume the conversation {self.id} in the agent itself, with the options that it needs"
        stored = restrictions.load(self._client, record)
        if stored is None or stored.folder != record.folder:
            folder = shown(restrictions.restrictions_folder(self._client))
            raise SotbusError(f"its restrictions are missing from {folder}; nothing was started", hint=hint)
        if lost := [name for name in stored.names if name in harness.unrepeatable_options]:
            raise SotbusError(
                f"it ran with {', '.join(lost)}, which a resume cannot keep; nothing was started", hint=hint
            )

        given_again = [list(option) for option in harness.restricting_options(self._client.environ, given)]
        stored.options = [option for option in stored.options if option not in given_again]
        if mode := list(harness.mode_options(record.mode)):
            stored.options = [*(option for option in stored.options if option[0] != mode[0]), mode]
        return stored

    def _check_provider(self, kind: HarnessKind, given: Sequence[str]) -> None:
        """Refuse the resume if the caller's environment would send the conversation to another server."""
        stored = self.restrictions
        if stored.provider is None:
            return
        environ = {**self._client.environ, **stored.variables}
        options = [*stored.options, *kind.harness.restricting_options(environ, given)]
        if changes := stored.provider.list_changes(find_provider(kind.harness, environ, self.folder, options)):
            raise SotbusError(
                f"the conversation would go to another provider: {shown('; '.join(changes))}; nothing was started",
                hint="run this with the variables and the key that it ran with; to change its provider, resume the "
                f"conversation {self.id} in the agent itself",
            )

    def _newest_runs(self) -> list[Record]:
        """Return the last record of each agent session, the most recently active first."""
        found = self._records.read_each(paths_in(self._records.by_id) + paths_in(self._records.current))
        agents = [record for record in found if record is not None and record.harness and record.instance]
        newest = {record.instance: record for record in sorted(agents, key=lambda record: record.since)}
        return sorted(newest.values(), key=_last_active, reverse=True)

    def _choose(self, name: str) -> Record:
        """Return the record of the conversation that a name means, and check that this is not running."""
        named = [
            record
            for record in self._all
            if name and name in (record.names.label, record.handle, *record.handles.values())
        ]
        by_id = [record for record in self._all if len(name) >= MIN_PREFIX and record.instance.startswith(name.lower())]
        if named:
            record, *earlier = [record for record in named if record.interactive] or named
        elif by_id:
            record, earlier = by_id[0], []
            if len({other.instance.partition("~")[0] for other in by_id}) > 1:
                raise SotbusError(f"several IDs begin with {name}; nothing was started", hint="give the whole ID")
        else:
            known = {other for record in self._all for other in (record.names.label, record.handle) if other}
            hint = "run this on the box where it ran; 'sotbus recipients --status parked' lists the conversations"
            raise NotHere(
                f"no agent called {quoted(name)} has run on this box; nothing was started",
                hint=suggest(name, known, hint),
            )
        lost = next(filter(self._was_lost, earlier), None)
        if where := self._find_running(record):
            hint = "send it a message, or stop it first"
            if lost is not None:
                hint = f"to resume {_describe(lost)}, run 'sotbus spawn --resume {shown(lost.instance)}'"
            raise SlotTaken(f"{quoted(name)} is running ({where}); nothing was started", hint=hint)
        if lost is not None and record.closed:
            raise SotbusError(
                f"two conversations were called {quoted(name)}; nothing was started",
                hint=f"to resume {_describe(lost)}, run 'sotbus spawn --resume {shown(lost.instance)}'; the later one, "
                f"which was closed, is {shown(record.instance)}",
            )
        if lost is not None:
            self._client.notify(f"note: {quoted(name)} was also the name of {shown(lost.instance)}, {_describe(lost)}")
        return record

    def _was_lost(self, record: Record) -> bool:
        """Check whether a conversation has recently died, or was ended in a turn that mail began."""
        now = self._client.clock()
        if _last_active(record) < now - RECENT_S or self._runs(record):
            return False
        ending = find_ending(self._client.box.harnesses, record, now, is_local=not self._is_contained(record))
        return ending.how == EndingKind.DIED or ending.was_woken

    def _find_running(self, record: Record) -> str:
        """Say where a conversation runs, under any of its IDs; return ``""`` if it does not."""
        client, conversation = self._client, record.instance.partition("~")[0]
        for other in self._all:
            if other.instance.startswith(conversation) and self._runs(other):
                return f"pid {other.process.pid}"
        client.ensure()
        for handle, entry in Entry.items(client.registry.agents()):
            resumed = Entry.find_or_empty(entry.fields, "spawned").instance
            if resumed == conversation and entry.is_starting(client.session):
                return f"as @{shown(handle)}, which has not joined yet"
            if entry.instance.startswith(conversation) and not entry.is_on(client.session.host) and entry.is_live():
                return f"on {shown(entry.host)}"
        kind = self._client.box.harnesses.named(record.harness)
        listed = kind.harness.sessions(client.environ) if kind is not None else ()  # also without our hooks
        return next((f"pid {session.pid}" for session in listed if session.conversation.lower() == conversation), "")

    def _runs(self, record: Record) -> bool:
        is_open = not (record.ended or record.closed) and record.process.boot == (self._client.box.boot_id or "")
        return is_open and bool(self._records.runs(record))

    def _is_contained(self, record: Record) -> bool:
        return record.process.pidns != self._client.session.pidns


def _last_active(record: Record) -> float:
    return max(record.since, record.turn.active_at)


def _describe(record: Record) -> str:
    return f"the earlier conversation that stopped after {local_minute(_last_active(record))}"
