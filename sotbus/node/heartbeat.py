"""The heartbeat, which updates ``last_seen`` in the registry for the sessions that this node watches.

It writes every minute, and at once when the set of sessions changes or the wall clock jumps (it was set, or the machine
slept), because readers compare the stamps with that clock.

One registry write stamps all of them. If it fails, that is logged once, and the next pass tries again.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.registry.registry import RegistryFile
from sotbus.errors import FolderError, SotbusError
from sotbus.files import is_there
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import tick
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.session.client import Client
    from sotbus.node.store.rows import Rows

LOOK_S, LOOK_MAX_S = 2.0, 10.0
"""Minimum and maximum seconds between two liveness checks. The interval grows when checks are slow."""

LOOK_SHARE = 1 / 300
"""Maximum share of one CPU core that the checks may use."""

STAMP_S = 60.0
"""Seconds between two updates of ``last_seen``."""

HANG_S = 5.0
"""Seconds after which an unfinished check counts as a hung folder. A check normally takes milliseconds."""

LOCK_S = 1.0
"""Seconds to wait for the registry lock."""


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
        self.passes = 0

    @property
    def held(self) -> frozenset[str]:
        """The handles that were stamped last."""
        return self._stamped

    def sees_alive(self, handle: str) -> bool:
        """Check whether the handle's process was alive at the last check, regardless of ``last_seen``. No I/O."""
        return handle in self._alive

    def trouble(self) -> str:
        """Return the comm folder's current error, or ``""`` if it works. No I/O."""
        waited_s = trio.current_time() - self._looks_since
        return f"no response for {waited_s:.0f}s" if waited_s >= HANG_S else self._trouble

    async def watch(self) -> None:
        """Log when the folder hangs, and when it answers again, until cancelled."""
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
        """Check and stamp until cancelled. A mount that hangs holds up nothing but this task."""
        while True:
            await self.look()
            for _ in range(math.ceil(min(LOOK_MAX_S, self._look_took_s / LOOK_SHARE) / LOOK_S) or 1):
                await tick(LOOK_S)

    async def look(self) -> None:
        """Check once which sessions are alive, and update their ``last_seen`` if that is due."""
        began = self._looks_since = trio.current_time()
        try:
            await self._look_and_stamp(began)
        except (SotbusError, OSError) as error:
            if not self._trouble:
                self._log("heartbeat failed", error=str(error))
            self._trouble = str(error)
        else:
            self._trouble = ""
        finally:
            self._looks_since = math.inf

    async def _look_and_stamp(self, began: float) -> None:
        """Find the live handles, and stamp them if they changed or a stamp is due. *Errors*: SotbusError, OSError."""
        self._alive, held = frozenset(), await run_in_thread(self._held, self._limiter)
        self._alive = held
        clock_s = self._client.clock()
        due = began >= self._stamped_at + STAMP_S or abs(clock_s - self._stamped_clock_s) >= STAMP_S
        if not due and (held is self._stamped or held == self._stamped):
            return
        if held:
            await run_in_thread(lambda: self._stamp(held), self._limiter)
        self._stamped, self._stamped_at, self._stamped_clock_s = held, began, clock_s
        self.passes += 1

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
            self._found = version, self._rows.held(self._agents)
        return self._found[1]

    def _stamp(self, held: frozenset[str]) -> None:
        now = message.stamp(self._client.clock())

        def change(agents: dict[str, Any]) -> bool:
            changed = False
            for handle in held:
                entry = Entry.find(agents, handle)
                if entry is not None and entry.last_seen != now:
                    entry.last_seen = now
                    changed = True
            return changed

        self._client.registry.update(lambda document: change(document["agents"]), LOCK_S)
        change(self._agents)  # so that the next check finds nothing new in this write
