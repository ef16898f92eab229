"""Recent failed sends and notices, in memory only. For the trio thread."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Any

from sotbus.errors import NotHere
from sotbus.text import bounded
from sotbus.wire.peer_operations import NOT_LIVE
from sotbus.wire.results import Event

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.errors import SotbusError
    from sotbus.node.send.outgoing import Outgoing

KEPT = 20

MAX_TEXT = 500
"""Maximum length of a stored error or notice, in characters."""

WATCHED_S = 60.0
"""Notices are recorded only if an overview was requested within this many seconds, that is, if someone is watching."""

NOTICE = "notice"

NOTICE_TEXTS = ("title", "summary", "text", "msg", "message", "body")
"""The keys of a notice's payload that hold human-readable text, which may begin with ``@``."""

LIST_HINT = "run 'sotbus recipients' to list addresses"
REMEDIES = {
    **dict.fromkeys(("not_here", "no_live_session", "not_found", "gone", "bad_handle"), LIST_HINT),
    "ambiguous": "send to one of the full addresses",
    "too_large": "put the text in a file and send its path",
    "mailbox_full": "have the recipient read its mail, then send again",
    "op_denied": "check the recipient's mutes, and the rights in 'sotbus peers'",
    "bad_request": "correct the request; sending it unchanged fails again",
}
"""Default hints by error code, for errors that have no hint of their own."""

DOCTOR_HINT = "run 'sotbus doctor'"


class Events:
    """The last ``KEPT`` distinct failures and notices. A repeated event increments the count of its entry."""

    def __init__(self) -> None:
        self._events: dict[tuple[str, str, str], Event] = {}
        self._watched_at = -math.inf

    def failed(self, new: Outgoing, error: SotbusError) -> None:
        """Record a failed send. Ignore declined offers and a peer's stale cache hits, which are normal in routing."""
        if error.code != NOT_LIVE and not (new.hop.offer and error.code == NotHere.code):
            self.refused(new.sender.label or new.sender.name, new.to, error)

    def refused(self, sender: str, to: str, error: SotbusError) -> None:
        subject = f"{bounded(sender or 'unknown sender')} -> {bounded(to)}"
        self._add(error.code, subject, str(error), error.hint or REMEDIES.get(error.code, DOCTOR_HINT))

    def notice(self, sender: str, payload: Mapping[str, Any]) -> None:
        if time.monotonic() - self._watched_at < WATCHED_S:
            texts = (text for key in NOTICE_TEXTS if isinstance(text := payload.get(key), str) and text)
            self._add(NOTICE, bounded(sender), ": ".join(texts), "")

    def recent(self) -> list[Event]:
        """Return the events, newest first, and note that someone is watching."""
        self._watched_at = time.monotonic()
        return list(reversed(self._events.values()))

    def _add(self, code: str, subject: str, detail: str, hint: str) -> None:
        detail, hint = detail[:MAX_TEXT], hint[:MAX_TEXT]
        key = code, subject, detail if code == NOTICE else ""
        before = self._events.pop(key, None)
        count = before.count + 1 if before else 1
        self._events[key] = Event(at=time.time(), code=code, subject=subject, detail=detail, hint=hint, count=count)
        if len(self._events) > KEPT:
            del self._events[next(iter(self._events))]
