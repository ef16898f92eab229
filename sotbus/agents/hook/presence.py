"""The updates that hooks make to a session's registry entry, to keep it live and to set its work state.

This module also defines :class:`Tick`, a small file in the comm folder's ``state/`` that carries a value from one hook
call to the next.
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING

from sotbus.config.loader import cache_folder
from sotbus.errors import SotbusError
from sotbus.folder.folder import make_folders, remove_quietly, replace_file
from sotbus.folder.registry.entry import Entry
from sotbus.machine.times import local_stamp
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message
from sotbus.wire.activity import Activity
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.client.session.client import Client
    from sotbus.folder.folder import Folder


MAX_TICK_CHARACTERS = 4096

MAIL_TICK, FAULT_TICK = "sotbus-mail-", "sotbus-lock-fault-"
"""The name prefixes of a conversation's ``.tick`` files.

sot-comm's own Stop hook may run beside ours. It uses these names without ``sotbus-``, in another format, and each hook
would hold every turn end if it found the other's text.
"""

PADDED_TICK_BYTES = 64
"""Length to which a ``.tick`` file's text is padded when it is overwritten in place.

All writes then have the same length, so concurrent hooks cannot leave a mix of two texts.
"""

REFRESH_EVERY_S = 60
"""Minimum interval between updates of a session's ``last_seen``. A handle stays live for 600 s after one."""

KEPT_S = 90
"""Age in seconds below which a hook does not refresh a session's ``last_seen``.

A node refreshes the sessions that it watches once a minute, so the hooks need not write for those.
"""

BLOCKED_WAIT_S = 1.0
"""How long a hook waits for the registry lock to change a work state.

It does not wait just to refresh ``last_seen``.
"""


class Tick:
    """A small file, ``state/NAME.tick``, in which a hook saves a short text for later hook calls.

    No method raises an error, because hooks must work without the file. For the same reason it is not synced.
    """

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
            replace_file(self._path, f"{text}\n".encode(), syncs=False)
        except OSError:
            return False
        return True

    def overwrite(self, text: str) -> None:
        """Overwrite the file in place with a short text.

        This is faster than :meth:`write`, which renames a file and thereby makes ext4 write to the disk.
        """
        try:
            fd = shared_files.open(self._path, os.O_WRONLY)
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
    """Save the name and time of an agent program's latest hook event, for ``sotbus hooks status``."""
    Tick(folder, f"last-{harness}").overwrite(f"{event} at {stamp(time.time())}")


def last_event(folder: Folder, harness: str) -> str:
    """Return the name and time of an agent program's latest hook event, or ``""`` if there was none."""
    event, separator, at = Tick(folder, f"last-{harness}").read().partition(" at ")
    return f"{event}{separator}{local_stamp(at.strip())}"


def gate_path(environ: Mapping[str, str], key: str) -> str:
    return f"{cache_folder(environ)}/hook-{key}"


