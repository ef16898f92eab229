"""The periodic upkeep of a node's session tables, message index and old records."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.core.send.repeats import Repeats
from sotbus.core.wake.loop import LOOK_S
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick
from sotbus.machine.times import DAY_S
from sotbus.state.store.store import KEPT_S
from sotbus.state.tasks import TaskStep
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.node.state import State

SAVED_EVERY_S = 60.0
"""Seconds between saves of the sessions' last-call times, and between updates of the message index."""


def _unpark_from_thread(token: trio.lowlevel.TrioToken, waiting: trio.lowlevel.ParkingLot) -> None:
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(waiting.unpark_all)


class Upkeep:
    """The background tasks that keep a node's state current."""

    def __init__(self, state: State, repeats: Repeats) -> None:
        self._state = state
        self._repeats = repeats

    async def reconcile(self) -> None:
        """Periodically update the node's session tables from the sessions' record files, until cancelled."""
        thread = trio.CapacityLimiter(1)  # not shared, since the comm folder may hang
        while True:
            await tick(LOOK_S)
            with TaskStep("sessions", SotbusError):  # a full disk, say: hooks report it, and the next pass retries
                await run_in_thread(self.read_sessions, thread)

    def read_sessions(self) -> None:
        """Make one pass of :meth:`reconcile`. This blocks."""
        self._state.moves.update()
        self._state.reopenings.update()
        self._state.reconciler.run()
        self._state.endings.update()
        self._state.renames.update()
        self._state.sessions.services.read_stops()

    async def run(self) -> None:
        """Do the sessions' periodic upkeep until cancelled. *Errors*: SotbusError.

        Each pass moves the unread mail of finished subagents to their parent sessions. It also marks sessions whose
        process has died as parked (not running, but resumable), removes test sessions left by
        ``sotbus doctor --probe``, and saves the time of each session's last request to the node.
        """
        thread = trio.CapacityLimiter(1)
        while True:
            with TaskStep("subagents' mail", SotbusError):
                await run_in_thread(self._state.hand_over.retry, thread)
            await run_in_thread(self._state.sessions.instances.park_dead, thread)
            with TaskStep("probes", SotbusError):  # the next pass retries
                await run_in_thread(self._state.probes.remove, thread)
            await trio.sleep(SAVED_EVERY_S)
            await run_in_thread(self._state.sessions.instances.save_calls, thread)

    async def remove_ended_programs(self) -> None:
        """Periodically remove the programs that have ended, until cancelled."""
        thread = trio.CapacityLimiter(1)  # not shared, since the comm folder may hang
        while True:
            with TaskStep("ended programs", SotbusError, OSError):  # the next pass retries
                await run_in_thread(self._state.ended_programs.remove, thread)
            await tick(SAVED_EVERY_S)

    async def take_up_messages(self) -> None:
        """Periodically add new messages to the index that finds a message by its ID, until cancelled.

        The index is built from the mailboxes, so a message must be added before it is deleted from its mailbox as old
        mail. A backlog is begun at once.

        *Errors*: StoreError.
        """
        thread = trio.CapacityLimiter(1)  # not shared, since the comm folder may hang
        index = self._state.receipts.index
        token = trio.lowlevel.current_trio_token()
        waiting = trio.lowlevel.ParkingLot()
        index.backlog.on_added = partial(_unpark_from_thread, token, waiting)
        while True:
            with trio.move_on_after(SAVED_EVERY_S):
                await waiting.park()
            await run_in_thread(index.update, thread)

    def expire(self) -> None:
        """Delete expired records and mailboxes. Call this in a thread. *Errors*: StoreError, OSError."""
        state, config = self._state, self._state.setup.config
        remember_s, receipts_s = config.remember_days * DAY_S, config.receipts_days * DAY_S
        self._repeats.expire()
        state.mutes.expire()
        state.receipts.expire(time.time() - receipts_s)
        state.hand_over.remove_old(time.time() - 2 * KEPT_S)
        state.receipts.index.drop_missing(RecipientKind.SUBAGENT)
        state.pruner.expire(remember_s)
        state.sessions.successors.expire(time.time() - remember_s)
        state.receipts.passed.expire(time.time() - remember_s)
        state.moves.expire()
        state.notices.expire(time.time() - receipts_s)
        state.expected.expire(time.time() - 2 * KEPT_S)
        state.jobs.table.expire(time.time() - receipts_s)
        state.jobs.local.remove_leftovers()
