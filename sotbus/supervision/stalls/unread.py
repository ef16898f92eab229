"""A summary of the mail that waits for a session which is not running, or is paused."""

from __future__ import annotations

import calendar
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session.mail import attention_deadline
from sotbus.folder.mailbox.reader import UnlockedMailbox
from sotbus.protocols import JobOutcome
from sotbus.state.messages.passed import make_token
from sotbus.supervision.expect.answers import make_awaited_check
from sotbus.supervision.jobs.wording import KINDS as JOB_KINDS
from sotbus.supervision.stalls.wording import WorkKind
from sotbus.wire import message
from sotbus.wire.notices import NoticeKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from sotbus.client.session.mail import SessionMailbox
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.successors import Successors
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.wire.resolve.directory import RegisteredSession


class _Letter(NamedTuple):
    """A stored message and its token."""

    token: str
    stored: StoredMessage

    @property
    def notice(self) -> Mapping[str, Any]:
        return self.stored.notice or {}


@dataclass
class Unread:
    """The unread messages that would wake a session. Times are in seconds since the epoch.

    :param counts: the number of each :class:`WorkKind`.
    :param first: when the first of each kind was filed.
    :param outcome_at: when the last end of one of the session's own jobs or expectations was filed.
    :param reply: the text of the first awaited reply.
    :param news: when each was filed, by kind and token. That an open question stayed unanswered is no news.
    """

    counts: Counter[str] = field(default_factory=Counter)
    first: dict[WorkKind, float] = field(default_factory=dict)
    outcome_at: float = 0.0
    reply: str = ""
    news: dict[WorkKind, dict[str, float]] = field(default_factory=dict)

    def work(self, *kinds: WorkKind) -> dict[str, float]:
        """Return the ``news`` of these kinds, or else of any kind, by token."""
        work: dict[str, float] = {}
        for kind in kinds or self.news:
            work.update(self.news.get(kind, {}))
        return work

    def since(self, *kinds: WorkKind) -> float:
        """Return when the first message of these kinds, or else of any kind, was filed; 0 if there is none."""
        wanted = kinds or self.first.keys()
        times = [at for kind, at in self.first.items() if kind in wanted]
        return min(times, default=0.0)

    def add(self, letter: _Letter, kind: WorkKind) -> None:
        """Count one unread message of this kind."""
        at = filed_at(letter.stored.ts)
        self.counts[kind] += 1
        self.first[kind] = min(self.first.get(kind, at), at)
        if kind == WorkKind.REPLY and not self.reply:
            self.reply = letter.stored.text

        is_missed_deadline = letter.notice.get("kind") == NoticeKind.UNANSWERED
        is_own_job = letter.notice.get("own") is True
        if not is_missed_deadline:
            self.news.setdefault(kind, {})[letter.token] = at
        if kind == WorkKind.REPLY or is_own_job or is_missed_deadline:
            self.outcome_at = max(self.outcome_at, at)


class UnreadReader:
    """A reader of unread mail that knows from the node's tables what is awaited, passed on or forgotten."""

    def __init__(
        self,
        successors: Successors,
        receipts: Receipts,
        expected: ExpectationTable,
        jobs: JobTable,
        clock: Callable[[], float],
    ) -> None:
        self._successors = successors
        self._receipts = receipts
        self._expected = expected
        self._jobs = jobs
        self._clock = clock

    def read(self, session: RegisteredSession, boxes: Iterable[SessionMailbox], *, with_all_replies: bool) -> Unread:
        """Summarize a session's unread mail in these mailboxes; see :func:`read_unread`. This blocks."""
        name = str(session.instance)
        this_node = self._receipts.node
        was_passed = self._receipts.passed.has if self._successors.has_link(name) else None
        tracked_jobs = cache(self._jobs.ids)

        def is_forgotten(node: str, job: int) -> bool:
            return node == this_node and job not in tracked_jobs()

        return read_unread(
            boxes,
            is_awaited=make_awaited_check(self._expected, this_node, name),
            was_passed=was_passed,
            now_s=self._clock(),
            is_forgotten=is_forgotten,
            with_all_replies=with_all_replies,
        )


def read_unread(
    boxes: Iterable[SessionMailbox],
    is_awaited: Callable[[StoredMessage], bool],
    was_passed: Callable[[str], bool] | None,
    now_s: float,
    *,
    is_forgotten: Callable[[str, int], bool] = lambda _node, _job: False,
    with_all_replies: bool = True,
) -> Unread:
    """Summarize the unread mail in a session's mailboxes, without locking them.

    :param is_awaited: checks whether a stored message answers one of the session's expectations.
    :param was_passed: checks by its token whether a successor has been given a line, which is then left out.
    :param is_forgotten: checks by its node and number whether a job is no longer tracked.
    :param with_all_replies: also count the replies that nobody awaited.

    *Errors*: OSError, SotbusError.
    """
    letters: list[_Letter] = []
    for box in boxes:
        letters += _waking_letters(box, message.stamp(now_s), was_passed)

    unread = Unread()
    for letter in _without_dropped_jobs(letters, is_forgotten):
        kind = _classify(letter, is_awaited, with_all_replies=with_all_replies)
        if kind is not None:
            unread.add(letter, kind)
    return unread


def _classify(
    letter: _Letter, is_awaited: Callable[[StoredMessage], bool], *, with_all_replies: bool
) -> WorkKind | None:
    """Return the kind under which an unread message is counted, or None if it is left out."""
    notice_kind = letter.notice.get("kind")
    if notice_kind == NoticeKind.TURN_FAILED:
        return None
    if notice_kind in JOB_KINDS:
        return WorkKind.RESULT
    if not letter.notice and is_awaited(letter.stored):
        return WorkKind.REPLY
    if letter.stored.is_from_person:
        return WorkKind.PERSONS_MAIL
    is_reply = bool(letter.stored.re)
    if is_reply and not with_all_replies:
        return None
    return WorkKind.OTHER_MAIL


def _without_dropped_jobs(letters: list[_Letter], is_forgotten: Callable[[str, int], bool]) -> list[_Letter]:
    """Leave out all notices of a forgotten job, and those of a cancelled job up to and including the cancellation."""
    kept = []
    cancelled = set()
    for letter in reversed(letters):  # backwards, to meet a cancellation before the notices that it makes obsolete
        number = letter.notice.get("job")
        if letter.notice.get("kind") in JOB_KINDS and isinstance(number, int):
            node = letter.stored.sender.partition("@")[2]
            if letter.notice.get("outcome") == JobOutcome.CANCELLED.value:
                cancelled.add((node, number))
            if (node, number) in cancelled or is_forgotten(node, number):
                continue
        kept.append(letter)
    kept.reverse()
    return kept


def filed_at(stamp: str) -> float:
    """Convert a message's time stamp to seconds since the epoch. One that is not valid counts as very old."""
    try:
        return max(1.0, calendar.timegm(time.strptime(stamp, message.STAMP)))
    except ValueError:
        return 1.0


def _waking_letters(box: SessionMailbox, now: str, was_passed: Callable[[str], bool] | None) -> Iterator[_Letter]:
    """Yield the unread messages that would still wake a session at ``now``, except those passed to a successor."""
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        snapshot = mailbox.unread()
    for line in snapshot.new_lines():
        token = make_token(line, is_move=False)
        if was_passed is not None and was_passed(token):
            continue
        if attention_deadline(line, box.key) > now:
            yield _Letter(token, StoredMessage.parse_or_empty(line))