class Presence:
    """The object through which hooks update a session's ``last_seen`` time and work state in the registry.

    To avoid a registry write on every hook call, it keeps a small cache file, called the gate file. The content is the
    work state that the hooks last set. The modification time is set to when ``last_seen`` must next be refreshed. A
    hook's shell command can therefore see that nothing is due without starting sotbus
    (:meth:`sotbus.api.Installer.tool_gate`).

    :param key: the string that identifies the session in file names (:attr:`sotbus.agents.hook.call.HookCall.key`).
    :param clock: returns seconds since the epoch.
    """

    def __init__(self, environ: Mapping[str, str], key: str, clock: Callable[[], float]) -> None:
        self._path = gate_path(environ, key)
        self._clock = clock

    def is_due(self) -> bool:
        """Return whether it is time to refresh the session's ``last_seen``. This costs one ``stat`` call."""
        try:
            return not 0 < os.stat(self._path).st_mtime - self._clock() <= REFRESH_EVERY_S
        except OSError:
            return True

    def make_due(self) -> None:
        """Make the next tool hook run. Errors are ignored."""
        past_s = self._clock() - REFRESH_EVERY_S
        try:
            os.utime(self._path, (past_s, past_s))
        except OSError:
            return

    def stamp(self, client: Client) -> None:
        """Refresh ``last_seen`` in the session's registry entry.

        If a hook had marked the session as blocked by a dialog, also set it back to working. *Errors*: NotJoined.
        """
        saved = self._saved_state()
        was_blocked = saved == Activity.BLOCKED
        if not was_blocked:
            self._save_state(saved)

        def change(entry: Entry, now: str) -> bool:
            if was_blocked and entry.state == Activity.BLOCKED and not client.session.is_guest_in(entry):
                entry.set_state(Activity.WORKING, now)
                return True
            last = entry.last_seen
            if message.is_stamp(last) and last > message.stamp(self._clock() - KEPT_S):
                return False
            entry.last_seen = now
            return True

        changed = self._change(client, change, BLOCKED_WAIT_S if was_blocked else 0)
        if was_blocked and changed is not None:
            self._save_state(Activity.WORKING if changed else "")

    def block(self, client: Client) -> None:
        """Mark the session as blocked, that is, waiting for the user. Its summary is kept. *Errors*: NotJoined."""
        # If the agent itself declared "blocked", the hooks must not end that state later.
        if self._enter(client, Activity.BLOCKED, lambda entry: entry.state != Activity.BLOCKED):
            self._save_state(Activity.BLOCKED)

    def work(self, client: Client) -> None:
        """Mark the session as working at the start of a turn, unless the agent has declared another state.

        *Errors*: NotJoined.
        """
        if self._enter(client, Activity.WORKING, lambda entry: entry.state in ("", Activity.IDLE)):
            self._save_state(Activity.WORKING)

    def rest(self, client: Client) -> None:
        """Set the session's work state to idle at the end of a turn, if a hook set the current state.

        A state that the agent chose with ``sotbus status`` is left unchanged. So is a ``working`` state that has a
        summary, since only the agent adds one.

        *Errors*: NotJoined.
        """
        saved = self._saved_state()

        def is_ours(entry: Entry) -> bool:
            return entry.state == saved and not (saved == Activity.WORKING and entry.summary)

        if saved and self._enter(client, Activity.IDLE, is_ours) is not None:
            self._save_state()

    def forget(self) -> None:
        """Remove the session's cache file.

        It holds the work state that the hooks last set, and the time at which ``last_seen`` is next due for a refresh.
        """
        remove_quietly(self._path)

    def _saved_state(self) -> str:
        """Return the work state that the hooks last set for the session, or ``""`` if none is in effect."""
        try:
            with open(self._path, "rb", buffering=0) as file:
                return file.read(len(Activity.BLOCKED)).decode("ascii")
        except (OSError, UnicodeDecodeError):
            return ""

    def _save_state(self, state: str = "") -> None:
        """Save ``state`` in the session's cache file, with the time at which ``last_seen`` is next due for a refresh.

        The tool hook is skipped until the refresh is due. For ``blocked`` it is due at once, so that the next hook call
        can set the session back to working. Errors are ignored.
        """
        due_s = self._clock() + (0 if state == Activity.BLOCKED else REFRESH_EVERY_S)
        try:
            make_folders(os.path.dirname(self._path))
            replace_file(self._path, state.encode(), syncs=False)
            os.utime(self._path, (due_s, due_s))
        except OSError:
            return

    def _enter(self, client: Client, state: Activity, applies: Callable[[Entry], bool]) -> bool | None:
        """Set the work state in the session's registry entry, if ``applies`` returns true for that entry.

        The work state in a row's entry that another program wrote is left to that program's hooks.

        Return whether the entry changed, or None if the registry could not be read or written.
        """

        def change(entry: Entry, now: str) -> bool:
            if client.session.is_guest_in(entry) or not applies(entry):
                return False
            entry.set_state(state, now)
            return True

        return self._change(client, change, BLOCKED_WAIT_S)

    def _change(self, client: Client, change: Callable[[Entry, str], bool], wait_s: float) -> bool | None:
        """Call ``change`` to edit the session's registry entry, waiting up to ``wait_s`` for the registry lock.

        Return whether the entry changed, or None if the registry could not be read or written. *Errors*: NotJoined.
        """
        handle = client.identity(reads=True).handle
        now = message.stamp(self._clock())
        try:
            entry = client.registry.find(handle)
            if entry is None or not change(entry.copy(), now):
                return False  # the usual case, without the lock
            return client.registry.edit(handle, lambda entry: change(entry, now), wait_s)
        except (SotbusError, OSError):
            return None
