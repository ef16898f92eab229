"""The handles and services that other nodes were last seen to have, stored across restarts.

They never choose a recipient. They only decide whether a node that cannot be asked blocks a handle.
"""

import json
import os
from collections.abc import Container, Iterable
from contextlib import suppress
from functools import partial

import trio

from sotbus.errors import SotbusError
from sotbus.folder.folder import replace_file
from sotbus.machine.files import read_whole
from sotbus.machine.threads import run_in_thread
from sotbus.wire.fields import Result
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.directory import Claim

FILE = "names.json"
"""The file in the node's state folder."""

MAX_FILE_BYTES = 64 << 20
"""Maximum size of the file, which is enough for a thousand boxes with a thousand names each."""

SAVE_EVERY_S = 1.0
"""Minimum seconds between two writes of the file."""


class _Node(Result):
    node: str
    names: list[str]


class _StoredNames(Result):
    nodes: list[_Node]


class KnownNames:
    """The names of each node that has been listed, spelt as in ``targets``: ``@handle``, or a service in lower case.

    Use it in the trio thread, except for :meth:`load`.
    """

    def __init__(self) -> None:
        self._path = ""
        self._names: dict[str, frozenset[str]] = {}
        self._saved: dict[str, frozenset[str]] = {}
        self._noted = trio.Event()

    def load(self, folder: str, nodes: Container[str]) -> None:
        """Read the stored names of these nodes. A damaged file is ignored, since they are listed again. This blocks."""
        self._path = os.path.join(folder, FILE)
        with suppress(OSError, TypeError, ValueError):
            record = _StoredNames.read(json.loads(read_whole(self._path, MAX_FILE_BYTES)))
            self._names = {entry.node: frozenset(entry.names) for entry in record.nodes if entry.node in nodes}
            self._saved = dict(self._names)

    def is_listed(self, node: str) -> bool:
        return node in self._names

    def had(self, node: str, name: str, *, handles: bool = True) -> bool | None:
        """Check whether a node was last seen to have a name. Return None if it has never been listed.

        :param handles: false to count only its registered services.
        """
        if (names := self._names.get(node)) is None:
            return None
        return name.lower() in names or (handles and f"@{name}" in names)

    def note_all(self, node: str, claims: Iterable[Claim]) -> None:
        """Take a node's whole list."""
        self._names[node] = _spell(claims)
        self._noted.set()

    def note_one(self, node: str, name: str, claims: Iterable[Claim]) -> None:
        """Take a node's matches for one name, if it has been listed."""
        if (names := self._names.get(node)) is None:
            return
        spellings = {f"@{name}", name.lower()}
        found = _spell(claims) & spellings
        if found != names & spellings:
            self._names[node] = (names - spellings) | found
            self._noted.set()

    def forget(self, node: str) -> None:
        """Treat a node as one that has never been listed."""
        if self._names.pop(node, None) is not None:
            self._noted.set()

    def keep_only(self, nodes: Container[str]) -> None:
        for node in [node for node in self._names if node not in nodes]:
            self.forget(node)

    async def keep_saved(self) -> None:
        """Store the names whenever they change, until cancelled. After a failure, the next list is stored."""
        thread = trio.CapacityLimiter(1)
        while True:
            await self._noted.wait()
            self._noted = trio.Event()
            if self._names != self._saved:
                names = dict(self._names)
                with suppress(OSError, SotbusError):
                    await run_in_thread(partial(self._save, names), thread)
                    self._saved = names
                await trio.sleep(SAVE_EVERY_S)

    def _save(self, names: dict[str, frozenset[str]]) -> None:
        record = _StoredNames(nodes=[_Node(node=node, names=sorted(own)) for node, own in sorted(names.items())])
        replace_file(self._path, json.dumps(record).encode())


def _spell(claims: Iterable[Claim]) -> frozenset[str]:
    """Return the names of the services and the live handles. Any other handle would lose to a live one elsewhere."""
    names = set()
    for claim in claims:
        if claim.kind == RecipientKind.SERVICE:
            names.add(str(claim.recipient).lower())
        elif claim.kind == RecipientKind.HANDLE and (claim.live or claim.is_up is not None):
            names.add(f"@{claim.recipient}")
    return frozenset(names)
