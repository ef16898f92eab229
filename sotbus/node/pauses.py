"""The node's side of pauses: charging wakes, pausing at the person's request, and telling the person of a pause.

The rules are in :mod:`sotbus.comm.session.budget`. The state is in each session's record file.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from sotbus.comm.session import budget
from sotbus.errors import BadRequest, FolderError
from sotbus.resolve.errors import Unavailable

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable

    from sotbus.comm.session.record import Record
    from sotbus.node.notices import Notices
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.sessions.reconciler import Reconciler
    from sotbus.node.store.store import Store
    from sotbus.resolve.directory import RegisteredSession


class Pauses:
    """The pauses of this node's sessions. Its methods block on the disk.

    ``on_paused`` lists the functions to call, in the trio thread, with each name that :meth:`report` returns. They
    notify the person, so the notice then has the field ``notified``, and causes no second notification.

    :param size: the config's ``wake.budget``.
    :param inbox: the address of the person's inbox, or ``""``.
    """

    def __init__(
        self, store: Store, instances: Instances, reconciler: Reconciler, notices: Notices, size: int, inbox: str
    ) -> None:
        self.on_paused: list[Callable[[str], None]] = []
        self._store = store
        self._instances = instances
        self._reconciler = reconciler
        self._notices = notices
        self._size = size
        self._inbox = inbox
        self._reported: dict[str, float] = dict(store.read("SELECT instance, at FROM pauses"))
        self._checked_at: object = None

    def charge(self, session: RegisteredSession, credit: int = 0) -> None:
        """Spend one unit of a session's budget for a wake. Best effort.

        :param credit: the units by which the session may exceed its budget.
        """
        record = self._reconciler.cached(session)
        if self._size and record is not None and session.harness:
            with suppress(OSError):
                self._reconciler.edit(session, lambda record: budget.spend(record, self._size + credit, time.time()))

    def refund(self, session: RegisteredSession, woken_at: float) -> None:
        """Give back the unit of a session's wake at this time. Best effort."""
        with suppress(OSError):
            self._reconciler.edit(session, partial(budget.refund, woken_at=woken_at))

    def change(self, action: str, instance: str) -> list[RegisteredSession]:
        """Pause or resume the running session with this ID, or every running agent if the ID is ``""``.

        Return the sessions. *Errors*: BadRequest, Unavailable, FolderError.
        """
        actions: dict[str, Callable[[Record], None]] = {
            "pause": partial(budget.pause, now_s=time.time()),
            "resume": budget.resume,
        }
        if action not in actions:
            raise BadRequest("pause: 'action' must be pause or resume")
        self._reconciler.run()  # a session may have just started
        chosen = [
            session
            for session in self._instances.running()
            if (str(session.instance) == instance if instance else session.harness) and self._instances.is_live(session)
        ]
        try:
            changed = [session for session in chosen if self._reconciler.edit(session, actions[action])]
        except OSError as error:
            raise FolderError(
                f"cannot {action}: cannot write {error.filename}: {error.strerror}", hint="run 'sotbus doctor'"
            ) from error
        if instance and not chosen:
            raise Unavailable(f"cannot {action} {instance}: it is not running")
        if instance and not changed:
            raise Unavailable(f"cannot {action} {instance}: it has no record", hint="run 'sotbus join' in it")
        return changed

    def report(self) -> list[str]:
        """Store a notice for each session whose budget has newly run out, and return the names of those sessions.

        *Errors*: StoreError; the next call tries again.
        """
        if (version := self._reconciler.version) == self._checked_at:
            return []
        paused = {
            str(session.instance): (session, record.paused_at)
            for session in self._instances.running()
            if (record := self._reconciler.cached(session)) and budget.pause_reason(record, self._size) == budget.SPENT
        }
        times = {instance: at for instance, (_, at) in paused.items()}
        new = [session for instance, (session, at) in paused.items() if self._reported.get(instance) != at]

        def save(database: sqlite3.Connection) -> None:
            database.execute("DELETE FROM pauses")
            database.executemany("INSERT INTO pauses (instance, at) VALUES (?, ?)", times.items())
            for session in new if self._inbox else ():
                self._notices.add(database, self._inbox, *self._notice(session))

        if times != self._reported:
            self._store.change(save)
        self._reported, self._checked_at = times, version
        return [name_of(session) for session in new]

    def _notice(self, session: RegisteredSession) -> tuple[str, dict[str, object]]:
        name = name_of(session)
        text = (
            f"{name} is paused: mail woke it so often that its budget of {self._size} wakes ran out. It may be in a "
            f"loop with another agent. Its mail is still filed. To let it go on, "
            f"{budget.how_to_resume(session.handle or str(session.instance))} on its box."
        )
        fields = {"kind": "paused", "session": str(session.instance), "name": name, "reason": budget.SPENT}
        return text, {**fields, "notified": bool(self.on_paused)}


def name_of(session: RegisteredSession) -> str:
    """Return a session's handle or label, or else its ID."""
    return session.handle or session.label or str(session.instance)
