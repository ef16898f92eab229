"""Monitoring of sessions' processes, and the heartbeat that keeps their handles live while the processes run.

sot-comm calls a monitored session a "row". Registry entries of this host name their process (``pid``, ``start``,
``pidns``), so a node also finds the sessions that joined before it started, and need not rewrite their entries. Entries
written by sot-comm 0.6.6 name no process. For that reason, a row that declares its handle with an ``agent.join``
request is also saved in the node's store.

The heartbeat updates the ``last_seen`` time of all these sessions in one registry write. It writes every minute, and at
once when the set of sessions changes. It also writes at once when the wall clock jumps (it was set, or the machine
slept), because readers compare ``last_seen`` with that clock. A failed write is logged once, and the next pass tries
again.
"""

from __future__ import annotations

import math
import os
import threading
import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session import node_presence, service_mark
from sotbus.client.session.join import has_moved, moved_rows, superseded
from sotbus.errors import BadHandle, FolderError, Refused, SotbusError
from sotbus.folder.registry import handles
from sotbus.folder.registry.entry import ROW_DIGITS, ROW_PREFIX, Entry
from sotbus.folder.registry.registry import RegistryFile
from sotbus.machine.files import is_there
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import is_alive, pid_namespace
from sotbus.machine.text import bounded, quoted
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick
from sotbus.state.sessions.instances import Instances
from sotbus.state.store.database import StoreError
from sotbus.state.store.store import Store, WatchedRow
from sotbus.state.tasks import TaskStep
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from sotbus.client.session.client import Client
    from sotbus.machine.box import Box


LOOK_S, LOOK_MAX_S = 2.0, 10.0
"""Minimum and maximum seconds between two liveness checks. The interval grows when checks are slow."""

LOOK_SHARE = 1 / 300
"""Maximum share of one CPU core that the checks for live sessions may use."""

STAMP_S = 60.0
"""Seconds between two updates of ``last_seen``."""

HANG_S = 5.0
"""Seconds after which an unfinished check for live sessions means that the comm folder hangs.

A check normally takes milliseconds.
"""

LOCK_S = 1.0
"""Seconds to wait for the registry lock."""


def _check(handle: str) -> None:
    if not handles.is_handle(handle):
        raise BadHandle(f"not a handle: {quoted(handle)}")


def _without(row: WatchedRow, handle: str) -> WatchedRow:
    return replace(row, handle="") if row.handle == handle else row


