"""The stall of a node that cannot write. Nothing is tested until a real write has failed.

Agents cannot record anything meanwhile. Mail that they read counts as unread, and a conversation that is both resumed
and cleared may be reported as gone. A node that restarts announces the disk, and the stalls since it filled, again.
"""

from __future__ import annotations

import math
import os
import tempfile
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from sotbus.errors import FilingFailed
from sotbus.machine.text import counted
from sotbus.machine.threads import DISK_S, run_in_thread
from sotbus.state.store.database import StoreError
from sotbus.supervision.stalls.stall import Stall
from sotbus.wire.needs import StallCause

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.errors import SotbusError
    from sotbus.state.store.store import Store
    from sotbus.state.values import Outgoing
    from sotbus.supervision.jobs.table import JobTable

SUBJECT = "disk"

HANG_S = 600.0
"""Seconds after which the person is told of a write that hangs. A file server may only be restarting."""

CALM_S = 600.0
"""Seconds without a failure after which an episode is over. A disk that is nearly full fails on and off."""

UNSAVED_S = 180.0
"""Seconds for which a job's end may stay unstored although small writes work. It covers a scheduler's next query."""

PROBE_BYTES = 4096


class DiskStalls:
    """The source of the stall of this node's store and folders. Trio thread only.

    :param comm_folder: the folder with the handles' inboxes. The store's folder has the other mailboxes.
    :param folder_trouble: returns why the heartbeat cannot use the comm folder, or ``""``.
    :param on_room: called when the node can write again.
    """

    def __init__(
        self,
        store: Store,
        jobs: JobTable,
        comm_folder: str,
        folder_trouble: Callable[[], str],
        on_room: Callable[[], None],
    ) -> None:
        self._on_room = on_room
        self._is_stalled = False
        self._store = store
        self._jobs = jobs
        self._state_folder = os.path.dirname(store.path)
        self._comm_folder = comm_folder
        self._folder_trouble = folder_trouble
        self._is_suspect = False
        self._failed_at = -math.inf
        self._thread = trio.CapacityLimiter(1)

    def failed(self, _: Outgoing, error: SotbusError) -> None:
        """Note a failed send. Most such failures have other causes, which the next pass rules out."""
        if error.code == FilingFailed.code:
            self._is_suspect = True

    def suspect(self) -> None:
        """Test the disk in the next pass, because it may be the cause of an error."""
        self._is_suspect = True

    def is_troubled(self) -> bool:
        """Check whether a test has failed in the last ``CALM_S`` seconds."""
        return trio.current_time() < self._failed_at + CALM_S

    def can_write(self) -> bool:
        """Check that the last pass found no fault. Unlike the other methods, any thread may call this."""
        return not self._is_stalled

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        """Test the disk if there is a sign of trouble, and return its stall, if any."""
        if self._needs_probe():
            self._is_suspect = False
            stall = await self._probe_with_timeout()
            stall = self._with_unsaved_jobs(stall)
            if stall is not None:
                self._is_stalled = True
                self._failed_at = trio.current_time()
                return [stall]
            if self._is_stalled:
                self._is_stalled = False
                self._on_room()
        if self.is_troubled():
            return [Stall(SUBJECT)]  # this keeps the episode open, so that a relapse is not reported
        return []

    def _needs_probe(self) -> bool:
        """Check for a sign that the node cannot write: a suspicion, an open stall, or a real write that failed."""
        if self._is_suspect or self._is_stalled:
            return True
        return bool(self._store.has_failed or self._jobs.unsaved or self._folder_trouble())

    def _with_unsaved_jobs(self, stall: Stall | None) -> Stall | None:
        """Add the jobs whose end is not stored to a probe's result. They make a stall even if the probe worked."""
        count = len(self._jobs.unsaved)
        if not count:
            return stall
        waits = f"the end of {counted(count, 'job')}"
        if stall is not None:
            return replace(stall, why=f"{stall.why}, and {waits} cannot be reported", waits=waits)
        return Stall(
            subject=SUBJECT,
            cause=StallCause.CANNOT_WRITE,
            name="the node",
            why=f"cannot write {waits} to its disk",
            remedy=f"free space in {self._state_folder}",
            patience_s=UNSAVED_S,
            waits=waits,
            is_filed=False,
        )

    async def _probe_with_timeout(self) -> Stall | None:
        """Run :meth:`_probe` in a thread. A probe that takes over ``DISK_S`` is a stall too."""
        with trio.move_on_after(DISK_S):
            return await run_in_thread(self._probe, self._thread)
        return _stall("its disk does not respond", remedy="check the disk, or the file server", patience_s=HANG_S)

    def _probe(self) -> Stall | None:
        """Try to write to each folder, and to a store that has failed. Return None if that works. This blocks."""
        for folder in (self._state_folder, self._comm_folder):
            try:
                with tempfile.TemporaryFile(dir=folder, prefix=".sotbus-probe-") as file:
                    file.write(bytes(PROBE_BYTES))
                    file.flush()
                    os.fsync(file.fileno())
            except OSError as error:
                reason = error.strerror or "an unknown error"
                return _stall(reason, remedy=f"free space in {folder}, or make it writable")
        try:
            if self._store.has_failed:
                self._store.try_write()
        except StoreError as error:
            return _stall("its database fails", remedy="run 'sotbus doctor'", detail=str(error))
        return None


def _stall(reason: str, *, remedy: str, patience_s: float = 0.0, detail: str = "") -> Stall:
    """Build the stall for a failed probe. Its report is only a notification, since no mail can be filed."""
    return Stall(
        subject=SUBJECT,
        cause=StallCause.CANNOT_WRITE,
        name="the node",
        why=f"cannot write ({reason}), so mail is refused",
        remedy=remedy,
        patience_s=patience_s,
        detail=detail,
        is_filed=False,
    )
