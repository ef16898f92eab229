"""Formatting of the sessions, links and messages of ``sotbus top`` as lines of plain text.

All text that comes from other programs is escaped here, to make it safe for a terminal.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from sotbus.cli.caller import for_caller
from sotbus.cli.layout import cells, padded
from sotbus.machine.text import counted
from sotbus.machine.times import local_stamp
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import SHORT_ID, is_reserved, qualify
from sotbus.wire.listing import SERVICE_STATES
from sotbus.wire.message import shown, shown_text
from sotbus.wire.needs import NeedKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from sotbus.wire.results import Event, LinkStatus, Overview, PastMessage, SessionRow

BARS = "▁▂▃▄▅▆▇█"

STATE_STYLES = {
    "blocked": "bold red",
    "down": "bold red",
    "suspended": "yellow",
    "paused": "yellow",
    "working": "green",
}

WAITING_STATES = ("idle", "done")
"""The states in which a session that will get a job's notice is shown as waiting for it."""

STATE_WIDTH = len("suspended")


class StyledLine(NamedTuple):
    """A line of text and its style, in the notation of the Rich library. The text must make sense without the style."""

    text: str
    style: str = ""


def clipped(text: str, width: int) -> str:
    """Clip text to ``width`` columns, ending it with an ellipsis if it was cut."""
    if cells(text) <= width:
        return text
    text = text[: max(0, width - 1)]
    while text and cells(text) >= width:
        text = text[:-1]
    return f"{text}…"


def age(seconds: float) -> str:
    units = ((86_400, "d"), (3600, "h"), (60, "m"))
    return next(
        (f"{int(seconds // size)}{unit}" for size, unit in units if seconds >= size), f"{max(0, int(seconds))}s"
    )


def display_name(session: SessionRow) -> str:
    if session.id and is_reserved(session.label):  # another box lists the label as it is
        return shown(qualify(session.label, session.handle, session.id))
    if session.label not in ("", session.handle):
        return shown(session.label)
    if session.colleague and session.handle:  # "@name" would reach one's own session of that name
        return shown(session.handle)
    return shown(f"@{session.handle}" if session.handle else session.label or session.id[:SHORT_ID])


def program_name(session: SessionRow) -> str:
    return shown(session.harness or ("service" if _is_service(session) else "-"))


def _is_service(session: SessionRow) -> bool:
    return session.state in SERVICE_STATES


def _is_paused(session: SessionRow) -> bool:
    """Check whether a session is paused. The row of another box's service has that only as its obstacle."""
    obstacle = session.status.obstacle if session.status is not None else ""
    return bool(session.paused) or "paused" in (session.state, obstacle)


def jobs_line(session: SessionRow) -> str:
    """Describe a session's unfinished jobs in one line, or return ``""`` if it has none."""
    if not session.jobs:
        return ""
    is_waiting = session.awaited_count > 0 and session.state in WAITING_STATES
    jobs = [job for job in session.jobs if job.awaited or not is_waiting]
    count = session.awaited_count if is_waiting else session.job_count
    texts = [f"#{job.id} {job.name} ({' '.join(filter(None, (job.state, age(job.age_s))))})" for job in jobs]
    more = f" and {count - len(jobs)} more" if count > len(jobs) else ""
    others = f"; started {session.job_count - count} for others" if session.job_count > count else ""
    return shown(f"{'waiting for ' * is_waiting}{counted(count, 'job')}: {', '.join(texts)}{more}{others}")


def in_order(sessions: Iterable[SessionRow], wanted: str = "") -> list[SessionRow]:
    """Filter and sort sessions for display: first blocked sessions, then paused ones and those with unread mail.

    The person's inbox precedes them all while it has unread mail, and colleagues come last. A session is kept if it
    matches every word of ``wanted``.
    """
    words = wanted.casefold().split()

    def matches(session: SessionRow) -> bool:
        texts = (
            f"@{session.handle}" * bool(session.handle),
            session.label,
            session.box,
            program_name(session),
            session.state,
            summary(session),
        )
        text = " ".join((*texts, "unread" if session.unread else "", jobs_line(session))).casefold()
        return all(word in text or session.address.casefold().startswith(word) for word in words)

    found = filter(matches, sessions) if words else sessions
    return sorted(
        found,
        key=lambda session: (
            session.colleague,
            not (session.state == Activity.INBOX and session.unread),
            session.state != Activity.BLOCKED,
            not (session.why or session.unread),
            session.status is None,
            not session.local,
            session.box,
            session.handle or session.label,
        ),
    )