class Rows:
    """The sessions on this box whose processes the node monitors, to keep their handles live.

    sot-comm calls each a "row". Thread-safe; changes are serialized and block on the disk.

    :param store: keeps the rows across restarts.
    :param instances: the node's sessions. Their process monitor is shared, so that no process is monitored twice.

    *Durability*: a row and its handle are synced before :meth:`give` and :meth:`declare` return.
    """

    def __init__(self, box: Box, store: Store, instances: Instances | None = None) -> None:
        self._box = box
        self._instances = instances or Instances(Processes(box), store, time.time)
        self.processes = self._instances.processes
        self._store = store
        self._changing = threading.Lock()
        self._rows: dict[str, WatchedRow] = {}  # replaced whole, never changed
        self._kept: tuple[WatchedRow, ...] = ()
        self._listed: set[tuple[str, str]] = set()  # rows that were seen in the registry, with their handle

    def __len__(self) -> int:
        return len(self._rows)

    def load(self) -> None:
        """Load from the store the sessions whose processes the node monitors, and drop those that are not running.

        A session is also dropped if its process is from an earlier boot, or this node cannot see it.

        *Errors*: StoreError.
        """
        with self._changing:
            self._kept = self._store.rows()
            here = self._kept if self.processes.boot else ()  # without a boot ID, a reboot cannot be ruled out
            self._rows = {row.workspace_id: row for row in here if self._runs(row)}

    def give(self, pid: int, start: int, caller: int = 0) -> str:
        """Start monitoring a session's process, and return the workspace ID that the node assigns to it.

        If the process is already monitored, return its existing ID.

        :param caller: the pid of the process that asks. One in a container must not name a process of the host.

        *Errors*: :class:`Refused` if the process is not running on this box, or if saving fails (``persist_failed``).
        """
        if caller and pid_namespace(caller, self._box.proc) not in (None, self.processes.pidns):
            raise Refused("a caller in another PID namespace cannot name a process by its pid", "bad_request")
        if not is_alive(pid, start, self._box.proc):
            raise Refused(f"no process with pid {pid} and start time {start} is running on this box", "bad_request")
        process = self.processes.named(pid, start)
        with self._changing:
            rows = [row for row in self._rows.values() if self._runs(row)]
            for row in rows:
                if row.process == process:
                    self._keep(rows)  # saving it may have failed before
                    return row.workspace_id
            row = WatchedRow(f"{ROW_PREFIX}{os.urandom(ROW_DIGITS // 2).hex()}", process)
            self._keep([*rows, row])
            return row.workspace_id

    def declare(self, workspace_id: str, handle: str, agents: Mapping[str, Any]) -> None:
        """Assign a handle to the session with this workspace ID, for an ``agent.join`` request.

        Any other session whose process this node monitors loses the handle.

        :param agents: the registry's entries.

        *Errors*: BadHandle; :class:`Refused` with the code ``unknown_workspace`` or ``persist_failed``. After
        ``persist_failed``, the handle is assigned in memory, and the next change saves it.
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
        """Check that no other session with a workspace ID holds a handle on this box, nor another daemon's live row.

        This serves an ``agent.join`` request that gives no workspace ID to assign the handle to. It never waits for the
        store or for another thread's change.

        :param own_row: the caller's own workspace ID. It is no error if that session holds the handle.

        *Errors*: BadHandle; :class:`Refused` with the code ``held_by_row``.
        """
        _check(handle)
        holder = self.holder(handle, agents)
        if holder and holder != own_row:
            raise Refused(f"@{handle} is held by a row of this box ({holder})", "held_by_row")
        entry = Entry.find_or_empty(agents, handle)
        if entry.is_closed_to(own_row) and entry.is_live() and not entry.has_slot:
            raise Refused(f"@{handle} is held by {entry.describe_row()}", "held_by_row")

    def holder(self, handle: str, agents: Mapping[str, Any]) -> str:
        """Return the workspace ID of the running session on this box that holds a handle.

        Return ``""`` if there is no such session, or if it has no workspace ID.
        """
        for row in self._rows.values():
            if row.handle == handle and self._runs(row) and self._has_handle(row, agents):
                return row.workspace_id
        entry = Entry.find_or_empty(agents, handle)
        if not entry.workspace_id or not entry.is_alive(self.processes) or superseded(agents, handle):
            return ""
        return entry.workspace_id

    def _has_handle(self, row: WatchedRow, agents: Mapping[str, Any]) -> bool:
        """Check whether the registry still gives a session the handle that it declared with an ``agent.join`` request.

        A session declares its handle before it writes its registry entry, so return True if the entry has not appeared
        yet. Also return True if the entry names no process, as with entries written by sot-comm, unless it is another
        row's.
        """
        declared, entry = (row.workspace_id, row.handle), Entry.find(agents, row.handle)
        if entry is None:
            return declared not in self._listed
        self._listed.add(declared)
        is_own = entry.belongs_to(process=row.process)
        return not entry.is_closed_to(row.workspace_id) if is_own is None else is_own

    def _adopted(self, workspace_id: str, agents: Mapping[str, Any]) -> WatchedRow | None:
        """Build the record for monitoring a session that got its workspace ID from another program, not from this node.

        Return None if no registry entry has both that ID and a running process.
        """
        for _, entry in Entry.items(agents):
            if entry.workspace_id == workspace_id and (process := entry.process) and entry.is_alive(self.processes):
                return WatchedRow(workspace_id, self.processes.named(process.pid, process.start, process.pidns))
        return None

    def _keep(self, rows: Iterable[WatchedRow]) -> None:
        """Make ``rows`` the set of sessions that the node monitors, and save it. Sessions that have exited are dropped.

        The caller must hold the lock ``_changing``.

        *Errors*: Refused with the code ``persist_failed``; the new set stays in memory, and the next change saves it.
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
        """Return a value that changes when the monitored sessions or their processes change.

        While this value and the registry stay the same, an earlier result of :meth:`held` is still valid.
        """
        return self.processes.version(), self._rows, self._instances.version

    def held(self, agents: Mapping[str, Any]) -> frozenset[str]:
        """Return the handles of this box's sessions whose process is running.

        A session's process is known from its registry entry, or from this node's own tables.
        """
        rows = list(self._rows.values())
        found = {
            row.handle for row in rows if row.handle in agents and self._has_handle(row, agents) and self._runs(row)
        }
        moved = moved_rows(agents)
        for handle, entry in Entry.items(agents):
            if handle in found or entry.service_ended:
                continue
            runs = entry.is_alive(self.processes) or self._instances.runs_script(entry.instance, handle)
            if runs and entry.is_on(self.processes.host) and not has_moved(entry, moved):
                found.add(handle)
        found.update(handle for handle, entry in Entry.items(agents) if entry.is_starting(self.processes))
        return frozenset(found)

    def _runs(self, row: WatchedRow) -> bool:
        return self.processes.runs(row.process)


