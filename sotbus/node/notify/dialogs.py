"""Detection of the sessions that have waited at a dialog for a long time.

A pass uses the cached session records. It reads a session's files only when the session has run no hook for minutes.
Once it has found a session idle, it does not read them again before the next hook.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.comm.session.record import BLOCKED, IDLE
from sotbus.errors import SotbusError
from sotbus.node.pauses import name_of
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import tick

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.session.record import Record
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.wake.status import Statuses
    from sotbus.resolve.directory import RegisteredSession

BLOCKED_S = 300.0
"""Seconds at a dialog after which the person is notified."""

PASS_S = 10.0
"""Seconds between passes."""

RECHECK_S = 120.0
"""Seconds between two reads of a session's state. No hook reports that a dialog was answered, and some open without."""


class Dialog(NamedTuple):
    """A dialog at which a session has waited for ``length_s`` seconds.

    :param is_confirmed: whether the agent program's own files show the dialog. Otherwise only a hook has reported that
        it opened, and the session may be running a long call that the person has approved.
    """

    name: str
    length_s: float
    is_confirmed: bool


@dataclass(slots=True)
class _Silence:
    """The time since a session's last hook.

    :param blocked_at: since when the session has been at a dialog, or None if it was not when last checked.
    """

    active_at: float
    check_at: float
    blocked_at: float | None = None
    is_reported: bool = False


class DialogWatch:
    """The detector of sessions that have been at a dialog for ``BLOCKED_S`` seconds. It reports each dialog once.

    :param cached: returns a session's record without I/O.
    """

    def __init__(
        self,
        instances: Instances,
        cached: Callable[[RegisteredSession], Record | None],
        statuses: Statuses,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._instances = instances
        self._cached = cached
        self._statuses = statuses
        self._clock = clock
        self._silences: dict[object, _Silence] = {}

    async def run(self, report: Callable[[Dialog], object]) -> None:
        """Call ``report`` with each result of :meth:`find_new`, until cancelled."""
        thread = trio.CapacityLimiter(1)
        while True:
            for dialog in await run_in_thread(self.find_new, thread):
                report(dialog)
            await tick(PASS_S)

    def find_new(self) -> list[Dialog]:
        """Return the dialogs to report now. This blocks on file I/O."""
        now, silences, found = self._clock(), {}, []
        for session in self._instances.running():
            if not session.harness or (record := self._cached(session)) is None:
                continue
            key: object = session.key
            silence = self._silences.get(key)
            if silence is None or silence.active_at != record.active_at:
                at = record.active_at
                is_blocked = record.activity == BLOCKED
                silence = _Silence(at, at + BLOCKED_S, at) if is_blocked else _Silence(at, at + RECHECK_S)
            silences[key] = silence
            if now >= silence.check_at:
                silence.check_at = now + RECHECK_S
                with suppress(SotbusError, OSError):  # the next check tries again
                    if dialog := self._check(session, record, silence, now):
                        found.append(dialog)
        self._silences = silences
        return found

    def _check(self, session: RegisteredSession, record: Record, silence: _Silence, now: float) -> Dialog | None:
        """Read a session's state, and update ``silence``. Return the session's dialog if it must be reported now."""
        if not self._instances.is_live(session):
            return None
        status = self._statuses.status(session, {}, is_fresh=False)
        state = status.doing
        if state != BLOCKED:
            silence.blocked_at, silence.is_reported = None, False
            if state == IDLE and not record.running:  # a subagent's dialog does not change the record
                silence.check_at = math.inf
        elif silence.blocked_at is None:
            silence.blocked_at, silence.check_at = now, now + BLOCKED_S
        elif not silence.is_reported:
            silence.is_reported = True
            return Dialog(name_of(session), now - silence.blocked_at, status.is_confirmed)
        return None
