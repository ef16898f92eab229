"""The return to the bus of a parked conversation that an agent program has opened again without running a hook.

Codex runs its ``start`` hook only at the next prompt. So the node does that hook's work, as if the agent had
started it. The agent's own ``end`` hook parks the conversation again.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.agents.hook.call import HookCall
from sotbus.agents.hook.reports import report_start
from sotbus.client.session import record as records
from sotbus.client.session.client import Client
from sotbus.client.session.session import find_project
from sotbus.client.session.unprompted import runs_hooks
from sotbus.errors import GateRefused, SotbusError
from sotbus.machine import system
from sotbus.machine.processes import environ_at_start, own_pids
from sotbus.plugin.defaults import read_process, shared_files
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.tasks import TaskStep

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from sotbus.client.session.record import Record
    from sotbus.machine.processes import ProcessId
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.state.sessions.instances import Instances

SETTLE_S = 1.0
"""Seconds for which a lock must have existed. A program may take one only to copy or repair a conversation."""

RETRY_S = 20.0
"""Seconds between two searches for the holder of one lock. A program that crashes leaves its locks, and reuses them."""


class Lock(NamedTuple):
    """The file that a process keeps open for a conversation, with the Unix time at which it was made."""

    harness: str
    conversation: str
    path: str
    made_at: float


class _CallInNode(HookCall):
    """The input of a ``start`` hook whose work the node does."""

    def restart(self) -> None:
        """Do nothing, since no request to the node has to name the conversation."""


class Reopenings:
    """The watcher of the agents' lock folders. Only one thread at a time may use it.

    :param client: the client of the comm folder.
    :param configured: the harnesses of the config's plugins.
    :param environ: the node's environment.
    """

    def __init__(
        self, client: Client, instances: Instances, configured: Sequence[BaseHarness], environ: Mapping[str, str]
    ) -> None:
        self._client = client
        self._records = records.Records(client.folder, client.box)
        self._instances = instances
        self._harnesses = {harness.name: harness for harness in reversed(configured)}  # the first of a name wins
        self._environ = environ
        self._folders: dict[str, str] = {}  # the name of the harness, by folder
        self._asked: set[tuple[str, ProcessId | None]] = set()
        self._tried_at: dict[Lock, float] = {}

    def update(self) -> None:
        """Bring back the parked conversations that are open. This blocks, but usually only lists each folder."""
        self._find_folders()
        now = self._client.clock()
        locks = list(self._list_locks_of_parked())
        self._tried_at = {lock: self._tried_at.get(lock, 0.0) for lock in locks}
        for lock in locks:
            is_settled = abs(now - lock.made_at) >= SETTLE_S
            if is_settled and abs(now - self._tried_at[lock]) >= RETRY_S:
                self._tried_at[lock] = now
                with TaskStep(f"reopened conversation {lock.conversation}", SotbusError, OSError):
                    self._reopen(lock)

    def _find_folders(self) -> None:
        """Note the lock folders that the node's environment selects, and that of each session which has started."""
        wanted: set[tuple[str, ProcessId | None]] = {(name, None) for name in self._harnesses}
        wanted |= {(session.harness, session.process) for session in self._instances.running()}
        for name, process in wanted - self._asked:
            harness = self._harnesses.get(name)
            if harness is None or not (own_folder := harness.lock_folder(self._environ)):
                continue
            if process is None:
                self._folders[own_folder] = name
            elif not self._instances.processes.is_contained(process):
                environ = environ_at_start(process.pid, self._client.box.proc)
                self._folders[harness.lock_folder(environ) or own_folder] = name
        self._asked = wanted

    def _list_locks_of_parked(self) -> Iterator[Lock]:
        for folder, harness in self._folders.items():
            with suppress(OSError):  # the folder is missing, or a lock has just gone
                for name in os.listdir(folder):
                    conversation = name.partition(".")[0]
                    instance = parse_instance(conversation)
                    if instance is not None and self._instances.is_parked(instance):
                        path = f"{folder}/{name}"
                        yield Lock(harness, conversation, path, os.stat(path).st_mtime)

    def _reopen(self, lock: Lock) -> None:
        """Register a conversation for the process that holds its lock, if any does. *Errors*: SotbusError, OSError."""
        last = records.read(shared_files, self._records.path_of_id(lock.conversation))
        if last is None or not os.path.isdir(last.folder):
            return
        pid = self._find_holder(lock)
        if not pid or not runs_hooks(self._client, lock.harness, pid):
            return
        call = self._describe_start(lock, pid, last)
        if call.is_ignored or not call.is_interactive:
            return
        client = self._make_client(call, pid)
        with records.OwnRecordEditor(client) as record:  # its lock orders this among the conversation's real hooks
            is_closing = record.ended and record.since >= lock.made_at
            if is_closing or records.is_current(client, record) or not self._holds(pid, lock):
                return
            record.hooks.tick = 0  # the node's process is older than every hook, and its report would count as late
            with suppress(GateRefused):  # the process has one fixed identity, which another conversation holds
                report_start(call, client)

    def _describe_start(self, lock: Lock, pid: int, last: Record) -> HookCall:
        proc = self._client.box.proc
        given = {
            "session_id": lock.conversation,
            "source": "resume",
            "cwd": last.folder,
            "transcript_path": last.transcript,
            "arguments": system.arguments(pid, proc, -1),
        }
        return _CallInNode(self._harnesses[lock.harness], "start", given, environ_at_start(pid, proc))

    def _make_client(self, call: HookCall, pid: int) -> Client:
        own = self._client
        client = Client(
            own.folder, own.box, call.environ, own.settings, notify=own.notify, topology=own.topology, clock=own.clock
        )
        client.plugins = own.plugins
        client.acts_for = pid
        client.project = find_project(call.folder)
        return client

    def _find_holder(self, lock: Lock) -> int:
        """Return the pid of the agent's process that has a lock file open, or 0. This scans all processes."""
        for pid in own_pids(self._client.box.proc):
            with suppress(OSError):
                process = read_process(pid, self._client.box.proc)
                if process is not None and process.harness == lock.harness and self._holds(pid, lock):
                    return pid
        return 0

    def _holds(self, pid: int, lock: Lock) -> bool:
        return os.path.realpath(lock.path) in system.open_files(pid, self._client.box.proc)
