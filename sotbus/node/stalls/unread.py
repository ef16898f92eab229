"""A summary of the mail that waits for a session which is not running, or is paused."""

from __future__ import annotations

import calendar
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.comm.mailbox.reader import UnlockedMailbox
from sotbus.comm.session.mail import attention_deadline
from sotbus.node.jobs.wording import KINDS as JOB_KINDS
from sotbus.node.messages.passed import make_token
from sotbus.node.notices import TURN_FAILED
from sotbus.node.stalls.wording import REPLY
from sotbus.plugin.protocols import JobOutcome
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from sotbus.comm.session.mail import Mailbox

RESULT, PERSONS, OTHER = "job result", "message from you", "unread message"


class _Letter(NamedTuple):
    """A stored message, with its ``sotbus`` fields, and those of its notice if it is one."""

    token: str
    value: Mapping[str, Any]
    fields: dict[str, Any]
    notice: Mapping[str, Any]


@dataclass
class Unread:
    """The unread messages that would wake a session. Times are in seconds since the epoch.

    :param counts: the number of each kind: ``RESULT``, ``REPLY``, ``PERSONS`` or ``OTHER``.
    :param first: when the first of each kind was filed.
    :param outcome_at: when the last end of one of the session's own jobs or expectations was filed.
    :param reply: the text of the first awaited reply.
    :param news: when each was filed, by kind and token. That an open question stayed unanswered is no news.
    """

    counts: Counter[str] = field(default_factory=Counter)
    first: dict[str, float] = field(default_factory=dict)
    outcome_at: float = 0.0
    reply: str = ""
    news: dict[str, dict[str, float]] = field(default_factory=dict)

    def work(self, *kinds: str) -> dict[str, float]:
        """Return the ``news`` of these kinds, or else of any kind, by token."""
        return {token: at for kind in kinds or self.news for token, at in self.news.get(kind, {}).items()}

    def since(self, *kinds: str) -> float:
        """Return when the first message of these kinds, or else of any kind, was filed; 0 if there is none."""
        return min((at for kind, at in self.first.items() if kind in kinds or not kinds), default=0.0)


def read_unread(
    boxes: Iterable[Mailbox],
    is_awaited: Callable[[Mapping[str, Any]], bool],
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
    found = Unread()
    letters = [letter for box in boxes for letter in _waking(box, message.stamp(now_s), was_passed)]
    for token, value, fields, notice in _without_dropped_jobs(letters, is_forgotten):
        if notice.get("kind") == TURN_FAILED:
            continue
        if notice.get("kind") in JOB_KINDS:
            kind = RESULT
        elif not notice and is_awaited(value):
            kind = REPLY
            found.reply = found.reply or str(value.get("msg", ""))
        elif message.is_from_person(fields):
            kind = PERSONS
        elif fields.get("re") and not with_all_replies:
            continue
        else:
            kind = OTHER
        at = filed_at(str(value.get("ts")))
        found.counts[kind] += 1
        found.first[kind] = min(found.first.get(kind, at), at)
        is_deadline = notice.get("kind") == "unanswered"
        if not is_deadline:
            found.news.setdefault(kind, {})[token] = at
        if kind == REPLY or notice.get("own") is True or is_deadline:
            found.outcome_at = max(found.outcome_at, at)
    return found


def _without_dropped_jobs(letters: list[_Letter], is_forgotten: Callable[[str, int], bool]) -> list[_Letter]:
    """Leave out the notices of forgotten jobs, and those of cancelled ones up to that of the cancellation."""
    kept = []
    cancelled = set()
    for letter in reversed(letters):
        if letter.notice.get("kind") in JOB_KINDS and isinstance(number := letter.notice.get("job"), int):
            node = str(letter.value.get("from")).partition("@")[2]
            if letter.notice.get("outcome") == JobOutcome.CANCELLED.value:
                cancelled.add((node, number))
            if (node, number) in cancelled or is_forgotten(node, number):
                continue
        kept.append(letter)
    return kept[::-1]


def filed_at(stamp: str) -> float:
    """Convert a message's time stamp to seconds since the epoch. One that is not valid counts as very old."""
    try:
        return max(1.0, calendar.timegm(time.strptime(stamp, message.STAMP)))
    except ValueError:
        return 1.0


def _waking(box: Mailbox, now: str, was_passed: Callable[[str], bool] | None) -> Iterator[_Letter]:
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        seen = mailbox.unread()
    for line in seen.new_lines():
        token = make_token(line, is_move=False)
        if was_passed is not None and was_passed(token):
            continue
        if attention_deadline(line, box.key) > now:
            value = message.parse(line) or {}
            fields = more if isinstance(more := value.get("sotbus"), dict) else {}
            is_notice = message.is_from_node(fields) and isinstance(fields.get("notice"), dict)
            yield _Letter(token, value, fields, fields["notice"] if is_notice else {})
