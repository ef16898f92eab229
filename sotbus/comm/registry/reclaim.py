"""A held registry lock: who holds it, and its reclaim from a holder that is proved dead.

See "The registry lock" in the sot-comm specification. A command that finds the lock free does not import this.
"""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import touch_folder
from sotbus.comm.lock.boots import REMEDY
from sotbus.comm.lock.holder import DEAD, MAYBE_A_CLONE, Holder, link_record, lock_age, parse, read_first_line, state_of
from sotbus.errors import RegistryLockFailed
from sotbus.files import reason_of
from sotbus.machine.processes import start_ticks

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder
    from sotbus.comm.lock.boots import Boots
    from sotbus.machine.box import Box

UNFINISHED = "its reclaim chain was still being walked at the deadline"


class Obstacle:
    """Why the lock was not taken, for the error: who holds it, who blocks its reclaim, and the reason.

    ``remedy``: ``held`` (by a holder), ``by_hand`` (no process can reclaim it), ``unread`` (no record was read).
    """

    __slots__ = ("blocker", "holder", "remedy", "why")

    def __init__(self, remedy: str, why: str, holder: Holder | None = None, blocker: Holder | None = None) -> None:
        self.remedy = remedy
        self.why = why
        self.holder = holder
        self.blocker = blocker or holder

    def failure(self, path: str) -> RegistryLockFailed:
        """The error for the lock at this path, worded as the sot-comm scripts word it."""
        why, holder = self.why, self.holder
        age = lock_age(path)
        if self.remedy == "unread":
            text = f"registry lock {path} was not taken by the deadline: {why}. Retry."
        elif self.remedy == "by_hand" or holder is None or self.blocker is None:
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
                f"If it is dead, run any comm command on {self.blocker.name}."
            )
            if not self.blocker.provable:
                text += f" No box can prove its death: if you know that it is dead, remove {path} by hand and retry."
        hint = ""
        if why.endswith(MAYBE_A_CLONE):
            hint = f"{REMEDY}; if there is no other machine, remove {path} by hand"
        return RegistryLockFailed(f"FAILED: {text}", hint=hint)


class GoneError(Exception):
    """There is no lock file by now: try again at once."""


class Reclaim:
    """What a process that waits for a folder's registry lock does about its holder.

    :param me: this process's record.
    :param boots: the boots on a mount that other machines share, else None.
    :param mount_doubt: why reads on the mount are not proved fresh, else None.
    :param settle_s: how long to wait between the marker and the second read of the lock.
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

    def remove_dead(self, deadline: float) -> Obstacle:
        """Read a held lock, and remove it where its holder is proved dead.

        :raises GoneError: there is no lock now.
        """
        holder = self._read_holder()
        if isinstance(holder, Obstacle):
            return holder
        if self._is_me(holder):  # this thread has the mutex and not the lock: an earlier release failed
            return self._unlink(holder)
        chain = [holder]
        while True:
            latest = chain[-1]
            if len(chain) > 1 and self._is_me(latest):
                return self._remove(chain)
            if len(chain) > 1 and time.monotonic() > deadline:
                return Obstacle("held", UNFINISHED, holder, latest)
            state, why = self._state_of_last(chain)
            if state != DEAD:
                if len(chain) > 1:
                    described = f"{latest.name} pid {latest.pid}"
                    why = f"it is dead, but its reclaim by {described} did not finish: {why}"
                elif self._mount_doubt is not None:
                    why = self._mount_doubt
                return Obstacle("held", why, holder, latest)
            if len(chain) == 1 and self._read_holder() != holder:
                raise GoneError  # its holder released it and ended after its record was read
            if not latest.names_a_file:
                return Obstacle("by_hand", f"its record names no holder ({latest})")
            marker = self._marker(latest)
            try:
                if link_record(marker, self.folder.root, self._me):
                    return self._remove(chain)
            except OSError as error:
                return Obstacle(
                    "held", f"it is dead, but its reclaim marker cannot be created: {error.strerror}", holder
                )
            after = self._read_record(marker)
            if after is None:
                return Obstacle("held", f"it is dead, but its reclaim marker {marker} cannot be read", holder)
            if after in chain and not self._is_me(after):
                why = f"its reclaim marker {marker} names {after}, which its reclaim chain already holds"
                return Obstacle("by_hand", why + ", so no reclaim can pass it")
            chain.append(after)

    def _marker(self, record: Holder) -> str:
        return f"{self.folder.root}/.registry.lock.reclaim.{record.leaf}"

    def _remove(self, chain: list[Holder]) -> Obstacle:
        """Settle, read the lock again, and remove it if it still names one of the chain.

        :raises GoneError: it is gone.
        """
        time.sleep(self.settle_s)
        found = self._read_holder()
        if isinstance(found, Obstacle):
            return Obstacle("held", "its record changed during the reclaim", chain[0])
        if found not in chain:
            return Obstacle("held", "it was taken again during the reclaim", found)
        return self._unlink(chain[0])

    def _unlink(self, holder: Holder) -> Obstacle:
        """Remove the lock of a holder that is dead, or of our own. :raises GoneError: it is gone."""
        try:
            os.unlink(self.path)
        except FileNotFoundError:
            pass
        except OSError as error:
            return Obstacle("held", f"its lock cannot be removed: {reason_of(error)}", holder)
        raise GoneError

    def _read_holder(self) -> Holder | Obstacle:
        """The lock's record, fresh. :raises GoneError: there is no lock."""
        if os.path.isdir(self.path):
            return Obstacle("by_hand", "held by an older version that records no holder")
        try:
            touch_folder(self.folder.root)
            line = read_first_line(self.path)
        except FileNotFoundError:
            raise GoneError from None
        except OSError as error:
            return Obstacle("unread", f"its record cannot be read ({error.strerror})")
        record = parse(line)
        return record or Obstacle("by_hand", f"its record names no holder ({line or 'empty'})")

    def _read_record(self, path: str) -> Holder | None:
        """A marker's record, fresh, or None."""
        try:
            touch_folder(self.folder.root)
            return parse(read_first_line(path))
        except OSError:
            return None

    def _is_me(self, record: Holder) -> bool:
        return self._me.can_prove and record == self._me

    def _state_of_last(self, chain: list[Holder]) -> tuple[str, str]:
        """Whether the last of a reclaim chain is dead, and why."""
        path = self.path if len(chain) == 1 else self._marker(chain[-2])
        return state_of(
            chain[-1],
            self._me,
            lambda pid: start_ticks(pid, self.box.proc),
            lambda: self.boots is None or self.boots.is_over(path),
        )
