"""The loop that wakes idle sessions with unread mail, and the stored history of each session's last wake.

The history keeps a restarted node from repeating a wake. It also shows if a waker has typed a prompt into a terminal
and has yet to press Enter.
"""

from __future__ import annotations

import json
import math
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.record import BLOCKED, WORKING
from sotbus.errors import PluginError, SotbusError
from sotbus.machine.processes import environ_at_start
from sotbus.node.wake.activity import BUSY, REASONS, SUSPENDED
from sotbus.node.wake.mail import holds, request_notice
from sotbus.node.wake.wakers import wake_key, watcher_key
from sotbus.plugin.protocols import WakeOutcome
from sotbus.resolve.local import HERE
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import next_tick
from sotbus.text import ago
from sotbus.wire.results import WakeCheck

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.node.log.log import EventLog
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.store.store import Store
    from sotbus.node.values import Dispatch, Outgoing
    from sotbus.node.wake.activity import Activity
    from sotbus.node.wake.mail import Changes, SessionMail, Waiting
    from sotbus.node.wake.wakers import Watchers
    from sotbus.plugin.protocols import Waker
    from sotbus.resolve.directory import RegisteredSession


PID = "/pid"

LOOK_S = 2.0
"""Seconds between the wake loop's full passes, which find mail that other processes wrote and retry failed wakes."""

PAUSE_S = 0.02
"""Seconds to pause after a check for new mail, so that a burst of messages costs few checks."""

REFUSED_PAUSE_S = 0.25
"""Seconds before a failed wake is retried, so that a stream of mail to an unreachable session causes few attempts."""

ENDED_S = 10.0
"""Seconds between checks for ``sotbus hook wait`` processes whose session has ended.

If more than 100 such processes are waiting, the interval grows in proportion to their number.
"""

AGAIN_S = 600.0
"""Seconds before a session is woken a second time for the same unread mail.

It is also how long a waker that has typed a prompt into a terminal may take to press Enter.
"""

WAKE_S = 30.0
"""Timeout for one call of a waker, in seconds."""

REFUSED_S = 60.0
"""Seconds for which the wakes of a session must keep failing before the reason is logged."""

OBSTACLE_S = 30.0
"""Seconds for which the reason why a session cannot be woken is cached. Asking a waker for it may start a process."""

NO_WAKER = "no waker can reach it"
UNREACHABLE = "nothing can wake it now", "type a prompt into it, or run 'sotbus doctor'"

BUSY_HINTS = {
    WORKING: "it is told of its mail after a tool call, or when its turn ends",
    BLOCKED: "answer it in its own terminal",
}


@dataclass(frozen=True)
class Wake:
    """The record of one wake of a session.

    :param totals: each mailbox's line count at the time, by mailbox name. One extra entry, under the key ``PID``, holds
        the pid of the woken process, so that the wake can be disregarded if the conversation is resumed in another
        process.
    :param at: the time of the wake, in seconds since the epoch.
    :param is_repeat: whether this was the second wake for the same unread mail.
    :param by: the name of the waker that has typed a prompt into the session's terminal and has yet to press Enter. It
        is ``""`` if the wake is complete.
    """

    totals: Mapping[str, int]
    at: float
    is_repeat: bool = False
    by: str = ""


class WakeHistory:
    """The stored last wake of each session, keyed by :func:`wake_key`.

    Any thread may read it. Methods that change it block on the disk.

    *Durability*: a change is synced when its method returns.
    *Errors*: every method that makes a change may raise StoreError.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._last: dict[str, Wake] = {}

    def load(self) -> None:
        """Load the wakes from the store. *Errors*: StoreError."""
        for session, totals, at, is_repeat, by in self._store.read(
            "SELECT session, totals, at, is_repeat, by FROM wakes"
        ):
            self._last[session] = Wake(json.loads(totals), at, bool(is_repeat), by)

    def of(self, session: str) -> Wake | None:
        return self._last.get(session)

    def put(self, session: str, wake: Wake) -> None:
        """Record a session's latest wake.

        The wake is kept in memory even if saving it fails, so that a full disk cannot cause endless wakes.
        """
        values = (session, json.dumps(wake.totals), wake.at, wake.is_repeat, wake.by)
        sql = "INSERT OR REPLACE INTO wakes (session, totals, at, is_repeat, by) VALUES (?, ?, ?, ?, ?)"
        self._last[session] = wake
        self._store.change(lambda database: database.execute(sql, values))

    def forget(self, session: str) -> None:
        """Forget a session's last wake, so that any unread mail counts as new and wakes it again."""
        if session in self._last:

            def work(database: sqlite3.Connection) -> None:
                database.execute("DELETE FROM wakes WHERE session = ?", (session,))

            self._store.change(work)
            del self._last[session]


