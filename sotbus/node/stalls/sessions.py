"""The stalls of sessions, and the choice of which sessions to look at.

A session's facts cost file reads. So one that is idle or has ended, with nothing waiting for it, is looked at again
only when its record or its mailboxes change. The mailboxes are checked here, and not by the wake loop, because a fault
of that loop must be reported too.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.mail import Mailbox
from sotbus.comm.session.status import IN_TURN, NEVER, PAUSED, judge
from sotbus.errors import SotbusError
from sotbus.files import file_version
from sotbus.node.expect.answers import make_awaited_check
from sotbus.node.stalls import rules
from sotbus.node.stalls.stall import Stall
from sotbus.node.stalls.unread import Unread, filed_at, read_unread
from sotbus.node.tasks import Step
from sotbus.resolve.local import HANDLE, SUBAGENT
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping

    from sotbus.comm.session.record import Record
    from sotbus.node.expect.table import ExpectationTable
    from sotbus.node.jobs.table import JobTable
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.notices import Notices
    from sotbus.node.sessions.endings import Endings
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.sessions.subagents import Children
    from sotbus.node.sessions.successors import Successors
    from sotbus.node.wake.mail import SessionMail
    from sotbus.node.wake.status import Statuses
    from sotbus.resolve.directory import RegisteredSession

RECHECK_S = 60.0
"""Seconds between looks at an active or troubled agent. No hook reports an answered dialog, and some open without."""

RECHECKS = 100
"""Number of sessions with waiting work above which that interval grows in proportion, up to ``SWEEP_S``."""

SWEEP_S = 300.0
"""Seconds between two checks of the other sessions' mailboxes. Mail is reported only when it is twice as old."""

FILING_S = 10.0
"""Seconds between looks at an ended session for which a notice, such as its job's result, is not filed yet."""

ASK_S = 3.0
"""Seconds that a pass spends on asking the wakers why they do not reach a session."""


@dataclass(slots=True)
class _Watched:
    """The watch's state for one session. ``check_at`` is on trio's clock, and ``looked_at`` on the wall clock.

    :param run: its process, or how that has ended. ``changed_at`` is the date at which that was seen to change.
    :param left_work: whether it has had a job or a question open since that process ended.
    :param boxes: the versions of its mailboxes and cursors at the last look. ``unread`` was read from those.
    :param stalls: at first one without a cause, so that an episode from before a restart is not taken to be over.
    """

    session: RegisteredSession
    stalls: tuple[Stall, ...] = ()
    check_at: float = -NEVER
    looked_at: float = 0.0
    run: object = None
    changed_at: float = 0.0
    left_work: bool = False
    record: Record | None = None
    boxes: object = ()
    unread: Unread | None = None


