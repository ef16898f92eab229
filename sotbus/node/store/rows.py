"""Rows: sot-comm's term for the sessions of this box that the node watches, each through its process.

A handle is held while its process lives. This host's registry entries name the process (``pid``, ``start``,
``pidns``), so a node finds sessions that joined before it started without rewriting their entries. A row that declared
its handle with ``agent.join`` is also kept in the store, because entries of sot-comm 0.6.6 name no process.
"""

from __future__ import annotations

import os
import threading
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sotbus.comm.registry import handles
from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.join import has_moved, moved_rows, superseded
from sotbus.errors import BadHandle, Refused
from sotbus.machine.process_id import Processes
from sotbus.machine.processes import is_alive
from sotbus.node.store.database import StoreError
from sotbus.node.store.store import Store, WatchedRow
from sotbus.text import bounded, quoted

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sotbus.machine.box import Box

ROW_PREFIX = "ws-"
"""Prefix of the workspace ID of a session that a node watches."""


def _check(handle: str) -> None:
    if not handles.is_handle(handle):
        raise BadHandle(f"not a handle: {quoted(handle)}")


def _without(row: WatchedRow, handle: str) -> WatchedRow:
    return replace(row, handle="") if row.handle == handle else row


class Rows:
    """The sessions that the node watches on this box. Thread-safe; changes are serialized and block on the disk.

    :param store: keeps the rows across restarts.
    :param processes: shared with the other parts of the node, so that each process is watched once.

    *Durability*: a row and its handle are synced before :meth:`give` and :meth:`declare` return.
    """

    def __init__(self, box: Box, store: Store, processes: Processes | None = None) -> None:
        self._box = box
        self._processes = processes or Processes(box)
        self._store = store
        self._changing = threading.Lock()
        self._rows: dict[str, WatchedRow] = {}  # replaced whole, never changed
        self._kept: tuple[WatchedRow, ...] = ()
        self._listed: set[tuple[str, str]] = set()  # rows that were seen in the registry, with their handle

    def __len__(self) -> int:
        return len(self._rows)

    def load(self) -> None:
        """Load the stored rows whose process is still alive.

        A row of another boot is dead; one of another pid namespace cannot be watched from here.

        *Errors*: StoreError.
        """
        with self._changing:
            self._kept = self._store.rows()
            here = self._kept if self._processes.boot else ()  # without a boot ID, a reboot cannot be ruled out
            self._rows = {row.workspace_id: row for row in here if self._runs(row)}

    def give(self, pid: int, start: int) -> str:
        """Return the workspace ID of a process's row, creating the row if necessary.

        *Errors*: :class:`Refused` if the process is not running here, or with the code ``persist_failed``.
        """
        if not is_alive(pid, start, self._box.proc):
            raise Refused(f"no process with pid {pid} and start time {start} is running on this box", "bad_request")
        process = self._processes.named(pid, start)
        with self._changing:
            rows = [row for row in self._rows.values() if self._runs(row)]
            for row in rows:
                if row.process == process:
                    self._keep(rows)  # saving it may have failed before
                    return row.workspace_id
            row = WatchedRow(f"{ROW_PREFIX}{os.urandom(6).hex()}", process)
            self._keep([*rows, row])
            return row.workspace_id

    def declare(self, workspace_id: str, handle: str, agents: Mapping[str, Any]) -> None:
        """Assign a handle to a row, taking it from any other row (``agent.join``).

        :param agents: the registry's entries.

        *Errors*: BadHandle; :class:`Refused` with the code ``unknown_workspace`` or ``persist_failed``. After the
        latter, the handle is assigned in memory, and the next change saves it.
        """
        _check(handle)
        with self._changing:
            row = self._rows.get(workspace_id) or self._adopted(workspace_id, agents)
            if row is None or not self._runs(row):
                raise Refused(f"no such workspace: {bounded(workspace_id)}", "unknown_workspace")
            left = {other.workspace_id: _without(other, handle) for other in self._rows.values()}
            self._listed.discard((workspace_id, handle))
            if handle in agents:
                self._listed.add((workspace_id, handle))
            self._keep((left | {workspace_id: replace(row, handle=handle)}).values())

    def ask(self, handle: str, agents: Mapping[str, Any], own_row: str = "") -> None:
        """Check that a handle is free (``agent.join`` without a row). This never waits for a change or the store.

        :param own_row: the row of the session that asks; the handle may be its own.

        *Errors*: BadHandle; :class:`Refused` with the code ``held_by_row``.
        """
        _check(handle)
        holder = self.holder(handle, agents)
        if holder and holder != own_row:
            raise Refused(f"@{handle} is held by a row of this box ({holder})", "held_by_row")

    def holder(self, handle: str, agents: Mapping[str, Any]) -> str:
        """Return the workspace ID of the live row that still holds a handle, or ``""`` if there is none."""
        for row in self._rows.values():
            if row.handle == handle and self._runs(row) and self._has_handle(row, agents):
                return row.workspace_id
        entry = Entry.find_or_empty(agents, handle)
        if not entry.workspace_id or not entry.is_alive(self._processes) or superseded(agents, handle):
            return ""
        return entry.workspace_id

    def _has_handle(self, row: WatchedRow, agents: Mapping[str, Any]) -> bool:
        """Check whether a row still has the handle that it declared.

        A session declares its handle before it writes the entry, so a handle that was never listed counts. So does an
        entry that names no process, which is how sot-comm 0.6.6 writes them.
        """
        declared, entry = (row.workspace_id, row.handle), Entry.find(agents, row.handle)
        if entry is None:
            return declared not in self._listed
        self._listed.add(declared)
        return entry.belongs_to(process=row.process) is not False

    def _adopted(self, workspace_id: str, agents: Mapping[str, Any]) -> WatchedRow | None:
        """Return a row that another program created, if a registry entry with a live process names it."""
        for _, entry in Entry.items(agents):
            if entry.workspace_id == workspace_id and (process := entry.process) and entry.is_alive(self._processes):
                return WatchedRow(workspace_id, self._processes.named(process.pid, process.start))
        return None

    def _keep(self, rows: Iterable[WatchedRow]) -> None:
        """Replace the rows, without dead ones, and save them. The caller holds ``_changing``.

        *Errors*: Refused with the code ``persist_failed``; the rows stay in memory, and the next change saves them.
        """
        alive = tuple(row for row in rows if self._runs(row))
        self._rows = {row.workspace_id: row for row in alive}
        self._listed &= {(row.workspace_id, row.handle) for row in alive}
        if alive != self._kept:
            try:
                self._store.keep_rows(alive)
            except StoreError as error:
                raise Refused(
                    f"cannot save the row, so it will be lost when the node stops: {error}", "persist_failed"
                ) from error
            self._kept = alive

    def version(self) -> object:
        """Return a value that changes whenever :meth:`held` may have another result for the same registry."""
        return self._processes.version(), self._rows

    def held(self, agents: Mapping[str, Any]) -> frozenset[str]:
        """Return the handles of this box's live sessions, from both the rows and the registry entries."""
        rows = list(self._rows.values())
        found = {
            row.handle for row in rows if row.handle in agents and self._has_handle(row, agents) and self._runs(row)
        }
        moved = moved_rows(agents)
        for handle, entry in Entry.items(agents):
            if handle not in found and entry.is_alive(self._processes) and not has_moved(entry, moved):
                found.add(handle)
        return frozenset(found)

    def _runs(self, row: WatchedRow) -> bool:
        return self._processes.runs(row.process)
