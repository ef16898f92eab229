"""The copying of notices that do not reach their recipient to the person's inbox (docs/inbox.md)."""

from __future__ import annotations

import json
from functools import cache, partial
from typing import TYPE_CHECKING

from sotbus.node.jobs.job import RUN
from sotbus.node.jobs.wording import ENDED
from sotbus.node.notices import GONE, PENDING, TURN_FAILED, UNDELIVERED, UNREAD
from sotbus.node.stalls.links import link_subject, peer_for
from sotbus.node.tasks import Step
from sotbus.plugin.protocols import JobOutcome

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Collection, Mapping

    from sotbus.node.notices import Notice, Notices
    from sotbus.node.send.routing import Router
    from sotbus.node.stalls.awake import AwakeClock
    from sotbus.node.store.store import Store
    from sotbus.resolve.directory import RegisteredSession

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

        :param covered: the subjects that have a stall. Its report is the alarm, so a copy that it explains is none.
        :param stuck_ids: the running sessions that have been reported for not reading their mail.
        :param dismissed_at: when each dismissed session was dismissed. The notices that it had by then are not copied.

        *Durability*: a copy is committed together with the mark on its original, so it is made once.
        *Errors*: StoreError.
        """
        inboxes = self._person.address, self._router.full_inbox_address()
        rows = self._notices.uncopied(except_for=inboxes)
        self._added_at = {number: self._added_at.get(number, clock.now - clock.since(at)) for number, at, *_ in rows}
        explain = cache(partial(self._why, stuck_ids=stuck_ids))
        due = []
        for number, at, state, target, fields in rows:
            if state == UNREAD and at <= dismissed_at.get(target, 0.0):
                continue
            if clock.now - self._added_at[number] >= (OVERDUE_S if state in (PENDING, UNREAD) else SETTLED_S):
                with Step(f"notice {number}"):
                    if explain(state, target) and _is_news(json.loads(fields)):
                        due.append(number)
        count = 0
        for start in range(0, len(due), BATCH):
            found = self._notices.find(due[start : start + BATCH])  # this also finds out which have been read
            stuck = [(each, why) for each in found.values() if (why := self._why(each.state, each.target, stuck_ids))]
            if stuck:
                self._store.change(partial(self._copy, stuck, covered))
            count += len(stuck)
        return count

    def _copy(self, stuck: list[tuple[Notice, str]], covered: Collection[str], database: sqlite3.Connection) -> None:
        for notice, why in stuck:
            name, address = self._name(_reader(notice.target)), self._notices.address(notice)
            detail = f" ({notice.why})" if notice.why and notice.state != UNREAD else ""
            text = f"Copy of a notice for {name or address}, {why}{detail}:\n{notice.text}"
            fields = {key: value for key, value in json.loads(notice.fields).items() if key != "own"}
            peer = peer_for(self._router, address)
            has_alert = database.execute("SELECT 1 FROM alerts WHERE key = ?", (notice.message_id,)).fetchone()
            if name:
                fields["copy_for_name"] = name
            if has_alert or (link_subject(peer) if peer else _reader(notice.target)) in covered:
                fields["notified"] = True
            copy = self._notices.add(database, self._person.address, text, {**fields, "copy_for": address})
            self._notices.mark_copied(database, notice.id, copy)

    def _why(self, state: str, target: str, stuck_ids: Collection[str]) -> str:
        """Say why a notice in this state does not reach its target, or return ``""`` if it does."""
        if state in (UNDELIVERED, GONE, PENDING):
            return "which could not be delivered" + " yet" * (state == PENDING)
        if state != UNREAD or not (sessions := self._readers(target)):
            return ""
        live = list(filter(self._instances.is_live, sessions))
        if not live:
            return "which is not running"
        if _reader(target) in stuck_ids:
            return "which has not read it"
        return "which is paused" if all(map(self._is_paused, live)) else ""

    def _readers(self, target: str) -> list[RegisteredSession]:
        """Return the sessions that a target stands for. A terminal's or program's job reports to its handle."""
        if sessions := self._instances.with_id(_reader(target)):
            return sessions
        handle, _, node = target.partition("@")
        if node != self._router.recipients.node:
            return []
        return [session for session in self._instances if session.handle == handle]

    def _name(self, target: str) -> str:
        return next((session.label or session.handle for session in reversed(self._instances.with_id(target))), "")


def _is_news(fields: Mapping[str, object]) -> bool:
    """Check whether a notice is news to the person.

    A failed turn has its own report, and only its user cancels a command. An administrator may cancel a batch job.
    """
    is_cancelled = fields.get("outcome") == JobOutcome.CANCELLED.value
    is_command_end = fields.get("kind") == ENDED and fields.get("source") == RUN
    return fields.get("kind") != TURN_FAILED and not (is_command_end and is_cancelled)


def _reader(target: str) -> str:
    """Return a notice's target, or for a subagent its session, which gets what the subagent leaves unread."""
    return target.partition("/")[0]