def summary(session: SessionRow) -> str:
    """Return a session's own summary, or else the first line of its last words, marked as such."""
    if session.summary or not session.last_words:
        return session.summary
    return f"said: {session.last_words}"


def reason(session: SessionRow) -> str:
    """Return the reason why a session has not read its mail, or why it would not; ``""`` if there is none."""
    is_held_up_otherwise = session.state != Activity.BLOCKED and session.status is not None
    if session.request and not is_held_up_otherwise:
        return f"asks {session.request}"
    if session.status is not None and (not session.why or session.state == Activity.PARKED):
        return f"it {session.status.text}"
    return session.why


def remedy(session: SessionRow) -> str:
    return for_caller(session.hint or (session.status.remedy if session.status is not None else ""))


def headline(overview: Overview) -> str:
    own = [session for session in overview.sessions if not session.colleague]
    sessions = [session for session in own if session.kind != RecipientKind.SERVICE and not _is_service(session)]
    states, services = Counter(session.state for session in sessions), sum(map(_is_service, own))
    unread = sum(session.unread > 0 for session in overview.sessions)
    is_partial = any(need.kind == NeedKind.UNCHECKED and not need.target for need in overview.needs)
    total = counted(len(sessions), "session") + (f", {counted(services, 'service')}" if services else "")
    paused = sum(map(_is_paused, sessions))
    stopped = f"{states['blocked']} blocked" + (f", {paused} paused" if paused else "")
    line = f"{total}: {states['working']} working, {stopped}, {unread}{' known' * is_partial} with unread mail"
    if others := len(overview.sessions) - len(own):
        line += f"; colleagues have {others} more"
    return line


