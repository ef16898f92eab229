"""The merging of events into one notification, and its wording."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from sotbus.plugin.protocols import Notification
from sotbus.text import counted
from sotbus.wire.message import shown

BLOCKED, PAUSED, STALLED, MAIL = "blocked", "paused", "stalled", "mail"

NOUNS = {BLOCKED: "blocked session", PAUSED: "paused session", STALLED: "stall", MAIL: "message"}
"""The noun of each kind of event, in the order in which a notification lists the kinds."""

MAX_LINES = 5
"""Maximum number of lines for each kind of event. Further events are only counted."""

MAX_NAME, MAX_TEXT = 120, 300
"""Maximum length of a name and of a message's text, in characters."""


class Alert(NamedTuple):
    """An event of which the person is notified.

    :param who: the sender or the session. Like ``text``, it is untrusted.
    :param why: the rest of the sentence that begins with ``who``.
    :param text: the message's text, or ``""`` to leave it out.
    """

    kind: str
    who: str
    why: str
    text: str = ""


class Digest:
    """The events for one notification. Its size is bounded, however many are added."""

    def __init__(self) -> None:
        self._totals: Counter[str] = Counter()
        self._lines: dict[str, Counter[str]] = {kind: Counter() for kind in NOUNS}

    def add(self, alert: Alert) -> None:
        line = f"{_one_line(alert.who, MAX_NAME)} {alert.why}"
        if alert.text:
            line += f": {_one_line(alert.text, MAX_TEXT)}"
        self._totals[alert.kind] += 1
        lines = self._lines[alert.kind]
        if line in lines or len(lines) < MAX_LINES:
            lines[line] += 1

    def notification(self, node: str) -> Notification:
        """Build the notification. Its title has no untrusted text, because services use it as a header."""
        kinds = tuple(kind for kind in NOUNS if self._totals[kind])
        body = []
        for kind in kinds:
            lines = self._lines[kind]
            body += [f"({count} times) {line}" if count > 1 else line for line, count in lines.items()]
            if more := self._totals[kind] - lines.total():
                body.append(f"and {counted(more, f'more {NOUNS[kind]}')}")
        summary = ", ".join(counted(self._totals[kind], NOUNS[kind]) for kind in kinds)
        return Notification(f"sotbus on {node}: {summary}", "\n".join(body), kinds)


def _one_line(text: str, limit: int) -> str:
    """Shorten a text, and remove its line breaks so that it cannot pose as another event."""
    text = text.strip()
    return shown(" ".join(text[:limit].split())) + "..." * (len(text) > limit)