class SessionStalls:
    """The source of the stalls of this node's sessions.

    :param agents: returns the registry's entries.
    :param sessions_version: returns a value that changes with any session's record or ending, and when a job ends.
    """

    def __init__(
        self,
        instances: Instances,
        children: Children,
        successors: Successors,
        endings: Endings,
        statuses: Statuses,
        mail: SessionMail,
        jobs: JobTable,
        expected: ExpectationTable,
        notices: Notices,
        receipts: Receipts,
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        sessions_version: Callable[[], object],
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._instances = instances
        self._children = children
        self._successors = successors
        self._statuses = statuses
        self._mail = mail
        self._jobs = jobs
        self._expected = expected
        self._notices = notices
        self._receipts = receipts
        self._agents = agents
        self._endings = endings
        self._sessions_version = sessions_version
        self._clock = clock
        self._watched: dict[str, _Watched] = {}
        self._version: object = None
        self._listed: object = None
        self._jobs_version = jobs.version
        self._check_at = self._sweep_at = -NEVER
        self._stalls: list[Stall] = []
        self._unread_by: list[RegisteredSession] = []
        self._thread = trio.CapacityLimiter(1)

    async def find(self, urgent: Collection[str]) -> list[Stall]:
        if self._thread.borrowed_tokens:
            raise SotbusError("the last look at the sessions has not ended")
        version = self._successors.version, self._sessions_version()
        now = trio.current_time()
        if version != self._version or now >= min(self._check_at, self._sweep_at) or self._watched.keys() & urgent:
            agents = await self._agents()
            with trio.move_on_after(ASK_S):
                await self._statuses.ask_wakers(self._unread_by, max_age_s=SWEEP_S)
            await run_in_thread(partial(self._update, agents, urgent, now), self._thread)
            self._version = version
        return self._stalls

    def _update(self, agents: Mapping[str, Any], urgent: Collection[str], now: float) -> None:
        """Look at the sessions that are due. This blocks on file I/O."""
        is_sweep = now >= self._sweep_at
        self._follow_sessions(now)
        self._follow_jobs(now)
        open_work, unfiled = None, cache(self._notices.pending_targets)
        for name, watched in self._watched.items():
            if is_sweep and now < watched.check_at and self._boxes(watched.session, agents) != watched.boxes:
                watched.check_at = now
            if now >= watched.check_at or name in urgent:
                open_work = self._open_work() if open_work is None else open_work
                watched.check_at = now + RECHECK_S
                with Step(f"session {name}", SotbusError, OSError):  # the next look tries again
                    watched.unread = None if name in urgent else watched.unread  # mail may have expired
                    is_filing = not watched.session.process and name in unfiled()  # before its mailboxes are read
                    wait_s = self._look(watched, agents, open_work[name])
                    watched.check_at = now + (FILING_S if is_filing else wait_s)
                    if is_filing and not watched.stalls:  # that notice may continue a dismissed episode
                        watched.stalls = (Stall(name),)
        troubled = [watched for watched in self._watched.values() if watched.stalls]
        self._stalls = [stall for watched in troubled for stall in watched.stalls]
        self._unread_by = [watched.session for watched in troubled if watched.stalls[-1].family == rules.MAIL]
        self._check_at = min((watched.check_at for watched in self._watched.values()), default=NEVER)
        if is_sweep:
            self._sweep_at = now + SWEEP_S

    def _follow_sessions(self, now: float) -> None:
        """Schedule a look at each session that has come, gone or done something. No I/O."""
        if self._listed != (version := (self._successors.version, self._endings.version)):
            by_use = sorted(self._instances, key=lambda session: (bool(session.process), session.seen))
            sessions = {str(session.instance): session for session in by_use}
            self._watched = {name: self._follow(name, session, now) for name, session in sessions.items()}
            self._listed = version
        for watched in self._watched.values():
            if watched.session.process and (record := self._mail.last_record(watched.session)) is not watched.record:
                is_due = watched.record is None or (record is not None and record.paused != watched.record.paused)
                # The person sees such a stall in 'sotbus top', and may just have removed its cause.
                is_due |= any(self._clock() >= stall.counts_from + stall.patience_s for stall in watched.stalls)
                watched.check_at = now if is_due else min(watched.check_at, now + RECHECK_S)
                watched.record = record

    def _follow_jobs(self, now: float) -> None:
        """Schedule a look at the stalled sessions that have ended, if a job may have been cancelled or forgotten."""
        if self._jobs_version != self._jobs.version:
            self._jobs_version = self._jobs.version
            for watched in self._watched.values():
                if any(stall.work for stall in watched.stalls):
                    watched.check_at = now
                    watched.unread = None

    def _follow(self, name: str, session: RegisteredSession, now: float) -> _Watched:
        watched = self._watched.get(name) or _Watched(session, (Stall(name),))
        ending = self._endings.get(session)
        if watched.run != (
            run := (session.process, ending and (ending.how, ending.at), self._successors.moved_to(name))
        ):
            watched.check_at, watched.changed_at = now, self._clock() if watched.run else 0.0
        watched.session, watched.run = session, run
        return watched

    def _look(self, watched: _Watched, agents: Mapping[str, Any], open_work: Counter[str]) -> float:
        """Update a session's stalls, and return the seconds until the next look. *Errors*: SotbusError, OSError."""
        session, now = watched.session, self._clock()
        if (boxes := self._boxes(session, agents)) != watched.boxes:
            watched.boxes, watched.unread = boxes, None
        facts = self._statuses.facts(session, agents, checks_mail=True)
        status, record = judge(facts, now), facts.record
        watched.left_work = not facts.is_alive and (watched.left_work or open_work.total() > 0)
        stalls: list[Stall] = []
        if node := self._successors.moved_to(str(session.instance)):
            stalls += self._left_behind(watched, node, agents)
        elif self._is_replaced(session):
            watched.unread = None  # passing mail on does not change its mailbox
            if not facts.is_alive:
                stalls += rules.replaced_stalls(session, status, self._unread(watched, agents))
        elif not facts.is_alive and session.harness:
            unread = self._unread(watched, agents)
            stalls += rules.ended_stalls(session, facts, now, unread, open_work, watched.left_work)
        elif not facts.is_alive or status.obstacle == PAUSED:
            stalls += rules.unread_reply(session, status, self._unread(watched, agents))
        elif session.harness:
            count, mail_at = self._waiting(session, agents)
            if facts.is_stopped and (more := self._read(session, self._subagent_mailboxes(session))).counts:
                count, mail_at = count + more.counts.total(), min(mail_at or NEVER, more.since())
            stalls += rules.running_stalls(session, facts, now, count, mail_at, watched.looked_at)
        watched.stalls, watched.looked_at = tuple(stalls), now
        if not facts.is_alive:
            return SWEEP_S if stalls else NEVER
        # A turn can fail without a hook, so one that the record still shows is followed even if it seems to be over.
        is_in_turn = record is not None and (record.activity in IN_TURN or bool(record.running))
        is_active = is_in_turn or status.doing in IN_TURN or facts.is_stopped
        recheck_s = min(RECHECK_S * max(1, len(self._stalls) / RECHECKS), SWEEP_S)
        return recheck_s if stalls or (session.harness and is_active) else NEVER

    def _left_behind(self, watched: _Watched, node: str, agents: Mapping[str, Any]) -> list[Stall]:
        """Return the stall of a conversation that has moved. A handle that it holds there is not this node's."""
        session, moved_at = watched.session, watched.changed_at
        for box in reversed(self._mail.mailboxes(session, agents)):
            is_here = not box.owner or Entry.find_or_empty(agents, box.owner).is_on(self._instances.processes.host)
            if is_here and (
                stalls := [*rules.moved_stalls(session, node, moved_at, self._read(session, [box]), box.owner or "")]
            ):
                return stalls
        return []

    def _is_replaced(self, session: RegisteredSession) -> bool:
        """Check whether another conversation stands for this one, as after ``/clear``."""
        current = self._successors.current(name := str(session.instance))
        return current != name and (current != session.instance.uuid or self._successors.is_live(current))

    def _mailboxes(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[Mailbox]:
        """Return a session's mailboxes, with that of a handle which its end released and nobody has taken since."""
        boxes, handle = self._mail.mailboxes(session, agents), session.handle
        holders = self._instances.with_id(Entry.find_or_empty(agents, handle).instance)
        is_free = handle not in agents or any(map(self._endings.has_lost_name, holders))  # as a one-shot run has
        is_released = handle and is_free and not session.process and self._endings.get(session)
        if is_released and not self._endings.has_lost_name(session):
            boxes.append(Mailbox(self._mail.clients[HANDLE], handle))
        return boxes

    def _subagent_mailboxes(self, session: RegisteredSession) -> list[Mailbox]:
        """Return the mailboxes of the subagents that are in a turn. The others' mail moves to the session."""
        active = (child for child in self._children.get(session.instance, ()) if child.active)
        return [Mailbox(self._mail.clients[SUBAGENT], f"{child.parent}/{child.agent_id}") for child in active]

    def _boxes(self, session: RegisteredSession, agents: Mapping[str, Any]) -> object:
        """Return a value that changes when one of a session's mailboxes is written or read."""
        return tuple(
            (version, file_version(box.client.folder.cursor(box.key)))
            for box in self._mailboxes(session, agents)
            if (version := file_version(box.path))
        )

    def _unread(self, watched: _Watched, agents: Mapping[str, Any]) -> Unread:
        if watched.unread is None and watched.boxes:
            watched.unread = self._read(watched.session, self._mailboxes(watched.session, agents), is_running=False)
        return watched.unread or Unread()

    def _read(self, session: RegisteredSession, boxes: list[Mailbox], *, is_running: bool = True) -> Unread:
        name, receipts = str(session.instance), self._receipts
        was_passed = receipts.passed.has if self._successors.has_link(name) else None
        tracked = cache(self._jobs.ids)
        return read_unread(
            boxes,
            is_awaited=make_awaited_check(self._expected, receipts.node, name),
            was_passed=was_passed,
            now_s=self._clock(),
            is_forgotten=lambda node, job: node == receipts.node and job not in tracked(),
            with_all_replies=is_running,
        )

    def _waiting(self, session: RegisteredSession, agents: Mapping[str, Any]) -> tuple[int, float]:
        """Return the number of a running agent's unread messages, and the time of the first that would wake it."""
        try:
            waiting = self._mail.waiting(session, {}, agents)
        except SotbusError:  # its status says so, and the mailbox may hold any mail
            return 0, session.since
        return (waiting.count, filed_at(waiting.since)) if waiting is not None else (0, 0.0)

    def _open_work(self) -> defaultdict[str, Counter[str]]:
        """Count the unfinished jobs and the open expectations of each session."""
        found: defaultdict[str, Counter[str]] = defaultdict(Counter)
        for (name, noun), count in Counter(self._each_open()).items():
            found[self._successors.current(name)][noun] += count
        return found

    def _each_open(self) -> Iterator[tuple[str, str]]:
        yield from ((job.recipient, "unfinished job") for job in self._jobs.outstanding())
        yield from ((each.asker.partition("/")[0], "open question") for each in list(self._expected.open.values()))