class WakeLoop:
    """The loop that decides which sessions to wake, and tries the wakers in order.

    :param wakers: pairs of name and waker. The first one that does not refuse handles the wake.
    :param agents: returns the registry's entries.
    """

    def __init__(
        self,
        instances: Instances,
        mail: SessionMail,
        changes: Changes,
        records: WakeHistory,
        watchers: Watchers,
        wakers: Sequence[tuple[str, Waker]],
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        activity: Activity,
        log: EventLog,
        proc: str = "/proc",
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.watchers = watchers
        self.why_not: dict[str, tuple[float, str]] = {}
        self.woken: Counter[str] = Counter()
        self._instances = instances
        self._mail = mail
        self._changes = changes
        self._records = records
        self._wakers = wakers
        self._agents = agents
        self._activity = activity
        self._log = log
        self._proc = proc
        self._clock = clock
        self._threads = trio.CapacityLimiter(4)
        self._due = trio.Event()
        self._pause_s = 0.0
        self._look_at = -math.inf
        self._filed: set[str] = set()  # the paths of mailboxes
        self._changed: set[str] = set()  # the sessions whose changes have not been considered yet
        self._pending: dict[str, float] = {}  # the sessions with unread mail, and when to consider each again
        self._under_way: set[str] = set()
        self._reported: set[str] = set()
        self._obstacles: dict[str, tuple[float, str, str]] = {}

    def filed(self, _: Outgoing, sent: Dispatch) -> None:
        """Schedule a check of the mailbox that a message was just written to, in case its session must be woken."""
        client = self._mail.clients.get(sent.kind) if sent.node == HERE else None
        if client is not None and self._changes.is_read(path := client.folder.inbox(sent.mailbox)):
            self._filed.add(path)
            self._pause_s = PAUSE_S
            self._due.set()

    def look_now(self) -> None:
        """Make the loop check all sessions now, instead of at its next periodic pass. Call this in the trio thread."""
        self._look_at = -math.inf
        self._due.set()

    async def run(self) -> None:
        """Run the loop until cancelled. *Errors*: StoreError."""
        checked_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            while True:
                self._due, pause_s, self._pause_s = trio.Event(), self._pause_s, 0.0
                now, filed, self._filed = trio.current_time(), self._filed, set()
                if now >= checked_at + ENDED_S * max(1, len(self.watchers) / 100):
                    self.watchers.end_without(self._instances.is_live)
                    checked_at = now
                if is_full := now >= self._look_at:
                    self._look_at = next_tick(LOOK_S)
                for session in await run_in_thread(partial(self._to_consider, filed, is_full), self._threads):
                    self._under_way.add(wake_key(session))
                    nursery.start_soon(self._consider, session)
                if pause_s:
                    await trio.sleep(pause_s)
                with trio.move_on_at(self._look_at):
                    await self._due.wait()

    def _to_consider(self, filed: set[str], is_full: bool) -> list[RegisteredSession]:
        """Return the live sessions that may need a wake, because they changed or got mail. This blocks on file I/O.

        :param filed: the paths of the mailboxes that this node has written to since the last call.
        :param is_full: also find mail that other processes wrote, and sessions whose wake is due for a retry.
        """
        self._changed |= self._changes.since_last(filed, by_others=is_full)
        found = []
        for key in self._changed.union(self._pending.copy() if is_full else ()):
            if key in self._under_way:
                continue
            session = self._changes.sessions.get(key)
            if session is None or not self._instances.is_live(session):
                self._pending.pop(key, None)
                self._settled(key)
                with suppress(SotbusError):
                    self._records.forget(key)  # a resumed session needs a new wake
            elif key in self._changed or self._pending.get(key, math.inf) <= self._clock():
                found.append(session)
            self._changed.discard(key)
        return found

    async def _consider(self, session: RegisteredSession) -> None:
        """Wake one session if a wake is due. Errors are recorded as the reason for not waking it."""
        key = wake_key(session)
        self._pending[key] = 0.0
        try:
            try:
                await self._wake(session, key)
            except (SotbusError, OSError) as error:
                self._refused(session, key, str(error))
            if key in self.why_not:
                await trio.sleep(REFUSED_PAUSE_S)
        finally:
            self._under_way.discard(key)
        if key in self._changed:
            self._due.set()

    async def _wake(self, session: RegisteredSession, key: str) -> None:
        last, pid = self._records.of(key), session.process.pid if session.process else 0
        if last is not None and last.totals.get(PID, pid) != pid:
            last = None  # the conversation was resumed
        agents = await self._agents()
        waiting = await self._waiting(session, last, agents)
        if waiting is None:
            if session.handle and not holds(session, session.handle, agents):
                self._pending[key] = self._clock() + LOOK_S  # the registry may be about to name this session
            else:
                self._pending.pop(key, None)
            self._settled(key)
            await run_in_thread(partial(self._records.forget, key), self._threads)
            return
        if last is not None and not self._is_due(last, waiting):
            self._pending[key] = math.inf if last.is_repeat else last.at + AGAIN_S
            return
        why = await run_in_thread(partial(self._hold_back, session, waiting, agents), self._threads)
        if why:
            self._refused(session, key, why)
            return
        totals = {**waiting.totals, PID: pid}
        is_again = last is not None and not waiting.is_new
        owed_to = last.by if last is not None and is_again and self._clock() - last.at < AGAIN_S else ""
        is_repeat = last is not None and is_again and (last.is_repeat or not owed_to)
        why = NO_WAKER
        for name, waker in self._wakers:
            if owed_to and name != owed_to:
                continue  # only the waker that began this wake may finish it
            if await self._waiting(session, last, agents) is None:  # read meanwhile
                return
            try:
                outcome = await self._ask(waker, session, waiting.count, is_owed=owed_to == name)
            except PluginError as error:  # the plugin is faulty, so try the next waker
                why = str(error)
                continue
            if outcome is WakeOutcome.OWED:
                if owed_to != name:
                    await self._put(key, Wake(totals, self._clock(), is_repeat, name))
                    await self._wake(session, key)
                return
            if outcome is WakeOutcome.WOKEN:
                await self._put(key, Wake(totals, self._clock(), is_repeat))
                self._settled(key)
                self.woken[name] += 1
                self._log.info("woken", address=str(session.instance), plugin=name, count=waiting.count)
                return
            if outcome is WakeOutcome.HELD:
                break
        self._refused(session, key, why)

    async def _put(self, key: str, wake: Wake) -> None:
        await run_in_thread(partial(self._records.put, key, wake), self._threads)

    async def _waiting(
        self, session: RegisteredSession, last: Wake | None, agents: Mapping[str, Any]
    ) -> Waiting | None:
        woken = last.totals if last is not None else {}
        return await run_in_thread(partial(self._mail.waiting, session, woken, agents), self._threads)

    def _hold_back(self, session: RegisteredSession, waiting: Waiting, agents: Mapping[str, Any]) -> str:
        """Return the reason why a session must not be woken now, or ``""`` if it may be. This blocks on file I/O.

        If there is a reason, also ask the hook that runs after the session's tool calls to announce the mail.
        """
        record = self._mail.record(session)
        why = self._activity.why_busy(session, record, Entry.find(agents, session.handle))
        if why and record is not None:
            request_notice(record, waiting)
        return why

    def _is_due(self, last: Wake, waiting: Waiting) -> bool:
        if waiting.is_new:
            return True
        is_old = self._clock() - last.at >= AGAIN_S
        return not last.is_repeat if is_old else bool(last.by)

    async def _ask(self, waker: Waker, session: RegisteredSession, unread: int, *, is_owed: bool) -> WakeOutcome:
        """Ask one waker to wake a session, and return the outcome. If it times out, return HELD (try again later).

        :param is_owed: whether this waker has already typed a prompt into the session's terminal, and has yet to press
            Enter.
        """
        recipient, _ = await self._recipient(waker, session)
        with trio.move_on_after(WAKE_S):
            return await waker.wake({**recipient, "owed": "1" if is_owed else ""}, unread)
        return WakeOutcome.HELD

    async def _recipient(self, waker: Waker, session: RegisteredSession) -> tuple[dict[str, str], bool]:
        """Build the dict that describes a session to a waker.

        Also return whether the waker's ``facts`` method found anything, such as a tmux pane, in the session's
        environment variables.
        """
        process = session.process
        environ: dict[str, str] = {}
        if process is not None and not (session.shared and session.harness):  # a shared environment may be another's
            environ = await run_in_thread(partial(environ_at_start, process.pid, self._proc), self._threads)
        facts = waker.facts(environ)
        recipient = {
            **facts,
            "watcher": watcher_key(session),
            "session": wake_key(session),
            "handle": session.handle,
            "address": str(session.instance),
            "harness": session.harness,
            "conversation": session.conversation,
            "pid": str(process.pid) if process is not None else "",
        }
        return recipient, bool(facts)

    async def check(self) -> list[WakeCheck]:
        """Report for each live interactive agent whether it could be woken."""
        found = []
        for session in self._instances:
            if not (session.harness and session.process and self._instances.is_live(session)):
                continue
            record = await run_in_thread(partial(self._mail.record, session), self._threads)
            if record is not None and not record.interactive:
                continue
            agents = await self._agents()
            why_busy = partial(self._activity.why_busy, session, record, Entry.find(agents, session.handle))
            busy, name = await run_in_thread(why_busy, self._threads), str(session.instance)
            row = WakeCheck(id=name, handle=session.handle, harness=session.harness, pid=session.process.pid, busy=busy)
            found.append(row)
            try:
                await self._waiting(session, None, agents)
                row.update(waker=await self._first_waker(session, record.transcript if record else ""))
            except SotbusError as error:
                row.update(problem=str(error), hint=error.hint)
        return found

    async def explain(self, session: RegisteredSession, state: str, deadline: float) -> tuple[str, str]:
        """Explain why a live session has not read its mail. Return the reason and a hint, which may be empty.

        :param state: the session's displayed state, such as ``working`` or ``blocked``. It is needed because the agent
            program may report only "busy", both for work and for waiting at a dialog.
        :param deadline: a time on trio's clock. Until then, the wakers may be asked why they cannot reach the session.
            After it, their last answer or a general reason is used.
        """
        if state == SUSPENDED:
            return "its process is suspended", "run 'fg' in its terminal"
        key = wake_key(session)
        _, why = self.why_not.get(key, (0, ""))
        if not why:
            if (last := self._records.of(key)) is not None:
                return f"woken {ago(int(self._clock() - last.at))}, but has not read its mail", ""
            return "about to be woken", ""
        if why in (BUSY, *REASONS.values()) and state in REASONS:
            return f"not woken: {REASONS[state]}", BUSY_HINTS[state] if session.harness else ""
        if why != NO_WAKER:
            return f"not woken: {why}", ""
        if not session.harness:
            return "not woken: not an agent", "it reads its mail with 'sotbus poll'"
        at, problem, hint = self._obstacles.get(key, (-math.inf, *UNREACHABLE))
        if at + OBSTACLE_S < trio.current_time() < deadline:
            self._obstacles[key] = trio.current_time(), problem, hint
            record = self._mail.last_record(session)
            with trio.move_on_after(1.0):
                try:
                    await self._first_waker(session, record.transcript if record else "")
                    problem, hint = UNREACHABLE
                except SotbusError as error:
                    problem, hint = str(error), error.hint
                self._obstacles[key] = trio.current_time(), problem, hint
        return f"not woken: {problem}", hint

    async def _first_waker(self, session: RegisteredSession, transcript: str) -> str:
        """Return the name of the first waker that could reach a session, or ``""``.

        *Errors*: SotbusError from a waker that applies to the session but cannot wake it.
        """
        for name, waker in self._wakers:
            recipient, has_facts = await self._recipient(waker, session)
            reaches = await waker.check({**recipient, "transcript": transcript}) if hasattr(waker, "check") else True
            if reaches or (reaches is None and has_facts):
                return name
        return ""

    def _settled(self, key: str) -> None:
        self.why_not.pop(key, None)
        self._reported.discard(key)
        self._obstacles.pop(key, None)

    def _refused(self, session: RegisteredSession, key: str, why: str) -> None:
        """Record why a session was not woken. Log the reason once its wakes have failed for ``REFUSED_S`` seconds.

        The reason is logged only once, even if the wakes keep failing.

        :param key: the session's :func:`wake_key`.
        """
        now = self._clock()
        since, before = self.why_not.get(key, (now, ""))
        self.why_not[key] = since, why
        if before and now - since >= REFUSED_S and key not in self._reported:
            self._reported.add(key)
            self._log.info("not woken", address=str(session.instance), reason=why)
