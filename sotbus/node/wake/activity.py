"""Detection of whether a session is idle, and so may be woken.

The sources, in order of preference, are the agent program's own status files, the reports of its hooks, and the work
state that the agent declared in the registry.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, NamedTuple

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.budget import pause_reason
from sotbus.comm.session.record import BLOCKED, IDLE, WORKING
from sotbus.machine.processes import environ_at_start, is_stopped
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.comm.session.record import Record
    from sotbus.machine.process_watch import Processes
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.plugin.protocols import HarnessSession
    from sotbus.resolve.directory import RegisteredSession

STOP_S = 60.0
"""Seconds for which a session is not woken after its end-of-turn hook has set ``stop_at`` in its registry entry."""

TURN_S = 180.0
"""Seconds for which a hook's or agent's report that a session is busy is trusted.

The limit applies if the agent program cannot confirm the report, because the end of a turn can go unreported.
"""

REASONS = {WORKING: "working", BLOCKED: "waiting for user input"}
BUSY = "agent reports busy"

SUSPENDED = "suspended"
"""The state of a session whose process is stopped, as by Ctrl-Z. It is also shown as the reason for not waking it."""

PAUSED = "paused"
"""The state of a session that only the person can wake; see :mod:`sotbus.comm.session.budget`."""


class Hold(NamedTuple):
    """A reason for not waking a session now, and what may end it besides a change of its record or registry entry.

    :param until: the time at which it ends by itself, in seconds since the epoch.
    :param file: the agent program's file that it rests on, or ``""``.
    :param is_polled: whether it can end without a change that the node could see.
    """

    why: str
    until: float = math.inf
    file: str = ""
    is_polled: bool = False


def declared_state(entry: Entry | None) -> str:
    """Return the work state in a registry entry, or ``idle`` if it has no valid one."""
    return entry.state if entry is not None and entry.state in (WORKING, BLOCKED, "done") else IDLE


class Activity:
    """The detector of whether a session is working, blocked or idle. It reads files, so call it from worker threads.

    :param environ: the node's environment, used if a session's own cannot be read.
    :param budget: the config's ``wake.budget``.
    """

    def __init__(
        self,
        harnesses: Sequence[BaseHarness],
        environ: Mapping[str, str],
        processes: Processes,
        clock: Callable[[], float] = time.time,
        budget: int = 0,
    ) -> None:
        self.budget = budget
        self._harnesses = harnesses
        self._environ = environ
        self._processes = processes
        self._clock = clock

    def hold(self, session: RegisteredSession, record: Record | None, entry: Entry | None) -> Hold | None:
        """Return the reason why a session must not be woken now, or None if it may be."""
        if record is not None and (record.ended or record.instance != str(session.instance)):
            return Hold("conversation ended")
        if record is not None and not record.interactive:
            return Hold("non-interactive run")
        if self._is_suspended(session):
            return Hold(SUSPENDED, is_polled=True)
        (busy, file), now = self._harness_status(session, record), self._clock()
        if busy is not None:
            # A harness counts background subagents as work, even though the main agent is at its prompt.
            only_subagents = record is not None and record.activity == IDLE and bool(record.running)
            return Hold(BUSY, file=file, is_polled=not file) if busy and not only_subagents else None
        if record is not None and record.activity:
            until = record.active_at + TURN_S
            return Hold(REASONS[record.activity], until, file) if record.activity in REASONS and now < until else None
        if entry is None:
            return None
        if entry.state in REASONS and not (session.shared and entry.status_at < message.stamp(now - TURN_S)):
            return Hold(REASONS[entry.state], file=file, is_polled=session.shared)
        is_ending = message.stamp(now - STOP_S) <= entry.stop_at <= message.stamp(now + 1)
        return Hold("finishing its turn", is_polled=True) if is_ending else None

    def state(
        self,
        session: RegisteredSession,
        record: Record | None,
        entry: Entry | None,
        shown: HarnessSession | None,
    ) -> str:
        """Return the state to display for a live session: that of :meth:`work_state`, or ``paused``.

        A paused session that is blocked or suspended is shown as such, because resuming it would not help.
        """
        state = self.work_state(session, record, entry, shown)
        return PAUSED if state not in (BLOCKED, SUSPENDED) and pause_reason(record, self.budget) else state

    def work_state(
        self,
        session: RegisteredSession,
        record: Record | None,
        entry: Entry | None,
        shown: HarnessSession | None,
    ) -> str:
        """Return what a live session is doing, such as ``working``, ``blocked`` or ``idle``.

        If an agent set ``blocked`` or ``done`` with ``sotbus status``, that state is still shown after its turn ends.
        The state does not keep the agent from being woken.

        :param shown: what the agent program's own files say about the session, or None if they do not list it.
        """
        if self._is_suspended(session):
            return SUSPENDED
        declared = declared_state(entry)
        reported = (record.activity if record is not None else "") or declared
        busy, waiting = (shown.busy, shown.waiting) if shown else (None, None)
        if waiting or (busy and waiting is False and reported == BLOCKED):  # no hook reports that a dialog is answered
            return BLOCKED if waiting else WORKING
        if busy is None and reported in REASONS:
            busy, _ = self._harness_status(session, record)
        if busy is False and reported in REASONS:  # the turn was interrupted, which no hook reports
            return IDLE
        if busy or reported in REASONS:
            return BLOCKED if BLOCKED in (reported, declared) else WORKING
        return IDLE if declared == WORKING else declared

    def shown(self, session: RegisteredSession) -> HarnessSession | None:
        """Return what the agent program's own files say about one session, or None if they do not list it."""
        harness = next((harness for harness in self._harnesses if harness.name == session.harness), None)
        if harness is None or self._processes.is_contained(session.process):
            return None
        pid = session.process.pid if session.process else 0
        for shown in harness.sessions_of(environ_at_start(pid, self._processes.proc) or self._environ, pid):
            is_named = shown.conversation.lower() in (session.instance.uuid, session.native.lower())
            if is_named or harness.one_process_each:
                return shown
        return None

    def _is_suspended(self, session: RegisteredSession) -> bool:
        pid = self._processes.locate(session.process) if session.process else 0
        return bool(pid) and is_stopped(pid, self._processes.proc)

    def _harness_status(self, session: RegisteredSession, record: Record | None) -> tuple[bool | None, str]:
        """Return whether the agent program's own files show a session as busy, or None if they do not say.

        Also return the path of the file that was read, if it is known.
        """
        if (shown := self.shown(session)) is not None:
            return shown.busy, shown.path
        for harness in self._harnesses:
            if harness.name == session.harness and record is not None and record.transcript:
                return harness.is_busy(record.transcript), record.transcript
        return None, ""
