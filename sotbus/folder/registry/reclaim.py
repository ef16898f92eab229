"""Reclaiming the registry lock from a holder that is provably dead, or explaining why that is impossible.

See "The registry lock" in the sot-comm specification. A command that finds the lock free does not import this.
"""

from __future__ import annotations

import os
import time
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from sotbus.errors import RegistryLockFailed
from sotbus.folder.folder import touch_folder
from sotbus.folder.lock.boots import REMEDY
from sotbus.folder.lock.holder import (
    Holder,
    HolderState,
    check_holder,
    link_record,
    lock_age,
    may_be_on_clone,
    parse,
    read_first_line,
)
from sotbus.machine.files import error_reason
from sotbus.machine.processes import start_ticks

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder
    from sotbus.folder.lock.boots import Boots
    from sotbus.machine.box import Box

UNFINISHED = "its reclaim chain was still being walked at the deadline"


class LockRemedy(StrEnum):
    """The advice that the error message of a lock gives."""

    HELD = "held"
    """The holder is known."""
    BY_HAND = "by_hand"
    """Only the user can remove the lock."""
    UNREAD = "unread"
    """The lock file could not be read."""


class LockObstacle(NamedTuple):
    """The reason that the registry lock could not be taken.

    ``holder`` is the process that holds the lock. ``blocker`` is the process that prevents the lock's removal: the
    holder, which is the default, or another process that began to remove the lock. ``may_be_clone`` is true if the
    blocker may run on another machine with this one's names, and ``is_unfinished`` if the search for it was cut short.
    """

    remedy: LockRemedy
    why: str
    holder: Holder | None = None
    blocker: Holder | None = None
    may_be_clone: bool = False
    is_unfinished: bool = False

    def failure(self, path: str) -> RegistryLockFailed:
        """Build the error for the lock at ``path``, in the same words as the sot-comm scripts."""
        why = self.why
        holder = self.holder
        blocker = self.blocker or holder
        age = lock_age(path)
        if self.remedy == LockRemedy.UNREAD:
            text = f"registry lock {path} was not taken by the deadline: {why}. Retry."
        elif self.remedy == LockRemedy.BY_HAND or holder is None or blocker is None:
            text = f"registry lock {path} still held ({age} old): {why}. "
            text += f"If its holder is dead, remove {path} by hand and retry."
        elif not os.path.lexists(path):
            text = (
                f"registry lock {path} was held by {holder.described} when last read ({why}); "
                "it may have been released since. Retry."
            )
        else:
            text = (
                f"registry lock {path} is held by {holder.described} ({age} old): {why}. "
                f"If it is dead, run any comm command on {blocker.name}."
            )
            if not blocker.provable:
                text += f" No box can prove its death: if you know that it is dead, remove {path} by hand and retry."
        hint = ""
        if self.may_be_clone:
            hint = f"{REMEDY}; if there is no other machine, remove {path} by hand"
        return RegistryLockFailed(f"FAILED: {text}", hint=hint)


class GoneError(Exception):
    """The lock file no longer exists, so the caller should retry immediately."""


