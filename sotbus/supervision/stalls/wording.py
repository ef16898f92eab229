"""The text and the structured fields of a stall's report (docs/protocol.md)."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.machine.text import counted
from sotbus.machine.times import local_minute
from sotbus.wire import results
from sotbus.wire.message import shown_line, stamp
from sotbus.wire.needs import StallCause
from sotbus.wire.notices import NoticeKind

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.supervision.stalls.stall import Stall

MAX_LISTED = 30
"""Maximum number of stalls that one report describes. The others are only counted."""

MAX_DETAIL = 400
"""Maximum length of a text from outside sotbus, in characters."""


class WorkKind(StrEnum):
    """A kind of work that waits. Each value is the noun that a report uses."""

    RESULT = "job result"
    REPLY = "awaited reply"
    PERSONS_MAIL = "message from you"
    OTHER_MAIL = "unread message"
    UNSENT_REPLY = "unsent reply"
    INTERRUPTED = "interrupted request that may have partly run"


def list_counts(counts: Mapping[str, int]) -> str:
    """List what waits, given the number for each noun."""
    plurals: dict[str, str] = {
        WorkKind.REPLY: "awaited replies",
        WorkKind.UNSENT_REPLY: "unsent replies",
        WorkKind.INTERRUPTED: "interrupted requests that may have partly run",
    }
    phrases = [counted(count, noun, plurals.get(noun, "")) for noun, count in counts.items() if count]
    return ", ".join(phrases)


def describe(stall: Stall) -> results.OpenStall:
    """Build a stall's entry in the node's status."""
    return results.OpenStall(
        subject=stall.subject,
        name=stall.name,
        cause=stall.cause,
        since=stamp(stall.since),
        text=_sentence(stall),
        waits=stall.waits,
        remedy=_line(stall.remedy),
        can_dismiss=bool(stall.work),
    )


def report(stalls: Sequence[Stall], node: str, *, is_backlog: bool) -> tuple[str, dict[str, object]]:
    """Return the text and the fields of the notice that reports these stalls."""
    first = stalls[0]
    if first.notice is not None:
        own_text, own_fields = first.notice
        return own_text, dict(own_fields)

    paragraphs = []
    if is_backlog:
        paragraphs.append(f"The node {node} now reports stalls, and has found {len(stalls)} from before.")
    elif len(stalls) > 1:
        paragraphs.append(f"{counted(len(stalls), 'stall')} on {node} are of one kind.")
    paragraphs += [_paragraph(stall, node) for stall in stalls[:MAX_LISTED]]
    if len(stalls) > MAX_LISTED:
        paragraphs.append(f"Run 'sotbus node --json' there for the other {len(stalls) - MAX_LISTED}.")

    fields: dict[str, object] = {
        "kind": NoticeKind.STALLED,
        "cause": StallCause.BACKLOG if is_backlog else first.cause,
        "count": len(stalls),
        "subject": first.subject,
        "name": first.name,
        "why": first.why,
        "since": stamp(first.since),
    }
    return "\n\n".join(paragraphs), fields


def _paragraph(stall: Stall, node: str) -> str:
    """Format one stall of a report: what is stuck, since when, the work that waits, and the remedy."""
    lines = [f"{_sentence(stall)}.", f"Since: {local_minute(stall.since)}."]
    if stall.waits:
        lines.append(f"Waiting: {stall.waits}.")
    lines.append(f"On {node}: {_line(stall.remedy)}.")
    return "\n".join(lines)


def _sentence(stall: Stall) -> str:
    """Say what is stuck and why, without a final period."""
    sentence = f"{stall.name} {stall.why}"
    if stall.detail:
        sentence += f": {_line(stall.detail)}"
    return sentence


def _line(text: str) -> str:
    """Shorten a text to one printable line, so that it cannot pose as a part of the report."""
    line = shown_line(text[:MAX_DETAIL])
    if len(text) > MAX_DETAIL:
        line += "..."
    return line