class Table:
    """The column layout of a table of sessions. ``width`` is the screen width, or None to leave all names unclipped."""

    def __init__(self, sessions: Sequence[SessionRow], width: int | None = None) -> None:
        self._width = width
        columns = [{"NAME", *map(display_name, sessions)}, {"BOX", *(shown(session.box) for session in sessions)}]
        columns += ({"HARNESS", *map(program_name, sessions)},)
        widths = [max(map(cells, column)) + 1 for column in columns]
        if width is not None:
            widths = list(map(min, widths, (max(8, width // 4), max(4, width // 5), 11)))
        self._widths = widths
        self.heading = StyledLine(self._row(("NAME", "BOX", "HARNESS"), "STATE", "UNREAD", "OLDEST", "SUMMARY"), "bold")

    def lines(self, session: SessionRow) -> list[StyledLine]:
        """Return a session's row, a line with the reason why its mail is unread, and a line with its jobs, if any."""
        unread = str(session.unread) if session.local or "unread" in session else "?"
        oldest = "" if session.oldest_s is None else age(session.oldest_s)
        names = (display_name(session), shown(session.box), program_name(session))
        state = "paused" if _is_paused(session) and session.state == Activity.UP else session.state
        row = StyledLine(
            self._row(names, shown(state), unread, oldest, shown(summary(session))),
            STATE_STYLES.get(state, ""),
        )
        notes = (StyledLine(shown(reason(session)), "yellow"), StyledLine(jobs_line(session), "cyan"))
        return [row, *(StyledLine(f"  └ {text}", style) for text, style in notes if text)]

    @staticmethod
    def height(session: SessionRow) -> int:
        """Return the length of :meth:`lines` without formatting them."""
        return 1 + bool(reason(session)) + bool(session.jobs)

    def _row(self, names: Sequence[str], state: str, unread: str, oldest: str, summary: str) -> str:
        left = " ".join(padded(clipped(text, width), width) for text, width in zip(names, self._widths, strict=True))
        return f"{left} {clipped(state, STATE_WIDTH):<{STATE_WIDTH}} {unread:>6} {oldest:>6} {summary}".rstrip()


def links_line(links: Sequence[LinkStatus]) -> str:
    """Summarise the links in one line. Those that are down come first, since the line may be clipped."""
    found = []
    for link in sorted(links, key=lambda link: link.up):
        trip = "" if link.round_trip_s is None else f" {link.round_trip_s * 1000:.1f} ms"
        held = f" ({link.held.count} held)" if link.held else ""
        found.append(f"{shown(link.node)} {f'up{trip}' if link.up else 'DOWN'}{held}")
    return f"Links    {', '.join(found) or 'none'}"


def event_lines(event: Event, now_s: float) -> list[StyledLine]:
    """Format a failure or notice, followed by its hint."""
    when = f"{age(now_s - event.at)} ago" if event.at else "now"
    count = f" ({event.count} times)" if event.count > 1 else ""
    is_notice = event.code == "notice"
    text = f"{when:<8} {'notice from ' * is_notice}{event.subject}{count}: {event.detail}"
    hint = [StyledLine(f"{'':<8} hint: {shown(event.hint)}")] if event.hint else []
    return [StyledLine(shown(text), "" if is_notice else "red"), *hint]


def traffic_line(rates: Sequence[float], width: int) -> str:
    """Draw a sparkline of messages per second, newest last, scaled to its peak. A dot means exactly zero."""
    rates = rates[-max(1, width - 38) :]
    peak = max(rates, default=0.0)
    bars = "".join(BARS[round(rate / peak * (len(BARS) - 1))] if rate else "·" for rate in rates)
    return f"Traffic  {bars:·>{max(1, width - 38)}} {rates[-1] if rates else 0:5.1f} msg/s, peak {peak:.1f}"


def report(overview: Overview) -> list[str]:
    """Return the lines that ``sotbus top --once`` prints: the sessions, links and failures, without clipping."""
    sessions, now_s = in_order(overview.sessions), time.time()
    table = Table(sessions)
    lines = [f"{shown(overview.node)}: {headline(overview)}", "", table.heading.text]
    for session in sessions:
        lines += [table.lines(session)[0].text, *([f"    {shown(reason(session))}"] if reason(session) else ())]
        lines += [f"    hint: {shown(remedy(session))}"] if remedy(session) else []
        lines += [f"    {jobs_line(session)}"] if session.jobs else []
    lines += ["", links_line(overview.links)]
    return lines + [line.text for event in overview.events for line in event_lines(event, now_s)]


def in_threads(messages: Iterable[PastMessage]) -> list[PastMessage]:
    """Group messages by thread, oldest first. The thread with the newest message comes last."""
    threads: dict[object, list[PastMessage]] = {}
    for number, message in enumerate(messages):
        key = message.thread or message.id or number
        threads[key] = [*threads.pop(key, ()), message]
    return [message for thread in threads.values() for message in thread]


def names_by_address(sessions: Iterable[SessionRow]) -> dict[str, str]:
    """Return each session's display name (``NAME on BOX``), by address."""
    return {session.address: f"{display_name(session)} on {shown(session.box)}" for session in sessions}


def sender_name(message: PastMessage, names: Mapping[str, str]) -> str:
    return names.get(message.sender) or shown(message.from_)


def message_lines(message: PastMessage, names: Mapping[str, str]) -> list[StyledLine]:
    """Format a message as a heading line followed by its text.

    Each line of the text begins with a vertical bar, so that it cannot imitate a heading.

    :param names: display names by address.
    """
    who = f"to {names.get(message.to, message.to)}" if message.to else f"from {sender_name(message, names)}"
    marks = "".join(f" [{mark}]" for mark in ("unread", "expired") if message.get(mark))
    marks += f" [written {local_stamp(message.written)}]" if message.written else ""
    indent = "  " if message.re else ""
    heading = StyledLine(shown(f"{indent}{local_stamp(message.at)} {'reply ' * bool(message.re)}{who}{marks}"), "bold")
    text = shown_text(message.text).expandtabs(4).split("\n")
    cut = [StyledLine(f"{indent}({message.cut}; 'sotbus log' shows all)", "dim")] if message.cut else []
    return [heading, *(StyledLine(f"{indent}│ {line}") for line in text), *cut]
