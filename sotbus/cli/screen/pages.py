"""Text formatting for the parts of ``sotbus top`` that only the live screen shows, and ``--once`` does not."""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.naming import format_route
from sotbus.cli.screen import tables
from sotbus.cli.screen.tables import StyledLine, remedy
from sotbus.cli.screen.widgets import wrapped
from sotbus.folder.registry.entry import age_s
from sotbus.wire.address import UUID
from sotbus.wire.boxes import command_on
from sotbus.wire.label import SHORT_ID
from sotbus.wire.message import as_written, shown

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence

    from sotbus.errors import SotbusError
    from sotbus.wire.results import Event, Need, Overview, PastMessage, SessionRow

EVENT_LINES = 4
"""Number of lines for recent failures below the list of sessions. The separate failures page shows all failures."""

PREVIEW_LINES = 4
"""Number of lines below the feed for the text of the selected message."""


class ListEntry(NamedTuple):
    """An item of a scrolling list in ``sotbus top``.

    In a session's threads and in the feed, it is a message. On the page of failures, it is a failure or the state of a
    link to another node. On the page of what needs the person, it is a need.
    """

    key: Hashable
    lines: list[StyledLine]
    message: PastMessage | None = None
    need: Need | None = None


def rule(width: int, title: str = "") -> StyledLine:
    return StyledLine(f"── {title} ".ljust(width, "─") if title else "─" * width, "dim")


def error_lines(error: SotbusError, prefix: str = "") -> list[StyledLine]:
    hint = [StyledLine(shown(f"hint: {error.hint}"))] if error.hint else []
    return [StyledLine(shown(f"{prefix}{error}"), "bold red"), *hint]


def details(session: SessionRow, width: int) -> list[StyledLine]:
    """Return the details of the selected session that do not fit in its row."""
    lines = [
        StyledLine(shown(f"address: {session.address}  {session.label if session.label != session.handle else ''}"))
    ]
    is_counted = session.local or "unread" in session
    hidden = f"Its summary and unread mail (?) are only visible on {session.box}."
    summary = tables.summary(session) if is_counted else hidden
    for text in filter(None, (summary, remedy(session) and f"hint: {remedy(session)}")):
        lines += wrapped([StyledLine(shown(text))], width)[:2]
    return lines


def how_to_run(session: SessionRow, words: str) -> str:
    """Say how to run a command on the box of another node's session. Only the user's own boxes tell ``unread``."""
    if session.colleague:
        return "ask its owner"
    return f"run '{command_on(session.box, words)}'" if "unread" in session else "run 'sotbus top' there"


def short_ids(text: str) -> str:
    """Shorten the session IDs in a text."""
    return UUID.sub(lambda found: f"{found[0][:SHORT_ID]}…", text)


def latest_failures(events: Sequence[Event], width: int) -> list[StyledLine]:
    """Return the lines for the latest failures, with session IDs shortened to leave room for the reason."""
    whole = (line for event in events[:EVENT_LINES] for line in tables.event_lines(event, time.time()))
    lines = [StyledLine(short_ids(text), style) for text, style in whole]
    return [rule(width, f"Recent failures ({len(events)})"), *lines[:EVENT_LINES]] if lines else []


def thread_entries(messages: Sequence[PastMessage], names: Mapping[str, str]) -> Iterator[ListEntry]:
    """Yield a list item, with a unique key, for each message on the page that shows a session's threads.

    A message that was sent to a handle has no ID, so two such messages can be identical. To tell them apart, the key
    includes the number of times that the same message has occurred so far.
    """
    return _entries(messages, lambda message: tables.message_lines(message, names))


def _entries(messages: Sequence[PastMessage], lines: Callable[[PastMessage], list[StyledLine]]) -> Iterator[ListEntry]:
    copies: Counter[Hashable] = Counter()
    for message in messages:
        copies[key := (message.id, message.at, message.from_, message.to, message.text)] += 1
        yield ListEntry((key, copies[key]), lines(message), message)


def feed_entries(messages: Sequence[PastMessage]) -> list[ListEntry]:
    """Return one line for each message of the feed: its local time, its sender and recipient, and its text."""

    def line(message: PastMessage) -> list[StyledLine]:
        route = format_route(message)
        text = shown(as_written(message.text).strip().replace("\n", " ↵ "))
        return [StyledLine(f"{_local_time(message.at)} {route} │ {text}")]

    return list(_entries(messages, line))


def addresses(session: SessionRow, overview: Overview) -> list[str]:
    """Return the forms in which a message of the feed can name a session as its sender or recipient."""
    node = session.address.partition("@")[2] or overview.node
    return [
        session.address,
        *([f"{session.handle}@{node}"] if session.handle else ()),
        *([f"@{session.handle}"] if session.handle and session.local else ()),
    ]


def _local_time(stamp: str) -> str:
    """Format a timestamp in 8 columns: as the local time if it is of today, and otherwise as the date."""
    now_s = int(time.time())
    if (age := age_s(stamp, now_s)) is None:
        return "?".ljust(8)
    then = time.localtime(now_s - age)
    return time.strftime("%H:%M:%S" if then[:3] == time.localtime(now_s)[:3] else "%b %d  ", then)


def failure_entries(overview: Overview) -> list[ListEntry]:
    entries = [tables.event_lines(event, time.time()) for event in overview.events]
    entries += ([StyledLine(tables.links_line([link]))] for link in overview.links)
    return [ListEntry(number, lines) for number, lines in enumerate(entries)]
