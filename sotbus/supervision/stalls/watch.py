"""The stall watch: it times the stalls that its sources find, and reports each episode once.

To watch another kind of subject, write a :class:`~sotbus.supervision.stalls.stall.StallSource`, and add it in
``wiring.py``.
"""

from __future__ import annotations

import time
from collections import defaultdict
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.client.session.status import NEVER, ObstacleKind
from sotbus.errors import Busy, SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick
from sotbus.state.tasks import TaskStep
from sotbus.supervision.stalls import wording
from sotbus.supervision.stalls.awake import AwakeClock
from sotbus.supervision.stalls.stall import LISTED_S, StallFamily
from sotbus.supervision.stalls.table import FIRST_LOOK, Reported
from sotbus.wire.needs import StallCause

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from sotbus.supervision.notify.notifications import Notifications
    from sotbus.supervision.stalls.copies import NoticeCopies
    from sotbus.supervision.stalls.stall import Stall, StallSource
    from sotbus.supervision.stalls.table import Key, Report, StallTable
    from sotbus.wire import results

TICK_S, PASS_S = 2.0, 10.0
"""Seconds between two passes while sessions are active, and otherwise."""

COPY_EVERY_S = 20.0

WAIT_S = 12.0
"""Seconds that a pass waits for a source or the store, whose mount may hang. Together they stay below ``FROZEN_S``."""

CONFIRM_S = 60.0
"""Seconds for which a stall must have been seen, however old it is, but at most half of its patience.

Old mail looks stuck for a moment when its session is resumed, and every link is down when the node starts.
"""

MERGE_S = 60.0
"""Seconds for which a report waits for other stalls of its cause that are about to be due."""

GROUP_S = 6 * 3600.0
"""Seconds for which a group's notification covers its later members, while it lasts. Usage limits last five hours."""

BACKLOG_S = 600.0
"""Seconds after which the stalls from before an upgrade are reported, all in one notice."""


@dataclass
class _StallEpisode:
    """A stall that has lasted since it was first seen. ``seen_at`` and ``due_at`` are on the :class:`AwakeClock`.

    :param due_at: when the stall's patience runs out.
    :param is_backlog: whether its work has waited since before the node's upgrade.
    :param is_fresh: whether its source answered in the latest pass.
    """

    stall: Stall
    seen_at: float
    due_at: float
    is_backlog: bool = False
    is_fresh: bool = True

    @property
    def confirmed_at(self) -> float:
        return self.seen_at + min(CONFIRM_S, self.stall.patience_s / 2)

    @property
    def report_at(self) -> float:
        return max(self.due_at, self.confirmed_at)

    def is_continued_by(self, stall: Stall) -> bool:
        """Check whether a later finding with the same key belongs to this episode, and so keeps its times."""
        return stall.continues(self.stall.mark) and stall.patience_s == self.stall.patience_s


