"""The node's side of pauses: charging wakes, and pausing at the person's request.

The rules are in :class:`~sotbus.client.session.record_parts.WakeBudget`. The state is in each session's record file.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.errors import FolderError
from sotbus.state.sessions.names import name_or_id
from sotbus.wire.actions import PauseAction
from sotbus.wire.resolve.errors import Unavailable

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.session.record import Record
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.wire.resolve.directory import RegisteredSession


class Pauses:
    """The pauses of this node's sessions. Its methods block on the disk.

    :param size: the config's ``wake.budget``.
    """

    def __init__(self, instances: Instances, reconciler: Reconciler, size: int) -> None:
        self._instances = instances
        self._reconciler = reconciler
        self._size = size

    def charge(self, session: RegisteredSession, credit: int = 0) -> None:
        """Spend one unit of a session's budget for a wake. Best effort.

        :param credit: the units by which the session may exceed its budget.
        """
        record = self._reconciler.cached(session)
        if self._size and record is not None and session.harness:
            with suppress(OSError):
                self._reconciler.edit(session, lambda record: record.budget.spend(self._size + credit, time.time()))

    def refund(self, session: RegisteredSession, woken_at: float) -> None:
        """Give back the unit of a session's wake at this time. Best effort."""
        with suppress(OSError):
            self._reconciler.edit(session, lambda record: record.budget.refund(woken_at))

    def change(
        self, action: PauseAction, instance: str, after: str, within_s: float
    ) -> tuple[list[RegisteredSession], str]:
        """Pause or resume the running session with this ID, or every running agent if the ID is ``""``.

        Each takes a sync. So they are changed in the order of their IDs, from the one that follows ``after``, until
        ``within_s`` has passed. Return those sessions, and the last ID if others are left.

        *Errors*: Unavailable, FolderError.
        """
        deadline = time.monotonic() + within_s
        now = time.time()
        actions: dict[str, Callable[[Record], None]] = {
            PauseAction.PAUSE: lambda record: record.budget.pause(now),
            PauseAction.RESUME: lambda record: record.budget.resume(),
        }
        if not after:
            self._reconciler.run()  # a session may have just started
        later = (session for session in self._instances.running() if _id(session) > after)
        chosen = [session for session in later if self._is_chosen(session, action, instance)]
        left = sorted(chosen, key=_id, reverse=True)
        changed = []
        try:
            while left:
                session = left.pop()
                if self._reconciler.edit(session, actions[action]):
                    changed.append(session)
                if left and time.monotonic() >= deadline:
                    return changed, _id(session)
        except OSError as error:
            raise FolderError(
                f"cannot {action}: cannot write {error.filename}: {error.strerror}", hint="run 'sotbus doctor'"
            ) from error
        name = next((name_or_id(session, self._instances) for session in self._instances.with_id(instance)), instance)
        if instance and not chosen:
            raise Unavailable(f"cannot {action} {name}: it is not running")
        if instance and not changed:
            raise Unavailable(f"cannot {action} {name}: it has no record", hint="run 'sotbus join' in it")
        return changed, ""

    def _is_chosen(self, session: RegisteredSession, action: PauseAction, instance: str) -> bool:
        if instance:
            is_meant = _id(session) == instance
        else:  # a terminal is paused only by name
            record = self._reconciler.cached(session)
            is_meant = bool(session.harness or (action == PauseAction.RESUME and record and record.budget.paused))
        return is_meant and self._instances.is_live(session)


def _id(session: RegisteredSession) -> str:
    return str(session.instance)
