"""Cached snapshots of the comm folder: its registry, and whether this node may append to its inboxes."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.watch import ReplacementWatch
from sotbus.errors import RegistryUnreadable
from sotbus.folder.lock.boots import REMEDY, clone_in
from sotbus.folder.lock.gate import refusal, refusal_hint
from sotbus.folder.lock.manager_record import allows, read
from sotbus.folder.lock.managers import NONE, inbox_lock_manager
from sotbus.folder.registry.registry import RegistryFile, RegistryMissing
from sotbus.machine.threads import Worker
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.folder.protocols import LockManager

RECENT_S = 0.05
"""Seconds for which a snapshot of the registry is reused, or twice as long while another request renews it.

A write by a process of this machine ends that at once, where inotify reports it. Otherwise the age does little harm,
since it is shorter than the wait for the inbox lock that follows. A message is refused only on the basis of a fresh
snapshot.
"""


class RegistryTrouble(StrEnum):
    """The reason why a snapshot of the registry has no entries."""

    NONE = ""
    MISSING = "missing"
    UNREADABLE = "unreadable"


@dataclass(slots=True, eq=False)
class RegistrySnapshot:
    """A snapshot of the registry of handles, and of whether this node may append to their inboxes.

    :param manager: the object that locks the inboxes, or None if this node must not append to them. ``refusal`` then
        says why, and ``hint`` may add the cause and a remedy.
    :param guest: whether the folder with the registry and inboxes belongs to another box.
    :param agents: the registry's entries.
    :param at: when the snapshot was taken, on trio's clock.
    """

    manager: LockManager | None
    refusal: str
    guest: bool
    agents: dict[str, Any] = field(repr=False)
    trouble: RegistryTrouble
    at: float
    hint: str = ""


class FolderView:
    """A cache of the comm folder's snapshot. Concurrent requests share one read, in a worker thread.

    :param client: a client that nothing else uses.
    :param limiter: bounds the threads on the folder's mount.
    """

    def __init__(self, client: Client, limiter: trio.CapacityLimiter) -> None:
        self.client = client
        self.limiter = limiter
        self._worker = Worker(limiter, grace_s=0, reads=True)
        self._registry = RegistryFile(client)
        self._watch = ReplacementWatch(client.folder.registry)
        self._agents: dict[str, Any] = {}
        self._trouble = RegistryTrouble.MISSING
        self._seen: RegistrySnapshot | None = None
        self._looked: trio.Event | None = None
        self._changed_at = -math.inf
        self._change = trio.Event()

    def changed(self) -> None:
        """Invalidate the cached snapshot, because a session has reported a change."""
        self._changed_at = trio.current_time()
        self._change.set()

    def next_change(self) -> trio.Event:
        """Return an event that is set at the next call of :meth:`changed`."""
        if self._change.is_set():
            self._change = trio.Event()
        return self._change

    def _oldest(self) -> float:
        if self._watch.was_replaced():
            self._changed_at = trio.current_time()
        age_s = RECENT_S if self._looked is None else 2 * RECENT_S
        return max(trio.current_time() - age_s, self._changed_at)

    @property
    def last(self) -> RegistrySnapshot | None:
        """The latest snapshot, however old, or None if the folder was never read."""
        return self._seen

    def recent(self) -> RegistrySnapshot | None:
        """Return the cached snapshot if it is still valid (see ``RECENT_S`` and :meth:`changed`), without I/O."""
        seen = self._seen
        return seen if seen is not None and seen.at > self._oldest() else None

    async def look(self, *, since: float | None = None) -> RegistrySnapshot:
        """Return a snapshot no older than ``RECENT_S``, reading the folder if necessary.

        :param since: a time on trio's clock after which the snapshot must be taken, in place of ``RECENT_S``. The same
            time is not enough, because the clock may have stood still.

        *Errors*: OSError where the folder cannot be read; NoThread.
        *Cancellation*: a thread that has begun to read goes on; the next call waits for it.
        """
        oldest = self._oldest() if since is None else since
        while self._seen is None or self._seen.at <= oldest:
            if self._looked is not None:
                await self._looked.wait()  # with a lock, each waiter would take a pass of the scheduler
                continue
            self._looked = trio.Event()
            try:
                return await self._worker.run(partial(self._look, trio.current_time()))
            finally:
                self._looked.set()
                self._looked = None
        return self._seen

    def _look(self, at: float) -> RegistrySnapshot:
        """Read the folder and cache the new snapshot. Runs in a worker thread."""
        client = self.client
        folder, box, topology = client.folder, client.box, client.topology
        manager = inbox_lock_manager(folder.inboxes, box)
        own = manager.identity if manager is not None else None
        record = read(folder)
        may = manager is not None and allows(record, own)
        role = topology.role_on(own, box)
        refused = "" if may else refusal(folder, box, own, record, role, topology)
        clone = clone_in(folder, box, own) if may else ""
        if clone:
            may, refused = False, f"{clone}; {REMEDY}"
        self._watch.renew()
        if self._registry.changed() or self._trouble:
            try:
                self._agents, self._trouble = client.registry.agents(), RegistryTrouble.NONE
            except RegistryUnreadable as error:
                self._registry.forget()
                self._agents = {}
                self._trouble = (
                    RegistryTrouble.MISSING if isinstance(error, RegistryMissing) else RegistryTrouble.UNREADABLE
                )
        seen = RegistrySnapshot(
            manager if may and own != NONE else None, refused, role == Role.GUEST, self._agents, self._trouble, at
        )
        if not (may or clone or seen.guest):
            seen.hint = refusal_hint(folder, box, own, record, topology)
        self._seen = seen
        return seen
