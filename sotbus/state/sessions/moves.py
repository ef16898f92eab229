"""The tracking of conversations that are resumed on another host of the comm folder (docs/login-pools.md).

A node that sees such a conversation start writes its own name into a file that is named after the conversation. So the
last start wins, whatever the hosts' clocks say, and a node that was down finds out when it returns.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.client.session import record as records
from sotbus.client.session.other_hosts import list_other_hosts
from sotbus.folder.folder import make_folders, refresh_folder, remove_quietly, replace_file
from sotbus.machine.files import file_version
from sotbus.plugin.defaults import shared_files
from sotbus.wire.address import NODE, UUID

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.successors import Successors


class Moves:
    """The reader and writer of those files. Thread-safe; its methods block on the comm folder.

    ``nodes`` has the node on which each conversation that has ever moved started last.
    """

    def __init__(self, client: Client, instances: Instances, successors: Successors, node: str) -> None:
        self.nodes: dict[str, str] = {}
        self._client = client
        self._instances = instances
        self._successors = successors
        self._node = node
        self._folder = f"{client.folder.state}/sotbus-moved"
        self._mutex = threading.Lock()
        self._runs: set[tuple[str, object]] = set()
        self._announced_at = -1
        self._read_at: tuple[object, object] = (None, None)

    def update(self) -> None:
        """Announce the conversations that have come here, and learn of those that left. A later call mends an error."""
        with self._mutex:
            with suppress(OSError):
                self._announce()
            with suppress(OSError):
                self._read()

    def find_former(self, instance: str) -> list[tuple[str, str]]:
        """Return the ID and the host of each run elsewhere, of a conversation and of those that it has replaced."""
        self.update()
        moved = (name for name in (instance, *self._successors.before(instance)) if name in self.nodes)
        return [(name, host) for name in moved for host in list_other_hosts(self._client, name)]

    def expire(self) -> None:
        """Remove the files of the conversations that came here, and that this node has forgotten."""
        for name, node in self.nodes.items():
            if node == self._node and not self._instances.knows(name):
                remove_quietly(f"{self._folder}/{name}")

    def _announce(self) -> None:
        if (version := self._instances.version) == self._announced_at:
            return
        agents = (session for session in self._instances.running() if session.harness and session.instance.fork == 1)
        runs: set[tuple[str, object]] = {(session.instance.uuid, session.process) for session in agents}
        for name, process in runs - self._runs:
            if list_other_hosts(self._client, name) and self._still_runs(name, process):
                make_folders(self._folder)
                replace_file(f"{self._folder}/{name}", self._node.encode())
        self._runs, self._announced_at = runs, version

    def _still_runs(self, name: str, process: object) -> bool:
        """Check that a run is not over. One that has just ended here may already run on another node."""
        record = records.read(shared_files, records.Records(self._client.folder, self._client.box).path_of_id(name))
        return self._successors.is_live(name) and not (record and record.ended and record.process == process)

    def _read(self) -> None:
        refresh_folder(self._folder)
        version = file_version(self._folder)
        if self._read_at == (version, version):  # it is read twice, since two quick changes may leave the same time
            return
        names = filter(UUID.fullmatch, os.listdir(self._folder) if version else ())
        found = {name: shared_files.read(f"{self._folder}/{name}").decode("ascii", "replace") for name in names}
        self.nodes = {name: node for name, node in found.items() if NODE.fullmatch(node)}
        self._successors.note_moved({name: node for name, node in self.nodes.items() if node != self._node})
        self._read_at = self._read_at[1], version
