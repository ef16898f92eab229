"""A session's registry entry while its harness works: it stays live, and says when it waits for a person."""

from __future__ import annotations

import os

from sotbus.comm.folder import make_folders, remove_quietly, replace_file
from sotbus.comm.registry_entry import Entry
from sotbus.comm.session.record import BLOCKED, IDLE, WORKING
from sotbus.config.loader import cache_folder
from sotbus.errors import SotbusError
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.comm.client import Client

EVERY_S = 60
"""The least time between two stamps of one session; a handle is live for 600 s after one."""

KEPT_S = 90
"""A younger stamp is as good: a node stamps the sessions that it watches once a minute."""

BLOCKED_WAIT_S = 1.0
"""How long a change of the state waits for the registry lock. A stamp alone waits for nothing."""


def gate_path(environ: Mapping[str, str], key: str) -> str:
    return f"{cache_folder(environ)}/hook-{key}"


class Presence:
    """What the hooks of one session remember of its entry, in a file whose time of change is when a stamp is due.

    So a shell can see without another process that nothing is due (:meth:`sotbus.api.Installer.tool_gate`).

    :param key: as of :class:`sotbus.hook.turn_end.TurnEnd`.
    :param clock: seconds since the epoch.
    """

    def __init__(self, environ: Mapping[str, str], key: str, clock: Callable[[], float]) -> None:
        self._path = gate_path(environ, key)
        self._clock = clock

    def is_due(self) -> bool:
        """Whether there is anything to do. It looks at one file."""
        try:
            return not 0 < os.stat(self._path).st_mtime - self._clock() <= EVERY_S
        except OSError:
            return True

    def stamp(self, client: Client) -> None:
        """Stamp the session's handle, and let it work again if a dialog had blocked it. *Errors*: NotJoined."""
        noted = self._noted()
        was_blocked = noted == BLOCKED
        if not was_blocked:
            self._note(noted)

        def change(entry: Entry, now: str) -> bool:
            if was_blocked and entry.state == BLOCKED:
                entry.set_state(WORKING, now)
                return True
            last = entry.last_seen
            if message.is_stamp(last) and last > message.stamp(self._clock() - KEPT_S):
                return False
            entry.last_seen = now
            return True

        changed = self._change(client, change, BLOCKED_WAIT_S if was_blocked else 0)
        if was_blocked and changed is not None:
            self._note(WORKING if changed else "")

    def block(self, client: Client) -> None:
        """Say that the session waits for a person, until it works again. Its summary stays. *Errors*: NotJoined."""
        # a state that the agent itself declared is not ours to end
        if self._enter(client, BLOCKED, lambda entry: entry.state != BLOCKED):
            self._note(BLOCKED)

    def work(self, client: Client) -> None:
        """Show in ``sotbus list`` that a turn has begun.

        What the agent has declared stays. *Errors*: NotJoined.
        """
        if self._enter(client, WORKING, lambda entry: entry.state in ("", IDLE)):
            self._note(WORKING)

    def rest(self, client: Client) -> None:
        """Let the session be idle at the end of a turn, if its state is one that its hooks wrote.

        What the agent says that it works on stays. *Errors*: NotJoined.
        """
        noted = self._noted()

        def is_ours(entry: Entry) -> bool:
            return entry.state == noted and not (noted == WORKING and entry.summary)

        if noted and self._enter(client, IDLE, is_ours) is not None:
            self._note()

    def forget(self) -> None:
        """Remove what is remembered."""
        remove_quietly(self._path)

    def _noted(self) -> str:
        """The state that a hook has written and no later one has ended, ``""`` for none."""
        try:
            with open(self._path, "rb", buffering=0) as file:
                return file.read(len(BLOCKED)).decode("ascii")
        except (OSError, UnicodeDecodeError):
            return ""

    def _note(self, state: str = "") -> None:
        """Remember a state that the hooks have written, and when the next stamp is due. Best effort.

        The event after a dialog is always due, since it ends the state.
        """
        due_s = self._clock() + (0 if state == BLOCKED else EVERY_S)
        try:
            make_folders(os.path.dirname(self._path))
            replace_file(self._path, state.encode())
            os.utime(self._path, (due_s, due_s))
        except OSError:
            return

    def _enter(self, client: Client, state: str, applies: Callable[[Entry], bool]) -> bool | None:
        """Set the state if ``applies`` accepts the entry. Returns as :meth:`_change`."""

        def change(entry: Entry, now: str) -> bool:
            if not applies(entry):
                return False
            entry.set_state(state, now)
            return True

        return self._change(client, change, BLOCKED_WAIT_S)

    def _change(self, client: Client, change: Callable[[Entry, str], bool], wait_s: float) -> bool | None:
        """Whether the session's entry was changed; None where it could not be. *Errors*: NotJoined."""
        handle = client.identity(reads=True).handle
        now = message.stamp(self._clock())
        try:
            entry = client.registry.find(handle)
            if entry is None or not change(entry.copy(), now):
                return False  # the usual case, without the lock
            return client.registry.edit(handle, lambda entry: change(entry, now), wait_s)
        except (SotbusError, OSError):
            return None
