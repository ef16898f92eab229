"""A look at one session: the reading of its facts and its mail, and the choice of the rule that applies to them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session.status import IN_TURN, NEVER, ObstacleKind, judge
from sotbus.supervision.stalls import rules
from sotbus.supervision.stalls.unread import Unread

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Callable, Iterable, Mapping

    from sotbus.client.session.record import Record
    from sotbus.client.session.status import Facts, Status
    from sotbus.core.wake.status import Statuses
    from sotbus.state.sessions.names import SessionNames
    from sotbus.state.sessions.successors import Successors
    from sotbus.supervision.stalls.mailboxes import SessionMailboxes
    from sotbus.supervision.stalls.stall import Stall
    from sotbus.supervision.stalls.unread import UnreadReader
    from sotbus.wire.resolve.directory import RegisteredSession


@dataclass(slots=True)
class WatchedSession:
    """The state that the stall watch keeps for one session between two looks.

    :param stalls: at first one without a cause, so that an episode from before a restart is not taken to be over.
    :param check_at: when the next look is due, on trio's clock. The other times are on the wall clock.
    :param run: its process, or how that has ended. ``changed_at`` is when that was seen to change.
    :param left_work: whether it has had a job or a question open since that process ended.
    :param mail_version: the version of its mailboxes and cursors at the last look.
    :param unread: the cached summary of the mail of that version, or None if it must be read again.
    """

    session: RegisteredSession
    stalls: tuple[Stall, ...] = ()
    check_at: float = -NEVER
    looked_at: float = 0.0
    run: object = None
    changed_at: float = 0.0
    left_work: bool = False
    record: Record | None = None
    mail_version: tuple[object, ...] = ()
    unread: Unread | None = None


class Finding(NamedTuple):
    """The result of a look. ``is_active`` is true for a running agent that is in a turn, or stopped."""

    stalls: tuple[Stall, ...]
    is_alive: bool
    is_active: bool


class SessionInspector:
    """The finder of one session's stalls. Its methods block on files, and ``agents`` is the registry's entries."""

    def __init__(
        self,
        names: SessionNames,
        successors: Successors,
        statuses: Statuses,
        mailboxes: SessionMailboxes,
        reader: UnreadReader,
        clock: Callable[[], float],
    ) -> None:
        self._names = names
        self._successors = successors
        self._statuses = statuses
        self._mailboxes = mailboxes
        self._reader = reader
        self._clock = clock

    def has_mail_changed(self, watched: WatchedSession, agents: Mapping[str, Any]) -> bool:
        """Check whether one of a session's mailboxes was written or read since the last look."""
        return self._mailboxes.version(watched.session, agents) != watched.mail_version

    def look(self, watched: WatchedSession, agents: Mapping[str, Any], open_work: Counter[str]) -> Finding:
        """Find a session's stalls, and note in ``watched`` what the next look needs to know.

        :param open_work: the number of its unfinished jobs and of its open expectations, by noun.

        *Errors*: SotbusError, OSError.
        """
        session = watched.session
        now = self._clock()
        mail_version = self._mailboxes.version(session, agents)
        if mail_version != watched.mail_version:
            watched.mail_version = mail_version
            watched.unread = None

        facts = self._statuses.facts(session, agents, checks_mail=True)
        status = judge(facts, now)
        if facts.is_alive:
            watched.left_work = False
        elif open_work.total() > 0:
            watched.left_work = True

        found = self._apply_rule(watched, facts, status, agents, open_work, now)
        stalls = tuple(replace(stall, name=self._name(session, agents)) for stall in found)
        watched.looked_at = now
        return Finding(stalls, is_alive=bool(facts.is_alive), is_active=_is_active_agent(session, facts, status))

    def _name(self, session: RegisteredSession, agents: Mapping[str, Any]) -> str:
        return self._names.of_session(session, agents) or str(session.instance)

    def _apply_rule(
        self,
        watched: WatchedSession,
        facts: Facts,
        status: Status,
        agents: Mapping[str, Any],
        open_work: Counter[str],
        now: float,
    ) -> Iterable[Stall]:
        """Return a session's stalls by the rule for its situation: moved, replaced, ended, paused or running."""
        session = watched.session
        is_agent = bool(session.harness)
        has_ended = not facts.is_alive
        name = str(session.instance)
        if node := self._successors.moved_to(name):
            return self._moved_stalls(watched, node, agents)
        if self._successors.has_link(name):
            watched.unread = None  # passing mail on need not change its mailbox
        if self._successors.is_replaced(name):
            if has_ended:
                return rules.replaced_stalls(session, status, self._cached_unread(watched, agents))
            return ()
        if has_ended and is_agent:
            unread = self._cached_unread(watched, agents)
            return rules.ended_stalls(session, facts, now, unread, open_work, left_work=watched.left_work)
        if session.instance.is_program:  # its next run reads its replies
            return ()
        if has_ended or status.obstacle == ObstacleKind.PAUSED:
            return rules.unread_reply(session, status, self._cached_unread(watched, agents))
        if is_agent:
            return self._running_stalls(watched, facts, agents, now)
        return ()

    def _moved_stalls(self, watched: WatchedSession, node: str, agents: Mapping[str, Any]) -> list[Stall]:
        """Return the stall of a conversation that has moved to ``node``, for the first mailbox here that has mail."""
        session = watched.session
        for box in self._mailboxes.left_behind(session, agents):
            unread = self._reader.read(session, [box], with_all_replies=True)
            stalls = list(rules.moved_stalls(session, node, watched.changed_at, unread, handle=box.owner or ""))
            if stalls:
                return stalls
        return []

    def _running_stalls(
        self, watched: WatchedSession, facts: Facts, agents: Mapping[str, Any], now: float
    ) -> Iterable[Stall]:
        """Return the stalls of a running agent. If its process is stopped, its subagents' mail is stuck too."""
        session = watched.session
        count, mail_at = self._mailboxes.waiting(session, agents)
        if facts.is_stopped:
            boxes = self._mailboxes.for_subagents(session)
            subagent_mail = self._reader.read(session, boxes, with_all_replies=True)
            if subagent_mail.counts:
                count += subagent_mail.counts.total()
                mail_at = min(mail_at or NEVER, subagent_mail.since())
        name = self._name(session, agents)
        return rules.running_stalls(
            session, facts, now, name=name, unread=count, mail_at=mail_at, clear_at=watched.looked_at
        )

    def _cached_unread(self, watched: WatchedSession, agents: Mapping[str, Any]) -> Unread:
        """Summarize the mail of a session that has ended or is paused. The result is cached in ``watched``."""
        if watched.unread is not None:
            return watched.unread
        if not watched.mail_version:  # none of its mailboxes exists
            return Unread()
        boxes = self._mailboxes.for_session(watched.session, agents)
        watched.unread = self._reader.read(watched.session, boxes, with_all_replies=False)
        return watched.unread


def _is_active_agent(session: RegisteredSession, facts: Facts, status: Status) -> bool:
    """Check whether a session is a running agent that may be in a turn, or whose process is stopped."""
    if not facts.is_alive or not session.harness:
        return False
    if status.doing in IN_TURN or facts.is_stopped:
        return True
    # A turn can fail without a hook, so one that the record still shows counts even if it seems to be over.
    record = facts.record
    if record is None:
        return False
    return record.turn.is_running or bool(record.subagents.running)
