"""The merging of events into one notification, and its wording."""

from __future__ import annotations

from collections import Counter
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from sotbus.machine.text import counted
from sotbus.protocols import Notification
from sotbus.wire.message import as_written, shown_line, to_valid_unicode

if TYPE_CHECKING:
    from collections.abc import Collection


MAX_LINES = 5
"""Maximum number of lines for each kind of event. Further events are only counted."""

MAX_NAME, MAX_TEXT = 200, 300
"""Maximum length of a name and of a message's text, in characters."""


class AlertKind(StrEnum):
    """The kind of an event of which the person is notified."""

    BLOCKED = "blocked"
    PAUSED = "paused"
    STALLED = "stalled"
    MAIL = "mail"
    TEST = "test"


NOUNS = {
    AlertKind.BLOCKED: "blocked session",
    AlertKind.PAUSED: "paused session",
    AlertKind.STALLED: "stall",
    AlertKind.MAIL: "message",
}
"""The noun of each kind of event, in the order in which a notification lists the kinds."""


class Alert(NamedTuple):
    """An event of which the person is notified, with its line in a notification."""

    kind: AlertKind
    line: str


def make_alert(kind: AlertKind, who: str, why: str, text: str = "") -> Alert:
    """Build an alert.

    :param who: the sender, the session or the job. Like ``text``, it is untrusted.
    :param why: the rest of the sentence that begins with ``who``.
    :param text: the message's text, or ``""`` to leave it out.
    """
    line = f"{_one_line(who, MAX_NAME)} {why}" + (f": {_one_line(text, MAX_TEXT)}" if text else "")
    return Alert(kind, to_valid_unicode(line))


def merge(alerts: Collection[Alert], node: str) -> Notification:
    """Build a notification of bounded size. Its title has no untrusted text, because services use it as a header."""
    totals, body = Counter(alert.kind for alert in alerts), []
    kinds = tuple(kind for kind in NOUNS if totals[kind])
    for kind in kinds:
        lines = list(Counter(alert.line for alert in alerts if alert.kind == kind).items())
        body += [f"({count} times) {line}" if count > 1 else line for line, count in lines[:MAX_LINES]]
        if more := sum(count for _, count in lines[MAX_LINES:]):
            body.append(f"and {counted(more, f'more {NOUNS[kind]}')}")
    summary = ", ".join(counted(totals[kind], NOUNS[kind]) for kind in kinds)
    return Notification(f"sotbus on {node}: {summary}", "\n".join(body), tuple(map(str, kinds)))


def _one_line(text: str, limit: int) -> str:
    """Shorten a text, and remove its line breaks so that it cannot pose as another event."""
    text = as_written(text).strip()
    return shown_line(text[:limit]) + "..." * (len(text) > limit)