class Heartbeat:
    """The task that keeps ``last_seen`` current for this box's live sessions in one comm folder.

    :param client: a client that nothing else uses.
    :param limiter: limits the threads that access the folder's mount.
    :param log: called with an event name and its fields.
    """

    def __init__(self, client: Client, rows: Rows, limiter: trio.CapacityLimiter, log: Callable[..., object]) -> None:
        self._client = client
        self._rows = rows
        self._limiter = limiter
        self._log = log
        self._registry = RegistryFile(client)
        self._agents: dict[str, Any] = {}
        self._found: tuple[object, frozenset[str]] | None = None
        self._stamped: frozenset[str] = frozenset()
        self._stamped_at = -STAMP_S
        self._stamped_clock_s = 0.0
        self._alive: frozenset[str] = frozenset()
        self._looks_since = math.inf
        self._trouble = ""
        self._look_took_s = 0.0
        self._has_dead_service = False
        self._has_new_exit = False
        self.passes = 0

    @property
    def held(self) -> frozenset[str]:
        """The handles whose ``last_seen`` time the latest heartbeat updated."""
        return self._stamped

    def sees_alive(self, handle: str) -> bool:
        """Check whether the handle's process was alive at the last check, regardless of ``last_seen``. No I/O."""
        return handle in self._alive

    def trouble(self) -> str:
        """Describe why the heartbeat cannot use the folder with the registry, or return ``""`` if it can. No I/O."""
        waited_s = trio.current_time() - self._looks_since
        return f"no response for {waited_s:.0f}s" if waited_s >= HANG_S else self._trouble

    async def watch(self) -> None:
        """Log when the heartbeat's access to the registry's folder hangs, and when it recovers. Run until cancelled."""
        root, since = self._client.folder.root, math.inf
        while True:
            await tick(LOOK_S)
            now = trio.current_time()
            if since == math.inf and now - self._looks_since >= HANG_S:
                since = self._looks_since
                self._log("folder hangs", folder=root, wait_s=round(now - since, 1))
            elif self._looks_since > since:
                self._log("folder answers again", folder=root, took_s=round(now - since, 1))
                since = math.inf

    async def run(self) -> None:
        """Keep updating the ``last_seen`` time of this box's running sessions, until cancelled.

        If the comm folder's mount hangs, only this task is held up.
        """
        while True:
            await self.look()
            for _ in range(math.ceil(min(LOOK_MAX_S, self._look_took_s / LOOK_SHARE) / LOOK_S) or 1):
                await tick(LOOK_S)

    async def look(self) -> None:
        """Check once which sessions are alive, and update their ``last_seen`` if that is due."""
        began = self._looks_since = trio.current_time()
        with TaskStep("registry", SotbusError, OSError):
            try:
                await self._look_and_stamp(began)
            except (SotbusError, OSError) as error:
                if not self._trouble:
                    self._log("heartbeat failed", error=str(error))
                self._trouble = str(error)
                raise
            else:
                self._trouble = ""
            finally:
                self._looks_since = math.inf

    async def _look_and_stamp(self, began: float) -> None:
        """Find the handles of the running sessions, and update their ``last_seen`` time in the registry.

        The registry is written only if the set of handles has changed or the periodic update is due.

        *Errors*: SotbusError, OSError.
        """
        self._alive, held = frozenset(), await run_in_thread(self._held, self._limiter)
        self._alive = held
        if self._has_dead_service:
            await run_in_thread(self._record_deaths, self._limiter)
        clock_s = self._client.clock()
        due = began >= self._stamped_at + STAMP_S or abs(clock_s - self._stamped_clock_s) >= STAMP_S
        if not (due or self._has_new_exit) and (held is self._stamped or held == self._stamped):
            return
        if due:
            await self._report(node_presence.announce)
        if held or self._has_new_exit:
            await run_in_thread(lambda: self._stamp(held), self._limiter)
        self._stamped, self._stamped_at, self._stamped_clock_s = held, began, clock_s
        self.passes += 1

    async def withdraw(self) -> None:
        """Report in the comm folder that this node has stopped, unless the folder hangs."""
        with trio.move_on_after(LOCK_S, shield=True):
            await self._report(node_presence.withdraw)

    async def _report(self, write: Callable[[Client], None]) -> None:
        with suppress(SotbusError, OSError):  # the report only informs notes and greetings
            await run_in_thread(lambda: write(self._client), self._limiter)

    def _held(self) -> frozenset[str]:
        began = time.thread_time()
        try:
            return self._look()
        finally:
            self._look_took_s = time.thread_time() - began

    def _look(self) -> frozenset[str]:
        root = self._client.folder.root
        if not is_there(root):
            raise FolderError(f"the comm folder {root} was moved, removed or unmounted")
        self._client.registry.lock.free_dead()
        if self._registry.changed():
            try:
                agents = self._client.registry.agents()
            except SotbusError:
                self._registry.forget()
                raise
            if agents != self._agents:
                self._agents, self._found = agents, None
        version = self._rows.version()
        if self._found is None or self._found[0] != version:
            self._has_dead_service = bool(service_mark.find_dead(self._agents, self._rows.processes))
            self._found = version, self._rows.held(self._agents)
            self._has_new_exit = bool(self._find_new_exits(self._agents, self._found[1]))
        return self._found[1]

    def _find_new_exits(self, agents: Mapping[str, Any], held: frozenset[str]) -> list[Entry]:
        """Return the entries of this box's terminals and programs that have exited, and do not say so yet."""
        unmarked = (entry for handle, entry in Entry.items(agents) if handle not in held and not entry.exited)
        now_s = self._client.clock()
        return [entry for entry in unmarked if entry.is_live(now_s) and entry.has_exited(self._rows.processes)]

    def _record_deaths(self) -> None:
        """Record the end of each service that has died, which the other hosts of the comm folder cannot see."""
        service_mark.record_deaths(self._client, self._rows.processes, self._stamped, LOCK_S)

    def _stamp(self, held: frozenset[str]) -> None:
        """Update the ``last_seen`` of these handles, and record the exits that :meth:`_find_new_exits` finds."""
        now = message.stamp(self._client.clock())

        def change(agents: dict[str, Any]) -> bool:
            changed = False
            for handle in held:
                entry = Entry.find(agents, handle)
                if entry is not None and (entry.last_seen != now or entry.exited):
                    entry.last_seen = now
                    entry.remove("exited")
                    changed = True
            for entry in self._find_new_exits(agents, held):
                entry.exited = now
                changed = True
            return changed

        self._client.registry.update(lambda document: change(document["agents"]), LOCK_S)
        change(self._agents)  # so that the next check finds nothing new in this write
        self._has_new_exit = False
