"""A summary of the mail that waits for a session which is not running, or is paused."""

from __future__ import annotations

import calendar
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from sotbus.comm.mailbox.reader import UnlockedMailbox
from sotbus.comm.session.mail import attention_deadline
from sotbus.node.jobs.wording import KINDS as JOB_KINDS
from sotbus.node.messages.passed import make_token
from sotbus.node.notices import TURN_FAILED
from sotbus.node.stalls.wording import REPLY
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from sotbus.comm.session.mail import Mailbox

RESULT, PERSONS, OTHER = "job result", "message from you", "unread message"


@dataclass
class Unread:
    """The unread messages that would wake a session. Times are in seconds since the epoch.

    :param counts: the number of each kind: ``RESULT``, ``REPLY``, ``PERSONS`` or ``OTHER``.
    :param first: when the first of each kind was filed.
    :param outcome_at: when the last end of one of the session's own jobs or expectations was filed.
    :param reply: the text of the first awaited reply.
    """

    counts: Counter[str] = field(default_factory=Counter)
    first: dict[str, float] = field(default_factory=dict)
    outcome_at: float = 0.0
    reply: str = ""

    def since(self, *kinds: str) -> float:
        """Return when the first message of these kinds, or else of any kind, was filed; 0 if there is none."""
        return min((at for kind, at in self.first.items() if kind in kinds or not kinds), default=0.0)


def read_unread(
    boxes: Iterable[Mailbox],
    is_awaited: Callable[[Mapping[str, Any]], bool],
    was_passed: Callable[[str], bool] | None,
    now_s: float,
) -> Unread:
    """Summarize the unread mail in a session's mailboxes, without locking them.

    :param is_awaited: checks whether a stored message answers one of the session's expectations.
    :param was_passed: checks by its token whether a successor has been given a line, which is then left out.

    *Errors*: OSError, SotbusError.
    """
    found = Unread()
    for value in (value for box in boxes for value in _waking(box, message.stamp(now_s), was_passed)):
        fields = more if isinstance(more := value.get("sotbus"), dict) else {}
        notice = fields["notice"] if message.is_from_node(fields) and isinstance(fields.get("notice"), dict) else {}
        if notice.get("kind") == TURN_FAILED:
            continue
        kind = RESULT if notice.get("kind") in JOB_KINDS else PERSONS if message.is_from_person(fields) else OTHER
        if not notice and is_awaited(value):
            kind, found.reply = REPLY, found.reply or str(value.get("msg", ""))
        at = filed_at(str(value.get("ts")))
        found.counts[kind] += 1
        found.first[kind] = min(found.first.get(kind, at), at)
        if kind == REPLY or notice.get("own") is True or notice.get("kind") == "unanswered":
            found.outcome_at = max(found.outcome_at, at)
    return found


def filed_at(stamp: str) -> float:
    """Convert a message's time stamp to seconds since the epoch. One that is not valid counts as very old."""
    try:
        return max(1.0, calendar.timegm(time.strptime(stamp, message.STAMP)))
    except ValueError:
        return 1.0


def _waking(box: Mailbox, now: str, was_passed: Callable[[str], bool] | None) -> Iterator[Mapping[str, Any]]:
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        seen = mailbox.unread()
    for line in seen.new_lines():
        if was_passed is not None and was_passed(make_token(line, is_move=False)):
            continue
        if attention_deadline(line, box.key) > now:
            yield message.parse(line) or {}
