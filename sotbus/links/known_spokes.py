"""A spoke's stored copy of its hub's last list of the user's other spokes.

While the hub is down, it still keeps mail for one of those hosts from going to a colleague's node on that host.
"""

import json
import os
from contextlib import suppress

import trio

from sotbus.errors import SotbusError
from sotbus.folder.folder import sync_folder, write_synced
from sotbus.machine.files import read_whole
from sotbus.machine.threads import run_in_thread
from sotbus.wire.fields import Result

FILE = "spokes.json"
"""The file in the node's state folder."""


class _StoredSpokes(Result):
    hub: str
    selectors: dict[str, str]


class KnownSpokes:
    """The names of the other spokes, each with the shortest text by which the hub selects it."""

    def __init__(self) -> None:
        self._path = ""
        self._record = _StoredSpokes(hub="", selectors={})
        self._saved = self._record
        self._thread = trio.CapacityLimiter(1)

    def load(self, folder: str) -> None:
        """Read the stored list. A damaged one is ignored, since the hub will send another. This blocks."""
        self._path = os.path.join(folder, FILE)
        with suppress(OSError, TypeError, ValueError):
            self._record = _StoredSpokes.read(json.loads(read_whole(self._path)))
            self._saved = self._record

    def selectors(self, hub: str) -> dict[str, str]:
        """Return the selector of each spoke that this hub has last named."""
        return self._record.selectors if self._record.hub == hub else {}

    async def replace(self, hub: str, selectors: dict[str, str], deadline: float) -> None:
        """Take a hub's new list, and store it if it has changed. If that fails, the next list is stored."""
        self._record = _StoredSpokes(hub=hub, selectors=selectors)
        if self._path and self._record != self._saved:
            with trio.move_on_at(deadline), suppress(OSError, SotbusError):
                await run_in_thread(self._save, self._thread)

    def _save(self) -> None:
        record = self._record
        temp = f"{self._path}.new"
        write_synced(temp, json.dumps(record).encode())
        os.replace(temp, self._path)
        sync_folder(os.path.dirname(self._path))
        self._saved = record
