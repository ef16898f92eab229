"""The stall watch: it times the stalls that its sources find, and reports each episode once.

To watch another kind of subject, write a :class:`~sotbus.node.stalls.stall.StallSource`, and add it in ``wiring.py``.
"""

from __future__ import annotations

import time
from collections import defaultdict
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.comm.session.record import BLOCKED
from sotbus.comm.session.status import BUDGET, NEVER, UNREAD
from sotbus.errors import Busy, SotbusError
from sotbus.node.stalls import wording
from sotbus.node.stalls.awake import AwakeClock
from sotbus.node.stalls.disk import CANNOT_WRITE
from sotbus.node.stalls.rules import GONE, MAIL
from sotbus.node.stalls.stall import LISTED_S
from sotbus.node.stalls.table import FIRST_LOOK, Reported
from sotbus.node.tasks import Step
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import tick

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.node.notify.notifications import Notifications
    from sotbus.node.stalls.copies import NoticeCopies
    from sotbus.node.stalls.stall import Stall, StallSource
    from sotbus.node.stalls.table import Key, StallTable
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

WITHOUT_INBOX = (BLOCKED, BUDGET)
"""The causes that notify a person who has no inbox. A config from before the inbox gets nothing new."""


@dataclass
class _Episode:
    """A stall that has lasted since it was first seen. ``seen_at`` and ``due_at`` are on the :class:`AwakeClock`."""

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
        self._found: dict[StallSource, Sequence[Stall] | None] = dict.fromkeys(sources)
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
        self._episodes: dict[Key, _Episode] = {}
        self._reported = dict(table.saved)
        self._unsaved: list[tuple[str, Mapping[str, object]]] = []
        self._copy_at = COPY_EVERY_S
        self._has_looked = trio.Event()
        self._looking = trio.Lock()
        self._thread = trio.CapacityLimiter(1)

    def open_stalls(self) -> list[results.Stall]:
        """Describe the stalls that have outlasted their patience, and are neither over nor dismissed."""
        return [wording.describe(stall) for stall in self._listed()]

    async def current(self) -> tuple[list[Stall], list[Stall]]:
        """Return the stalls that have been reported, and those that are not due yet.

        After a restart, this waits for the first pass if any was open before.
        """
        if self._reported.keys() - {FIRST_LOOK} and not self._failing_tasks():  # that pass may never come
            await self._has_looked.wait()
        return self._listed(), [episode.stall for episode in self._unreported()]

    def is_reported(self, subject: str) -> bool:
        """Check whether the person has been told of a subject's present trouble."""
        subjects = (key[0] for key, row in self._reported.items() if not row.dismissed)
        return bool(subject and self._table.inbox) and subject in subjects

    def dismissed(self) -> set[str]:
        """Return the subjects whose present stall has been dismissed."""
        return {key[0] for key, episode in self._episodes.items() if self._is_dismissed(episode.stall)}

    async def dismiss(self, subject: str) -> Stall | None:
        """Neither list nor report a subject's stall any more, until new work waits for it. Return it, if any.

        *Errors*: Busy, StoreError; the dismissal then holds in this run, and a later pass stores it.
        """
        async with self._looking:
            await self._gather(subject)  # work that the watch has not seen yet would bring the stall back
            stalls = (episode.stall for episode in self._episodes.values())
            found = next((stall for stall in stalls if stall.subject == subject and stall.work), None)
            if found is not None:
                self._dismiss(found)
            if self._thread.borrowed_tokens:
                raise Busy("the node's store is slow, so the dismissal is not saved yet", hint="try again")
            await self._save()
            return found

    def _dismiss(self, stall: Stall) -> None:
        self._reported[stall.key] = Reported(stall.mark, stall.group, self._clock.wall, stall.work)

    def _dismiss_old(self) -> None:
        for stall in self._listed():
            if stall.work_at and self._clock.wall >= max(stall.work_at, self._reported[stall.key].at) + LISTED_S:
                self._dismiss(stall)

    def _is_dismissed(self, stall: Stall) -> bool:
        row = self._reported.get(stall.key)
        return row is not None and bool(stall.work) and stall.work <= row.dismissed

    def _listed(self) -> list[Stall]:
        reported = (episode.stall for episode in self._episodes.values() if self._was_reported(episode))
        return self._failing_tasks() + [stall for stall in reported if not self._is_dismissed(stall)]

    async def run(self) -> None:
        """Watch until cancelled."""
        version, passed_at = None, -NEVER
        while True:
            await tick(TICK_S)
            if version != self._version() or trio.current_time() >= passed_at + PASS_S - TICK_S / 2:
                version, passed_at = self._version(), trio.current_time()
                async with self._looking:
                    await self.look()

    async def look(self) -> None:
        """Make one pass: ask the sources, report what is due, and copy the notices that are stuck."""
        if not self._clock.read():  # the network and the agents need a moment after a sleep
            for episode in self._episodes.values():
                episode.seen_at = self._clock.now
        await self._gather()
        self._has_looked.set()
        if any(episode.stall.cause == CANNOT_WRITE for episode in self._episodes.values()):
            for episode in self._episodes.values():
                # An agent can then record neither that it was resumed, nor that it has read its mail.
                if episode.stall.family == GONE or episode.stall.cause == UNREAD:
                    episode.seen_at = self._clock.now
        self._report_backlog()
        self._report_due()
        self._dismiss_old()
        with Step("saving", SotbusError), trio.move_on_after(WAIT_S):  # the next pass tries again
            if not self._thread.borrowed_tokens:
                await self._save()

    async def _gather(self, *afresh: str) -> None:
        """Update the episodes from the sources, which look afresh at these subjects and at those that are due."""
        now, before = self._clock.now, self._episodes
        urgent = {episode.stall.subject for episode in self._unreported() if self._is_urgent(episode)}
        urgent.update(afresh)
        episodes = {}
        for source in self._found:
            is_fresh = False
            with Step(type(source).__name__, SotbusError, OSError), trio.move_on_after(WAIT_S):
                found, is_fresh = await source.find(urgent), True
                if self._found[source] is None:
                    self._troubled_at_start.update(stall.subject for stall in found if stall.cause)
                self._found[source] = found
            for stall in self._found[source] or ():
                if stall.patience_s == NEVER:
                    continue
                episode = before.get(stall.key)
                if episode and self._is_dismissed(episode.stall):  # new work gets the whole patience
                    stall = replace(stall, counts_from=stall.work_at)
                    episode = None
                if not (
                    episode and stall.continues(episode.stall.mark) and stall.patience_s == episode.stall.patience_s
                ):
                    served_s = self._clock.since(stall.counts_from) if stall.counts_from else 0.0
                    episode = _Episode(replace(stall, since=self._clock.wall), now, now + stall.patience_s - served_s)
                    episode.is_backlog = self._is_backlog(stall)
                episode.stall = stall if stall.since else replace(stall, since=episode.stall.since)
                episode.is_fresh, episodes[stall.key] = is_fresh, episode
        self._episodes = episodes
        if None not in self._found.values():
            troubled = {stall.subject for found in self._found.values() for stall in found or ()}
            self._reported = {
                key: row
                for key, row in self._reported.items()
                if key[0] in troubled or (key == FIRST_LOOK and troubled)
            }

    def _is_urgent(self, episode: _Episode) -> bool:
        if episode.is_backlog:
            return self._clock.now >= BACKLOG_S
        return episode.report_at <= self._clock.now

    def _is_backlog(self, stall: Stall) -> bool:
        """Check whether a stall's work has waited since before the node's upgrade."""
        is_old = stall.subject in self._troubled_at_start or 0 < stall.counts_from < self._began_at
        return FIRST_LOOK in self._reported and is_old and stall.patience_s > 0

    def _was_reported(self, episode: _Episode) -> bool:
        row = self._reported.get(episode.stall.key)
        if row is not None and row.dismissed:
            return self._is_dismissed(episode.stall)
        return row is not None and episode.stall.continues(row.mark)

    def _unreported(self) -> list[_Episode]:
        return [episode for episode in self._episodes.values() if not self._was_reported(episode)]

    def _report_backlog(self) -> None:
        if FIRST_LOOK in self._reported and self._clock.now >= BACKLOG_S:
            old = [episode for episode in self._unreported() if episode.is_backlog]
            if all(episode.is_fresh for episode in old):
                del self._reported[FIRST_LOOK]
                if old:
                    self._report([episode.stall for episode in old], is_backlog=True)

    def _report_due(self) -> None:
        now = self._clock.now
        by_cause: defaultdict[object, list[_Episode]] = defaultdict(list)
        for episode in self._unreported():
            if episode.is_fresh and not (episode.is_backlog and FIRST_LOOK in self._reported):
                stall = episode.stall
                by_cause[stall.key if stall.notice else (stall.group or stall.cause)].append(episode)
        for several in by_cause.values():
            first_at = min(episode.report_at for episode in several)
            if first_at > now:
                continue
            is_group = bool(several[0].stall.group)
            ready_at = [episode.confirmed_at if is_group else episode.report_at for episode in several]
            if not any(now < at <= first_at + MERGE_S for at in ready_at):
                self._report([episode.stall for episode, at in zip(several, ready_at, strict=True) if at <= now])

    def _report(self, stalls: Sequence[Stall], *, is_backlog: bool = False) -> None:
        """Notify the person of stalls, and queue their notice for the next commit."""
        covered_at = 0.0 if is_backlog else self._group_notified_at(stalls[0].group)
        for stall in stalls:
            self._reported[stall.key] = Reported(stall.mark, stall.group, covered_at or self._clock.wall)
            if not covered_at and (self._table.inbox or stall.cause in WITHOUT_INBOX):
                # The jobs of an agent that is gone get no notification of their own.
                waits = f"; waiting: {stall.waits}" if stall.family == GONE and stall.waits else ""
                self._notifications.stalled(stall.cause, stall.name, stall.why + waits)
        if self._table.inbox and (filed := [stall for stall in stalls if stall.is_filed]):
            text, fields = wording.report(filed, self._node, is_backlog=is_backlog)
            self._unsaved.append((text, {**fields, "notified": bool(covered_at) or self._notifications.is_on}))

    def _group_notified_at(self, group: str) -> float:
        """Return when the person was notified of a group that is still stalled, or 0 if that was not recently."""
        rows = (self._reported[key] for key, episode in self._episodes.items() if self._was_reported(episode))
        times = (row.at for row in rows if group and row.group == group)
        return max((at for at in times if self._clock.since(at) < GROUP_S), default=0.0)

    async def _save(self) -> None:
        """Store the reports, and then the copies. *Errors*: SotbusError."""
        if self._unsaved or self._reported != self._table.saved:
            await run_in_thread(partial(self._commit, dict(self._reported), self._unsaved[:]), self._thread)
            self._on_notice()
        if self._table.inbox and self._clock.now >= self._copy_at:
            self._copy_at = self._clock.now + COPY_EVERY_S
            covered = {key[0] for key, episode in self._episodes.items() if self._covers_copies(episode)}
            deaf = {key[0] for key, episode in self._episodes.items() if key[1] == MAIL and self._was_reported(episode)}
            dismissed_at = {key[0]: row.at for key, row in self._reported.items() if row.dismissed}
            copy = partial(self._copies.copy_due, self._clock, covered, deaf, dismissed_at)
            with Step("copies", SotbusError):
                if await run_in_thread(copy, self._thread):
                    self._on_notice()

    def _covers_copies(self, episode: _Episode) -> bool:
        """Check whether an episode's report is the alarm for the notices that wait for its subject."""
        if episode.stall.family in (GONE, wording.REPLY):  # its time may have begun with much later mail
            return episode.is_backlog or self._was_reported(episode) or episode.due_at <= self._clock.now + MERGE_S
        return episode.stall.notice is None  # the notification of a spent budget says nothing of them

    def _commit(self, reported: Mapping[Key, Reported], reports: Sequence[tuple[str, Mapping[str, object]]]) -> None:
        self._table.save(reported, reports)
        del self._unsaved[: len(reports)]  # here, since the pass may have stopped waiting
