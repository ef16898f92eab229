"""The thread that finds third-party plugins that hang where no timeout can interrupt them.

That is a call in a worker thread, a call that ignores its cancellation, or code that blocks trio's thread. A node whose
trio thread is blocked cannot answer ``doctor``, so these faults are also written to a file beside its socket.
"""

from __future__ import annotations

import json
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.folder.folder import remove_quietly, replace_file
from sotbus.machine.daemon_thread import start_daemon_thread
from sotbus.machine.files import read_whole
from sotbus.machine.text import seconds
from sotbus.plugin import locations
from sotbus.plugin.faults import HANGS_HINT, Fault
from sotbus.wire.results import PluginFault

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.plugin.faults import PluginFaults

LOOK_S = 0.5

LOOKS = 4
"""The number of consecutive looks that must find a hang. Looks are counted, since a stopped process makes none."""

BLOCKS = "blocks the whole node"
BLOCKS_HINT = "in the plugin, move that call to a worker thread with trio.to_thread.run_sync, and give it a timeout"


def hangs_path(socket: str) -> str:
    return f"{socket}.hangs"


def read_hangs(socket: str) -> list[PluginFault]:
    """Return the hangs that the node with this socket has written down; none if the file is missing or invalid."""
    try:
        return [PluginFault.read(found) for found in json.loads(read_whole(hangs_path(socket)))]
    except (OSError, ValueError, TypeError):
        return []


class HangWatch:
    """The watcher of one node's plugins. Create it in the trio thread."""

    def __init__(self, faults: PluginFaults, socket: str) -> None:
        self._faults = faults
        self._path = hangs_path(socket)
        self._trio_thread, self._token = threading.get_ident(), trio.lowlevel.current_trio_token()
        self._over = threading.Event()
        self._unanswered = 0  # looks that found a plugin in the trio thread since that last ran a callback
        self._overdue: dict[object, int] = {}
        self._hung: set[tuple[str, str]] = set()

    def start(self) -> None:
        """Start watching, if a third-party plugin is loaded. This blocks on the disk. *Errors*: NoThread."""
        remove_quietly(self._path)  # of a node that was killed
        if self._faults.third_party:
            self._faults.calls = {}
            start_daemon_thread(self._run, "sotbus-plugin-hangs")

    def stop(self) -> None:
        self._over.set()

    def _run(self) -> None:
        while not self._over.wait(LOOK_S):
            self.look()
        if self._hung:
            remove_quietly(self._path)

    def look(self) -> None:
        """Record the hangs that have begun and those that have ended."""
        faults = self._faults
        found = {(fault.plugin, f"{fault.method} hangs"): fault for fault in (*self._late_calls(), *self._blocker())}
        if found.keys() == self._hung:
            return
        for plugin, topic in self._hung - found.keys():
            faults.end(plugin, topic)
        for plugin, topic in found.keys() - self._hung:
            faults.add(found[plugin, topic], topic=topic)
        self._hung = set(found)
        if not found:
            remove_quietly(self._path)
            return
        with suppress(OSError):  # the log has them
            replace_file(self._path, json.dumps(faults.statuses()).encode(), syncs=False)

    def _blocker(self) -> Iterator[Fault]:
        fault = self._faults.blame(locations.thread_frames(self._trio_thread), BLOCKS, BLOCKS_HINT)
        self._unanswered = self._unanswered + 1 if fault else 0
        if self._unanswered == 1:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(setattr, self, "_unanswered", 0)
        if fault and self._unanswered >= LOOKS:
            yield fault

    def _late_calls(self) -> Iterator[Fault]:
        now, before, self._overdue = self._faults.clock(), self._overdue, {}
        for key, call in (self._faults.calls or {}).copy().items():
            if now < call.began_at + call.limit_s or self._unanswered > 1:  # a blocked node makes every call late
                continue
            self._overdue[key] = before.get(key, 0) + 1
            frames = list(call.frames())
            where = locations.waiting_at(frames, locations.own_frame(frames, call.owner))
            if where and self._overdue[key] >= LOOKS:
                problem = f"has not returned within {seconds(round(call.limit_s, 1))}, and is still waiting"
                yield Fault(call.plugin, call.method, problem, where, HANGS_HINT)