class StallWatch:
    """The task that reports stalls to the person. Trio thread only.

    :param failing_tasks: returns the stall of the node's tasks, which is listed here but reported by its own watch.
    :param on_notice: called after notices have been stored.
    :param version: returns a value that changes when a session does something.

    *Durability*: a report is filed once, wherever the node is killed. If the store cannot be written, the person is
    notified all the same, and the notice follows.
    """

    def __init__(
        self,
        sources: Sequence[StallSource],
        failing_tasks: Callable[[], list[Stall]],
        table: StallTable,
        copies: NoticeCopies,
        notifications: Notifications,
        node: str,
        on_notice: Callable[[], object],
        version: Callable[[], object],
        clock: Callable[[], float] = time.time,
    ) -> None:
        # The latest result of each source, or None until it has answered once.
        self._findings: dict[StallSource, Sequence[Stall] | None] = dict.fromkeys(sources)
        self._failing_tasks = failing_tasks
        self._table = table
        self._copies = copies
        self._notifications = notifications
        self._node = node
        self._on_notice = on_notice
        self._version = version
        self._clock = AwakeClock(clock)
        self._began_at = self._clock.wall
        self._troubled_at_start: set[str] = set()
        self._episodes: dict[Key, _StallEpisode] = {}
        self._reported = dict(table.saved)
        self._unsaved: list[Report] = []
        self._copy_at = COPY_EVERY_S
        self._has_looked = trio.Event()
        self._looking = trio.Lock()
        self._thread = trio.CapacityLimiter(1)

    def open_stalls(self) -> list[results.OpenStall]:
        """Describe the stalls that have outlasted their patience, and are neither over nor dismissed."""
        return [wording.describe(stall) for stall in self._listed()]

    async def current(self) -> tuple[list[Stall], list[Stall]]:
        """Return the stalls that have been reported, and those that are not due yet.

        After a restart, this waits for the first pass if any was open before.
        """
        has_reports = any(key != FIRST_LOOK for key in self._reported)
        if has_reports and not self._failing_tasks():  # while tasks fail, that pass may never come
            await self._has_looked.wait()
        return self._listed(), [episode.stall for episode in self._unreported()]

    def is_reported(self, subject: str) -> bool:
        """Check whether the person has been told of a subject's present trouble."""
        if not subject or not self._table.inbox:
            return False
        open_subjects = (reported for (reported, _family), row in self._reported.items() if not row.dismissed)
        return subject in open_subjects

    def dismissed(self) -> set[str]:
        """Return the subjects whose present stall has been dismissed."""
        return {episode.stall.subject for episode in self._episodes.values() if self._is_dismissed(episode.stall)}

    async def dismiss(self, subject: str) -> Stall | None:
        """Neither list nor report a subject's stall any more, until new work waits for it. Return it, if any.

        *Errors*: Busy, StoreError; the dismissal then holds in this run, and a later pass stores it.
        """
        async with self._looking:
            await self._gather(subject)  # work that the watch has not seen yet would bring the stall back
            stalls = (episode.stall for episode in self._episodes.values())
            dismissible = next((stall for stall in stalls if stall.subject == subject and stall.work), None)
            if dismissible is not None:
                self._dismiss(dismissible)
            if self._is_still_saving():
                raise Busy("the node's store is slow, so the dismissal is not saved yet", hint="try again")
            await self._save()
            return dismissible

    def _dismiss(self, stall: Stall) -> None:
        self._reported[stall.key] = Reported(stall.mark, stall.group, at=self._clock.wall, dismissed=stall.work)

    def _dismiss_old(self) -> None:
        """Dismiss each stall whose report and newest work are both ``LISTED_S`` old. Undated work never expires."""
        for stall in self._listed():
            if not stall.work_at:
                continue
            last_news_at = max(stall.work_at, self._reported[stall.key].at)
            if self._clock.wall >= last_news_at + LISTED_S:
                self._dismiss(stall)

    def _is_dismissed(self, stall: Stall) -> bool:
        """Check whether a stall was dismissed, and has had no new work since."""
        row = self._reported.get(stall.key)
        if row is None or not stall.work:
            return False
        return stall.work.issubset(row.dismissed)

    def _listed(self) -> list[Stall]:
        """Return the stall of the failing tasks, if any, and the reported stalls that are not dismissed."""
        reported = (episode.stall for episode in self._episodes.values() if self._was_reported(episode))
        return self._failing_tasks() + [stall for stall in reported if not self._is_dismissed(stall)]

    async def run(self) -> None:
        """Make a pass every ``PASS_S``, and at the next tick after a session has done something, until cancelled."""
        seen_version = None
        last_pass_at = -NEVER
        while True:
            await tick(TICK_S)
            version = self._version()
            now = trio.current_time()
            is_pass_due = now >= last_pass_at + PASS_S - TICK_S / 2  # rounded to the nearest tick
            if version != seen_version or is_pass_due:
                seen_version = version
                last_pass_at = now
                async with self._looking:
                    await self.look()

    async def look(self) -> None:
        """Make one pass: ask the sources, report what is due, and copy the notices that are stuck."""
        self._advance_clock()
        await self._gather()
        self._has_looked.set()
        self._postpone_while_disk_fails()
        self._report_backlog()
        self._report_due()
        self._dismiss_old()
        with TaskStep("saving", SotbusError), trio.move_on_after(WAIT_S):  # the next pass tries again
            if not self._is_still_saving():
                await self._save()

    def _advance_clock(self) -> None:
        """Read the clock. After a sleep, confirm each stall again, since the network and the agents need a moment."""
        is_steady = self._clock.read()
        if not is_steady:
            for episode in self._episodes.values():
                episode.seen_at = self._clock.now

    def _postpone_while_disk_fails(self) -> None:
        """Restart the confirmation of the stalls of gone agents and unread mail, if the node cannot write.

        An agent can then record neither that it was resumed, nor that it has read its mail.
        """
        if not any(episode.stall.cause == StallCause.CANNOT_WRITE for episode in self._episodes.values()):
            return
        for episode in self._episodes.values():
            if episode.stall.family == StallFamily.GONE or episode.stall.cause == ObstacleKind.UNREAD:
                episode.seen_at = self._clock.now

    async def _gather(self, *afresh: str) -> None:
        """Update the episodes from the sources, which look afresh at these subjects and at those that are due."""
        urgent = {episode.stall.subject for episode in self._unreported() if self._is_urgent(episode)}
        urgent.update(afresh)
        episodes = {}
        for source in self._findings:
            is_fresh = await self._refresh_findings(source, urgent)
            for stall in self._findings[source] or ():
                if stall.patience_s == NEVER:
                    continue
                episode = self._update_episode(stall)
                episode.is_fresh = is_fresh
                episodes[stall.key] = episode
        self._episodes = episodes
        self._forget_recovered()

    async def _refresh_findings(self, source: StallSource, urgent: Collection[str]) -> bool:
        """Fetch and keep a source's stalls. Return False if it fails or hangs; its last result then stands."""
        with TaskStep(type(source).__name__, SotbusError, OSError), trio.move_on_after(WAIT_S):
            stalls = await source.find(urgent)
            is_first_answer = self._findings[source] is None
            if is_first_answer:
                self._troubled_at_start.update(stall.subject for stall in stalls if stall.cause)
            self._findings[source] = stalls
            return True
        return False

    def _update_episode(self, stall: Stall) -> _StallEpisode:
        """Put a stall into the episode that it continues, or else into a new one. Return that episode."""
        episode = self._episodes.get(stall.key)
        if episode is None:
            return self._new_episode(stall)
        if self._is_dismissed(episode.stall):  # new work gets the whole patience
            return self._new_episode(replace(stall, counts_from=stall.work_at))
        if not episode.is_continued_by(stall):
            return self._new_episode(stall)
        if not stall.since:
            stall = replace(stall, since=episode.stall.since)
        episode.stall = stall
        return episode

    def _new_episode(self, stall: Stall) -> _StallEpisode:
        """Begin to time a stall. The time that the machine was awake since ``counts_from`` comes off its patience."""
        now = self._clock.now
        waited_s = self._clock.since(stall.counts_from) if stall.counts_from else 0.0
        if not stall.since:
            stall = replace(stall, since=self._clock.wall)
        due_at = now + stall.patience_s - waited_s
        return _StallEpisode(stall, seen_at=now, due_at=due_at, is_backlog=self._is_backlog(stall))

    def _forget_recovered(self) -> None:
        """Forget the reports of the subjects that no source finds any more, so that their next stall is reported."""
        troubled: set[str] = set()
        for stalls in self._findings.values():
            if stalls is None:  # this source has never answered, and might find any subject
                return
            troubled.update(stall.subject for stall in stalls)
        kept = {}
        for key, row in self._reported.items():
            subject, _family = key
            may_have_backlog = key == FIRST_LOOK and bool(troubled)
            if subject in troubled or may_have_backlog:
                kept[key] = row
        self._reported = kept

    def _is_urgent(self, episode: _StallEpisode) -> bool:
        if episode.is_backlog:
            return self._clock.now >= BACKLOG_S
        return episode.report_at <= self._clock.now

    def _is_backlog_pending(self) -> bool:
        """Check whether the stalls from before the node's upgrade have yet to be reported."""
        return FIRST_LOOK in self._reported

    def _is_backlog(self, stall: Stall) -> bool:
        """Check whether a stall's work has waited since before the node's upgrade."""
        is_old = stall.subject in self._troubled_at_start or 0 < stall.counts_from < self._began_at
        return self._is_backlog_pending() and is_old and stall.patience_s > 0

    def _was_reported(self, episode: _StallEpisode) -> bool:
        """Check whether this very episode has been reported. A dismissal counts as that, until new work waits."""
        row = self._reported.get(episode.stall.key)
        if row is None:
            return False
        if row.dismissed:
            return self._is_dismissed(episode.stall)
        return episode.stall.continues(row.mark)

    def _unreported(self) -> list[_StallEpisode]:
        return [episode for episode in self._episodes.values() if not self._was_reported(episode)]

    def _report_backlog(self) -> None:
        """Report the stalls from before an upgrade together, once ``BACKLOG_S`` is over and their sources answer."""
        if not self._is_backlog_pending() or self._clock.now < BACKLOG_S:
            return
        backlog = [episode for episode in self._unreported() if episode.is_backlog]
        if not all(episode.is_fresh for episode in backlog):
            return
        del self._reported[FIRST_LOOK]
        if backlog:
            self._report([episode.stall for episode in backlog], is_backlog=True)

    def _report_due(self) -> None:
        """Report the stalls that are due, with one report for those that share a group or a cause."""
        mergeable: defaultdict[Key | str, list[_StallEpisode]] = defaultdict(list)
        for episode in self._unreported():
            awaits_backlog_report = episode.is_backlog and self._is_backlog_pending()
            if episode.is_fresh and not awaits_backlog_report:
                mergeable[_merge_key(episode.stall)].append(episode)
        for episodes in mergeable.values():
            stalls = _due_together(episodes, self._clock.now)
            if stalls:
                self._report(stalls)

    def _report(self, stalls: Sequence[Stall], *, is_backlog: bool = False) -> None:
        """Mark stalls as reported, notify the person, and queue one notice for the next commit.

        There is no notification if a recent one for the stalls' group covers them.
        """
        group_notified_at = 0.0 if is_backlog else self._group_notified_at(stalls[0].group)
        is_covered = bool(group_notified_at)
        notified_at = group_notified_at if is_covered else self._clock.wall
        for stall in stalls:
            self._reported[stall.key] = Reported(stall.mark, stall.group, at=notified_at)
            if not is_covered:
                self._notify(stall)
        for_inbox = [stall for stall in stalls if stall.is_filed]
        if self._table.inbox and for_inbox:
            text, fields = wording.report(for_inbox, self._node, is_backlog=is_backlog)
            is_notified = is_covered or self._notifications.is_on
            self._unsaved.append((text, {**fields, "notified": is_notified}))

    def _notify(self, stall: Stall) -> None:
        """Notify the person of a stall."""
        why = stall.why
        # the jobs of an agent that is gone get no notification of their own
        if stall.family == StallFamily.GONE and stall.waits:
            why += f"; waiting: {stall.waits}"
        self._notifications.stalled(stall.cause, stall.name, why)

    def _group_notified_at(self, group: str) -> float:
        """Return when the person was notified of a group that is still stalled, or 0 if that was not recently."""
        if not group:
            return 0.0
        recent_times = []
        for key, episode in self._episodes.items():
            if not self._was_reported(episode):
                continue
            row = self._reported[key]
            if row.group == group and self._clock.since(row.at) < GROUP_S:
                recent_times.append(row.at)
        return max(recent_times, default=0.0)

    def _is_still_saving(self) -> bool:
        """Check whether the thread is busy with an earlier save, for which its caller has stopped waiting."""
        return self._thread.borrowed_tokens > 0

    async def _save(self) -> None:
        """Store the reports, and then, every ``COPY_EVERY_S``, the copies of stuck notices. *Errors*: SotbusError."""
        if self._unsaved or self._reported != self._table.saved:
            commit = partial(self._commit, dict(self._reported), list(self._unsaved))
            await run_in_thread(commit, self._thread)
            self._on_notice()
        if self._table.inbox and self._clock.now >= self._copy_at:
            self._copy_at = self._clock.now + COPY_EVERY_S
            await self._copy_stuck_notices()

    async def _copy_stuck_notices(self) -> None:
        """Copy the notices that do not reach their recipients to the person's inbox, given the present stalls."""
        covered = set()
        not_reading = set()
        for (subject, family), episode in self._episodes.items():
            if self._covers_copies(episode):
                covered.add(subject)
            if family == StallFamily.MAIL and self._was_reported(episode):
                not_reading.add(subject)
        dismissed_at = {subject: row.at for (subject, _family), row in self._reported.items() if row.dismissed}
        copy = partial(self._copies.copy_due, self._clock, covered, stuck_ids=not_reading, dismissed_at=dismissed_at)
        with TaskStep("copies", SotbusError):
            copy_count = await run_in_thread(copy, self._thread)
            if copy_count:
                self._on_notice()

    def _covers_copies(self, episode: _StallEpisode) -> bool:
        """Check whether an episode's report is the alarm for the notices that wait for its subject."""
        # its time may have begun with much later mail
        if episode.stall.family in (StallFamily.GONE, StallFamily.REPLY):
            is_due_soon = episode.due_at <= self._clock.now + MERGE_S
            return episode.is_backlog or self._was_reported(episode) or is_due_soon
        return episode.stall.notice is None  # the notification of a spent budget says nothing of them

    def _commit(self, reported: Mapping[Key, Reported], reports: Sequence[Report]) -> None:
        self._table.save(reported, reports)
        del self._unsaved[: len(reports)]  # here, since the pass may have stopped waiting


def _merge_key(stall: Stall) -> Key | str:
    """Return a value that is equal for the stalls that may share a report. One with its own notice shares none."""
    if stall.notice:
        return stall.key
    return stall.group or stall.cause


def _due_together(episodes: Sequence[_StallEpisode], now: float) -> list[Stall]:
    """Choose the stalls to report now, among episodes that may share a report. Return none if the report must wait.

    It waits until the first episode is due, and then for any other that is ready within ``MERGE_S`` of that time.
    The members of a group are ready once they are confirmed, even if their own patience has not run out.
    """
    first_due_at = min(episode.report_at for episode in episodes)
    if first_due_at > now:
        return []
    is_group = bool(episodes[0].stall.group)
    ready = []
    for episode in episodes:
        ready_at = episode.confirmed_at if is_group else episode.report_at
        if ready_at <= now:
            ready.append(episode.stall)
        elif ready_at <= first_due_at + MERGE_S:
            return []
    return ready
