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
from sotbus.node.stalls.stall import Stall
from sotbus.node.store.database import StoreError
from sotbus.runtime.threads import DISK_S, run_in_thread
from sotbus.text import counted

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.errors import SotbusError
    from sotbus.node.jobs.table import JobTable
    from sotbus.node.store.store import Store
    from sotbus.node.values import Outgoing

CANNOT_WRITE, SUBJECT = "cannot-write", "disk"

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
        self._folders = os.path.dirname(store.path), comm_folder
        self._folder_trouble = folder_trouble
        self._is_suspect = False
        self._failed_at = -math.inf
        self._thread = trio.CapacityLimiter(1)

    def failed(self, _: Outgoing, error: SotbusError) -> None:
        """Note a failed send. Most such failures have other causes, which the next pass rules out."""
        self._is_suspect |= error.code == FilingFailed.code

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
        if (
            self._is_suspect
            or self._is_stalled
            or self._store.has_failed
            or self._jobs.unsaved
            or self._folder_trouble()
        ):
            self._is_suspect = False
            stall = _stall("its disk does not respond", "check the disk, or the file server", HANG_S)
            with trio.move_on_after(DISK_S):
                stall = await run_in_thread(self._probe, self._thread)
            if count := len(self._jobs.unsaved):
                waits = f"the end of {counted(count, 'job')}"
                if stall.cause:
                    stall = replace(stall, why=f"{stall.why}, and {waits} cannot be reported", waits=waits)
                else:
                    stall = _stall("", f"free space in {self._folders[0]}", UNSAVED_S)
                    stall = replace(stall, why=f"cannot write {waits} to its disk", waits=waits)
            if stall.cause:
                self._is_stalled, self._failed_at = True, trio.current_time()
                return [stall]
            if self._is_stalled:
                self._is_stalled = False
                self._on_room()
        return [Stall(SUBJECT)] if self.is_troubled() else []

    def _probe(self) -> Stall:
        """Try to write to each folder, and to the store. Return a stall without a cause if that works. This blocks."""
        for folder in self._folders:
            try:
                with tempfile.TemporaryFile(dir=folder, prefix=".sotbus-probe-") as file:
                    file.write(bytes(PROBE_BYTES))
                    file.flush()
                    os.fsync(file.fileno())
            except OSError as error:
                return _stall(error.strerror or "an unknown error", f"free space in {folder}, or make it writable")
        try:
            if self._store.has_failed:
                self._store.try_write()
        except StoreError as error:
            return _stall("its database fails", "run 'sotbus doctor'", detail=str(error))
        return Stall(SUBJECT)


def _stall(reason: str, remedy: str, patience_s: float = 0.0, detail: str = "") -> Stall:
    why = f"cannot write ({reason}), so mail is refused"
    return Stall(SUBJECT, CANNOT_WRITE, "the node", why, remedy, patience_s, detail, is_filed=False)
