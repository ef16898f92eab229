"""The mutes of a comm folder's other hosts. Any node of a shared folder may file for a handle, so each must know them.

A node keeps a copy of its mutes in ``state/mutes.<host>``, as a JSON list of ``[recipient, sender, until]``. The file
exists only while there are any. A copy that cannot be written or read mutes nobody, since it must not stop all mail.
"""

from __future__ import annotations

import json
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.errors import NoThread
from sotbus.folder.folder import make_folder, refresh_folder, remove_quietly, replace_file
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.mutes import Muted, find_mute

if TYPE_CHECKING:
    from sotbus.folder.context import Context
    from sotbus.folder.registry.entry import Entry
    from sotbus.state.messages.mutes import MuteLists
    from sotbus.state.values import Outgoing

THREADS = 4

LOOK_S = 1.0
"""Seconds that a send waits for another host's mutes."""


class SharedMutes:
    """The publisher of this node's mutes, and the reader of the other hosts'."""

    def __init__(self, context: Context, mutes: MuteLists) -> None:
        self._context = context
        self._mutes = mutes
        self._writing = threading.Lock()
        self._threads = trio.CapacityLimiter(THREADS)  # not shared, since the comm folder may hang

    def publish(self) -> None:
        """Bring this node's copy up to date. This blocks, and never raises."""
        path = self._path(self._context.box.declared_host)
        with self._writing, suppress(OSError):
            if rows := self._mutes.rows():
                make_folder(self._context.folder.state)
                replace_file(path, json.dumps(rows).encode())
            else:
                remove_quietly(path)

    async def check(self, new: Outgoing, holder: Entry) -> None:
        """Check that a handle's session on another host has not muted a message's sender. *Errors*: Muted."""
        if not holder.instance or holder.is_on(self._context.box.declared_host):
            return
        mutes = []
        with trio.move_on_at(min(new.deadline, trio.current_time() + LOOK_S)), suppress(NoThread):
            mutes = await run_in_thread(partial(self._read, holder), self._threads)
        origin: Any = new.fields["origin"]
        sender = f"{origin['id']}@{origin['node']}"
        labels = (origin.get("label", ""), origin.get("handle", ""))
        if find_mute(mutes, self._context.clock(), sender, *labels) is not None:
            raise Muted

    def _read(self, holder: Entry) -> list[tuple[str, float]]:
        refresh_folder(self._context.folder.state)
        try:
            rows = json.loads(shared_files.read(self._path(holder.host)))
            return [(str(sender), float(until)) for owner, sender, until in rows if owner == holder.instance]
        except (OSError, ValueError, TypeError):
            return []

    def _path(self, host: str) -> str:
        return f"{self._context.folder.state}/mutes.{host.lower().replace('/', '_')}"