class Reclaim:
    """A waiting process's attempt to remove the registry lock of a dead holder.

    To get the sole right to remove the lock, a process creates a marker file named after the dead holder. If the marker
    exists, another process began the removal first. If that process has died too, this one tries to create a marker
    named after it, and so on. The holder and these processes form the *reclaim chain*.

    :param me: this process's identity, as written into lock and marker files.
    :param boots: detects a running clone of this machine, whose processes would wrongly seem dead. None unless other
        machines share the mount.
    :param mount_doubt: the reason that reads on the mount may be stale, or None.
    :param settle_s: seconds to wait after creating the marker, before the lock is read again and removed.
    """

    def __init__(
        self, folder: Folder, box: Box, me: Holder, boots: Boots | None, mount_doubt: str | None, settle_s: float
    ) -> None:
        self.folder = folder
        self.path = folder.registry_lock
        self.box = box
        self._me = me
        self.boots = boots
        self._mount_doubt = mount_doubt
        self.settle_s = settle_s

    def remove_dead(self, deadline: float) -> LockObstacle:
        """Remove the lock if its holder is provably dead.

        If the lock is then free, raise :class:`GoneError`, even if another process removed it. Otherwise return the
        reason that it is still held.
        """
        holder = self._read_holder()
        if isinstance(holder, LockObstacle):
            return holder
        if self._is_me(holder):  # this thread has the mutex and not the lock: an earlier release failed
            return self._unlink(holder)
        chain = [holder]
        while True:
            latest = chain[-1]
            if len(chain) > 1 and self._is_me(latest):
                return self._remove(chain)
            if len(chain) > 1 and time.monotonic() > deadline:
                return LockObstacle(LockRemedy.HELD, UNFINISHED, holder, latest, is_unfinished=True)
            state, why = self._state_of_last(chain)
            if state != HolderState.DEAD:
                may_be_clone = may_be_on_clone(latest, self._me)
                if len(chain) == 1 and self._mount_doubt is not None:
                    why = self._mount_doubt
                    may_be_clone = False
                if len(chain) > 1:
                    described = f"{latest.name} pid {latest.pid}"
                    why = f"it is dead, but its reclaim by {described} did not finish: {why}"
                return LockObstacle(LockRemedy.HELD, why, holder, latest, may_be_clone=may_be_clone)
            if len(chain) == 1 and self._read_holder() != holder:
                raise GoneError  # its holder released it and ended after its record was read
            if not latest.names_a_file:
                return LockObstacle(LockRemedy.BY_HAND, f"its record names no holder ({latest})")
            marker = self._marker(latest)
            try:
                if link_record(self.folder.files, marker, self.folder.root, self._me):
                    return self._remove(chain)
            except OSError as error:
                return LockObstacle(
                    LockRemedy.HELD, f"it is dead, but its reclaim marker cannot be created: {error.strerror}", holder
                )
            after = self._read_record(marker)
            if after is None:
                return LockObstacle(
                    LockRemedy.HELD, f"it is dead, but its reclaim marker {marker} cannot be read", holder
                )
            if after in chain and not self._is_me(after):
                why = f"its reclaim marker {marker} names {after}, which its reclaim chain already holds"
                return LockObstacle(LockRemedy.BY_HAND, why + ", so no reclaim can pass it")
            chain.append(after)

    def _marker(self, record: Holder) -> str:
        return f"{self.folder.root}/.registry.lock.reclaim.{record.leaf}"

    def _remove(self, chain: list[Holder]) -> LockObstacle:
        """Wait ``settle_s`` seconds, then remove the lock file if it still names one of the processes in ``chain``.

        ``chain`` lists the lock's dead holder, followed by the processes that began to remove the lock.

        On success, raise :class:`GoneError`. If the lock is still held, return the reason.
        """
        time.sleep(self.settle_s)
        found = self._read_holder()
        if isinstance(found, LockObstacle):
            return LockObstacle(LockRemedy.HELD, "its record changed during the reclaim", chain[0])
        if found not in chain:
            return LockObstacle(LockRemedy.HELD, "it was taken again during the reclaim", found)
        return self._unlink(chain[0])

    def _unlink(self, holder: Holder) -> LockObstacle:
        """Remove a lock file that a dead process, or this process, left behind.

        On success, raise :class:`GoneError`, which tells the caller to try to take the lock again. On failure, return
        the reason.
        """
        try:
            os.unlink(self.path)
        except FileNotFoundError:
            pass
        except OSError as error:
            return LockObstacle(LockRemedy.HELD, f"its lock cannot be removed: {error_reason(error)}", holder)
        raise GoneError

    def _read_holder(self) -> Holder | LockObstacle:
        """Read who holds the lock, bypassing cached data. Return an obstacle if the file is unreadable or invalid.

        *Errors*: :class:`GoneError` if there is no lock file.
        """
        if os.path.isdir(self.path):
            return LockObstacle(LockRemedy.BY_HAND, "held by an older version that records no holder")
        try:
            touch_folder(self.folder.root)
            line = read_first_line(self.folder.files, self.path)
        except FileNotFoundError:
            raise GoneError from None
        except OSError as error:
            return LockObstacle(LockRemedy.UNREAD, f"its record cannot be read ({error.strerror})")
        record = parse(line)
        return record or LockObstacle(LockRemedy.BY_HAND, f"its record names no holder ({line or 'empty'})")

    def _read_record(self, path: str) -> Holder | None:
        """Read which process created a marker file, and so began to remove a dead holder's lock.

        Cached data is bypassed. Return None if the file is unreadable or invalid.
        """
        try:
            touch_folder(self.folder.root)
            return parse(read_first_line(self.folder.files, path))
        except OSError:
            return None

    def _is_me(self, record: Holder) -> bool:
        return self._me.can_prove and record == self._me

    def _state_of_last(self, chain: list[Holder]) -> tuple[HolderState, str]:
        """Return whether the last process in ``chain`` is alive, dead or unprovable, and the reason.

        ``chain`` holds the lock's holder, followed by the processes that began to remove its lock.
        """
        path = self.path if len(chain) == 1 else self._marker(chain[-2])
        return check_holder(
            chain[-1],
            self._me,
            lambda pid: start_ticks(pid, self.box.proc),
            lambda: self.boots is None or self.boots.is_over(path),
        )
