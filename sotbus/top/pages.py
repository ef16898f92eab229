"""Text formatting for the parts of ``sotbus top`` that only the live screen shows, and ``--once`` does not."""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from sotbus.address import UUID
from sotbus.top import tables
from sotbus.top.tables import StyledLine
from sotbus.top.widgets import wrapped
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator, Mapping, Sequence

    from sotbus.errors import SotbusError
    from sotbus.wire.results import Event, Overview, PastMessage, Session

EVENT_LINES = 4
"""Number of lines for recent failures below the list of sessions. The separate failures page shows all failures."""


class Entry(NamedTuple):
    """An item of a scrolling list in ``sotbus top``.

    On the page that shows a session's threads, it is a message. On the page of failures, it is a failure or the state
    of a link to another node.
    """

    key: Hashable
    lines: list[StyledLine]
    message: PastMessage | None = None


def rule(width: int, title: str = "") -> StyledLine:
    return StyledLine(f"── {title} ".ljust(width, "─") if title else "─" * width, "dim")


def error_lines(error: SotbusError, prefix: str = "") -> list[StyledLine]:
    hint = [StyledLine(shown(f"hint: {error.hint}"))] if error.hint else []
    return [StyledLine(shown(f"{prefix}{error}"), "bold red"), *hint]


def details(session: Session, width: int) -> list[StyledLine]:
    """Return the details of the selected session that do not fit in its row."""
    lines = [
        StyledLine(shown(f"address: {session.address}  {session.label if session.label != session.handle else ''}"))
    ]
    summary = (
        session.summary if session.local else f"Its summary and unread mail (?) are only visible on {session.box}."
    )
    for text in filter(None, (summary, session.hint and f"hint: {session.hint}")):
        lines += wrapped([StyledLine(shown(text))], width)[:2]
    return lines


def latest_failures(events: Sequence[Event], width: int) -> list[StyledLine]:
    """Return the lines for the latest failures, with session IDs shortened to leave room for the reason."""
    whole = (line for event in events[:EVENT_LINES] for line in tables.event_lines(event, time.time()))
    lines = [
        StyledLine(UUID.sub(lambda found: f"{found[0][: tables.SHORT_ID]}…", text), style) for text, style in whole
    ]
    return [rule(width, f"Recent failures ({len(events)})"), *lines[:EVENT_LINES]] if lines else []


def thread_entries(messages: Sequence[PastMessage], names: Mapping[str, str]) -> Iterator[Entry]:
    """Yield a list item, with a unique key, for each message on the page that shows a session's threads.

    A message that was sent to a handle has no ID, so two such messages can be identical. To tell them apart, the key
    includes the number of times that the same message has occurred so far.
    """
    copies: Counter[Hashable] = Counter()
    for message in messages:
        copies[key := (message.id, message.at, message.from_, message.text)] += 1
        yield Entry((key, copies[key]), tables.message_lines(message, names), message)


def failure_entries(overview: Overview) -> list[Entry]:
    entries = [tables.event_lines(event, time.time()) for event in overview.events]
    entries += ([StyledLine(tables.links_line([link]))] for link in overview.links)
    return [Entry(number, lines) for number, lines in enumerate(entries)]
