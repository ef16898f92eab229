"""The copying of notices that do not reach their recipient to the person's inbox (docs/inbox.md)."""

from __future__ import annotations

import json
from functools import cache, partial
from typing import TYPE_CHECKING

from sotbus.bus.jobs.source import JobKind
from sotbus.protocols import JobOutcome
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.tasks import TaskStep
from sotbus.supervision.notices import PASSED_ON
from sotbus.supervision.stalls.links import link_subject, peer_for
from sotbus.wire.notices import NoticeKind, NoticeState

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Collection, Mapping, Sequence

    from sotbus.links.routing import Router
    from sotbus.state.store.store import Store
    from sotbus.supervision.notices import Notice, Notices, UncopiedNotice
    from sotbus.supervision.stalls.awake import AwakeClock
    from sotbus.wire.resolve.directory import RegisteredSession

OVERDUE_S = 600.0
"""Seconds after which a notice is copied if it still cannot be sent, or waits for a parked or paused session."""

SETTLED_S = 10.0
"""Seconds after which a refused notice is copied. Until then, the successor of its conversation may still appear."""

BATCH = 200
"""Maximum number of notices that are copied in one transaction."""


class NoticeCopies:
    """The maker of the person's one copy of each stuck notice. The original stays with its recipient.

    :param is_paused: checks whether a live session is paused.
    """

    def __init__(
        self,
        store: Store,
        notices: Notices,
        router: Router,
        is_paused: Callable[[RegisteredSession], bool],
    ) -> None:
        self._store = store
        self._notices = notices
        self._router = router
        self._person = router.recipients.person
        self._instances = router.recipients.instances
        self._is_paused = is_paused
        self._added_at: dict[int, float] = {}  # by notice, on the AwakeClock

    def copy_due(
        self,
        clock: AwakeClock,
        covered: Collection[str],
        stuck_ids: Collection[str] = (),
        dismissed_at: Mapping[str, float] = {},
    ) -> int:
        """Store a copy of each notice that is stuck at this time, and return their number. This blocks.

        A notice that is for the person already is not copied.

        :param covered: the subjects that have a stall. Its report is the alarm, so their copies notify nobody.
        :param stuck_ids: the running sessions that have been reported for not reading their mail.
        :param dismissed_at: when each dismissed session was dismissed. The notices that it had by then are not copied.

        *Durability*: a copy is committed together with the mark on its original, so it is made once.
        *Errors*: StoreError.
        """
        inboxes = (self._person.address, self._person.own_address, self._router.full_inbox_address())
        uncopied = self._notices.uncopied(except_for=inboxes)
        self._update_added_at(uncopied, clock)
        due = self._select_due(uncopied, clock, stuck_ids, dismissed_at)
        count = 0
        for start in range(0, len(due), BATCH):
            count += self._copy_batch(due[start : start + BATCH], covered, stuck_ids)
        return count

    def _update_added_at(self, notices: Sequence[UncopiedNotice], clock: AwakeClock) -> None:
        """Remember when each of these notices was added, on the awake clock, and forget all others."""
        added_at = {}
        for notice in notices:
            if notice.id in self._added_at:
                added_at[notice.id] = self._added_at[notice.id]
            else:
                added_at[notice.id] = clock.now - clock.since(notice.at)
        self._added_at = added_at

    def _select_due(
        self,
        notices: Sequence[UncopiedNotice],
        clock: AwakeClock,
        stuck_ids: Collection[str],
        dismissed_at: Mapping[str, float],
    ) -> list[int]:
        """Return the numbers of the notices that have waited long enough, look stuck, and are news to the person."""
        why_stuck = cache(partial(self._why_stuck, stuck_ids=stuck_ids))  # many notices share a target
        due = []
        for notice in notices:
            is_dismissed = notice.state == NoticeState.UNREAD and notice.at <= dismissed_at.get(notice.target, 0.0)
            if is_dismissed:
                continue
            waited_s = clock.now - self._added_at[notice.id]
            patience_s = OVERDUE_S if notice.state in (NoticeState.PENDING, NoticeState.UNREAD) else SETTLED_S
            if waited_s < patience_s:
                continue
            with TaskStep(f"notice {notice.id}"):
                if why_stuck(notice.state, notice.target) and _is_news(notice) and not self._waits_for_person(notice):
                    due.append(notice.id)
        return due

    def _waits_for_person(self, notice: UncopiedNotice) -> bool:
        """Check whether a notice answers the person, and needs no copy because it is here or will reach their box."""
        fields = json.loads(notice.fields)
        is_own_job = self._person.is_own_address(notice.target) and fields.get("own") is True
        return PASSED_ON in fields or (is_own_job and notice.state == NoticeState.PENDING)

    def _copy_batch(self, numbers: Collection[int], covered: Collection[str], stuck_ids: Collection[str]) -> int:
        """Copy those of these notices that are still stuck, in one transaction. Return how many those are."""
        stuck = []
        for notice in self._notices.find(numbers).values():  # this also finds out which have been read
            why = self._why_stuck(notice.state, notice.target, stuck_ids)
            if why:
                stuck.append((notice, why))

        def write(database: sqlite3.Connection) -> None:
            for notice, why in stuck:
                self._add_copy(database, notice, why, covered)

        if stuck:
            self._store.change(write)
        return len(stuck)

    def _add_copy(self, database: sqlite3.Connection, notice: Notice, why: str, covered: Collection[str]) -> None:
        """Store the person's copy of a notice in the caller's transaction. Neither will be copied again."""
        name = self._router.recipients.names.of(_reader(notice.target))
        address = self._notices.address(notice)
        if notice.why and notice.state != NoticeState.UNREAD:
            why += f" ({notice.why})"
        text = f"Copy of a notice for {name or address}, {why}:\n{notice.text}"

        fields = json.loads(notice.fields)
        fields.pop("own", None)
        if name:
            fields["copy_for_name"] = name
        if self._has_other_alarm(database, notice, covered):
            fields["notified"] = True
        fields["copy_for"] = address

        copy_id = self._notices.add(database, self._person.address, text, fields)
        self._notices.mark_copied(database, notice.id, copy_id)

    def _has_other_alarm(self, database: sqlite3.Connection, notice: Notice, covered: Collection[str]) -> bool:
        """Check whether the person is notified anyway: of the notice itself, or of its link's or session's stall."""
        peer = peer_for(self._router, self._notices.address(notice))
        subject = link_subject(peer) if peer else _reader(notice.target)
        alert = database.execute("SELECT 1 FROM alerts WHERE key = ?", (notice.message_id,)).fetchone()
        return alert is not None or subject in covered

    def _why_stuck(self, state: str, target: str, stuck_ids: Collection[str]) -> str:
        """Say why a notice in this state does not reach its target, or return ``""`` if it does."""
        if state == NoticeState.PENDING:
            return "which could not be delivered yet"
        if state in (NoticeState.UNDELIVERED, NoticeState.GONE):
            return "which could not be delivered"
        if state != NoticeState.UNREAD:
            return ""
        sessions = self._readers(target)
        if not sessions:
            return ""
        live = [session for session in sessions if self._instances.is_live(session)]
        if not live:
            return "which is not running"
        if _reader(target) in stuck_ids:
            return "which has not read it"
        if all(self._is_paused(session) for session in live):
            return "which is paused"
        return ""

    def _readers(self, target: str) -> list[RegisteredSession]:
        """Return the sessions that a target stands for. A terminal's job reports to its handle."""
        if sessions := self._instances.with_id(_reader(target)):
            return sessions
        handle, _, node = target.partition("@")
        if node != self._router.recipients.node:
            return []
        return [session for session in self._instances if session.handle == handle]


def _is_news(notice: UncopiedNotice) -> bool:
    """Check whether a notice is news to the person.

    A failed turn has its own report, and only its user cancels a command. An administrator may cancel a batch job.
    A job's success can wait for a program's next run.
    """
    fields = json.loads(notice.fields)
    reader = parse_instance(notice.target)
    waits_for_program = notice.state == NoticeState.UNREAD and reader is not None and reader.is_program
    if waits_for_program and fields.get("outcome") == JobOutcome.SUCCEEDED.value:
        return False
    is_cancelled = fields.get("outcome") == JobOutcome.CANCELLED.value
    is_command_end = fields.get("kind") == NoticeKind.JOB and fields.get("source") == JobKind.RUN
    return fields.get("kind") != NoticeKind.TURN_FAILED and not (is_command_end and is_cancelled)


def _reader(target: str) -> str:
    """Return a notice's target, or for a subagent its session, which gets what the subagent leaves unread."""
    return target.partition("/")[0]
