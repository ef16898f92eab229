"""The hooks' updates of a session's registry entry, which keep it live and set its work state.

Also here are tick files: small files in the comm folder's ``state/`` that carry state from one hook call to the next.
"""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import make_folders, open_regular, remove_quietly, replace_file
from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.record import BLOCKED, IDLE, WORKING
from sotbus.config.loader import cache_folder
from sotbus.errors import SotbusError
from sotbus.wire import message
from sotbus.wire.message import stamp

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.comm.folder import Folder
    from sotbus.comm.session.client import Client


MAX_TICK_CHARACTERS = 4096

PADDED_TICK_BYTES = 64
"""Length to which in-place writes are padded, so that concurrent hooks cannot leave a mix of two texts."""

REFRESH_EVERY_S = 60
"""Minimum interval between updates of a session's ``last_seen``. A handle stays live for 600 s after one."""

KEPT_S = 90
"""Age below which ``last_seen`` is left alone, because a node refreshes the sessions it watches once a minute."""

BLOCKED_WAIT_S = 1.0
"""How long a state change waits for the registry lock. A refresh of ``last_seen`` alone does not wait."""


class Tick:
    """The file ``state/NAME.tick``, which holds one short text. No method raises: a hook works without the file."""

    __slots__ = ("_folder", "_path")

    def __init__(self, folder: Folder, name: str) -> None:
        self._folder = folder.state
        self._path = f"{folder.state}/{name}.tick"

    def read(self) -> str:
        """Return the text, or ``""`` if the file is missing or unreadable."""
        try:
            with open(self._path, encoding="utf-8") as file:
                return file.read(MAX_TICK_CHARACTERS).strip()
        except (OSError, UnicodeDecodeError):
            return ""

    def write(self, text: str) -> bool:
        """Replace the file atomically, and return whether that succeeded."""
        try:
            make_folders(self._folder)
            replace_file(self._path, f"{text}\n".encode())
        except OSError:
            return False
        return True

    def overwrite(self, text: str) -> None:
        """Write a short text in place. This is faster than :meth:`write`, whose rename makes ext4 write to the disk."""
        try:
            fd = open_regular(self._path, os.O_WRONLY)
            try:
                os.write(fd, f"{text}\n".encode().ljust(max(PADDED_TICK_BYTES, os.fstat(fd).st_size), b"\n"))
            finally:
                os.close(fd)
        except OSError:
            self.write(text)

    def remove(self) -> None:
        remove_quietly(self._path)


def remove_old(folder: str, prefixes: tuple[str, ...], before_s: float) -> None:
    """Remove the files with these name prefixes that were last written before ``before_s``. Errors are ignored.

    Such files are left by sessions that ended without an ``end`` event.
    """
    try:
        with os.scandir(folder) as found:
            for entry in found:
                if entry.name.startswith(prefixes) and entry.stat(follow_symlinks=False).st_mtime < before_s:
                    remove_quietly(entry.path)
    except OSError:
        return


def note_event(folder: Folder, harness: str, event: str) -> None:
    """Remember the last event of a harness, for ``sotbus hooks status``."""
    Tick(folder, f"last-{harness}").overwrite(f"{event} at {stamp(time.time())}")


def last_event(folder: Folder, harness: str) -> str:
    """Return a harness's last event and its time, or ``""`` if there was none."""
    return Tick(folder, f"last-{harness}").read()


def gate_path(environ: Mapping[str, str], key: str) -> str:
    return f"{cache_folder(environ)}/hook-{key}"


class Presence:
    """The hooks' updates of one session's registry entry, rate-limited by a gate file.

    The file holds the state that the hooks last wrote. Its modification time is when the next refresh is due, so a
    shell can check that without starting a process (:meth:`sotbus.api.Installer.tool_gate`).

    :param key: the session's key in file names (:attr:`sotbus.hook.call.HookCall.key`).
    :param clock: returns seconds since the epoch.
    """

    def __init__(self, environ: Mapping[str, str], key: str, clock: Callable[[], float]) -> None:
        self._path = gate_path(environ, key)
        self._clock = clock

    def is_due(self) -> bool:
        """Return whether a refresh is due. This costs one ``stat``."""
        try:
            return not 0 < os.stat(self._path).st_mtime - self._clock() <= REFRESH_EVERY_S
        except OSError:
            return True

    def stamp(self, client: Client) -> None:
        """Refresh ``last_seen``, and change the state back to working if a dialog blocked it. *Errors*: NotJoined."""
        saved = self._saved_state()
        was_blocked = saved == BLOCKED
        if not was_blocked:
            self._save_state(saved)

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
            self._save_state(WORKING if changed else "")

    def block(self, client: Client) -> None:
        """Mark the session as blocked, that is, waiting for the user. Its summary is kept. *Errors*: NotJoined."""
        # If the agent itself declared "blocked", the hooks must not end that state later.
        if self._enter(client, BLOCKED, lambda entry: entry.state != BLOCKED):
            self._save_state(BLOCKED)

    def work(self, client: Client) -> None:
        """Mark the session as working at the start of a turn, unless the agent has declared another state.

        *Errors*: NotJoined.
        """
        if self._enter(client, WORKING, lambda entry: entry.state in ("", IDLE)):
            self._save_state(WORKING)

    def rest(self, client: Client) -> None:
        """Mark the session as idle at the end of a turn, if the hooks wrote its current state.

        A working state with the agent's own summary is kept. *Errors*: NotJoined.
        """
        saved = self._saved_state()

        def is_ours(entry: Entry) -> bool:
            return entry.state == saved and not (saved == WORKING and entry.summary)

        if saved and self._enter(client, IDLE, is_ours) is not None:
            self._save_state()

    def forget(self) -> None:
        """Remove the gate file."""
        remove_quietly(self._path)

    def _saved_state(self) -> str:
        """Return the state that the hooks last wrote and have not ended yet, or ``""``."""
        try:
            with open(self._path, "rb", buffering=0) as file:
                return file.read(len(BLOCKED)).decode("ascii")
        except (OSError, UnicodeDecodeError):
            return ""

    def _save_state(self, state: str = "") -> None:
        """Save the state that the hooks wrote, and when the next refresh is due. Errors are ignored.

        After ``blocked`` a refresh is due at once, because the next event must end that state.
        """
        due_s = self._clock() + (0 if state == BLOCKED else REFRESH_EVERY_S)
        try:
            make_folders(os.path.dirname(self._path))
            replace_file(self._path, state.encode())
            os.utime(self._path, (due_s, due_s))
        except OSError:
            return

    def _enter(self, client: Client, state: str, applies: Callable[[Entry], bool]) -> bool | None:
        """Set the state if ``applies`` accepts the entry. See :meth:`_change` for the result."""

        def change(entry: Entry, now: str) -> bool:
            if not applies(entry):
                return False
            entry.set_state(state, now)
            return True

        return self._change(client, change, BLOCKED_WAIT_S)

    def _change(self, client: Client, change: Callable[[Entry, str], bool], wait_s: float) -> bool | None:
        """Apply ``change`` to the entry, and return whether it changed, or None on failure. *Errors*: NotJoined."""
        handle = client.identity(reads=True).handle
        now = message.stamp(self._clock())
        try:
            entry = client.registry.find(handle)
            if entry is None or not change(entry.copy(), now):
                return False  # the usual case, without the lock
            return client.registry.edit(handle, lambda entry: change(entry, now), wait_s)
        except (SotbusError, OSError):
            return None
