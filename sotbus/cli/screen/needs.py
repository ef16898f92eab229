"""Formatting of what needs the person. A command stands alone on its line, so that it can be pasted."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from sotbus.cli import caller, layout
from sotbus.cli.screen.tables import StyledLine, age
from sotbus.machine.text import counted
from sotbus.wire.boxes import command_on
from sotbus.wire.message import NOTICE_SENDER, shown
from sotbus.wire.needs import NeedKind

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.wire.results import Dismissal, MessageData, Need, Overview

WIDTH = 80
"""The width to which texts are wrapped if the output is not a terminal."""

STYLES = {NeedKind.MAIL: "", NeedKind.UNCHECKED: "yellow"}

_NAME = r"[\w.][\w.~:@-]*"
_FORMS = "|".join(
    (
        f"(?:spawn --resume|despawn|resume|pause) {_NAME}",
        "jobs(?: --json| cancel(?: [0-9]+)+)?",
        f"track(?: --expect DURATION [0-9]+| {_NAME}(?: or {_NAME})*)?",
        "doctor(?: --all)?",
        "node (?:restart|--json)",
        "peers",
    )
)
IN_NOTICES = re.compile(
    rf"(?:(?<=')|(?<=: ))sotbus ((?:{_FORMS})(?='|\. |\.?$)|track pid:[0-9]+(?=; ))", re.ASCII | re.MULTILINE
)
"""The commands that a node's notices name, up to the end of their quotes or sentence. No shell interprets a word."""


def title(overview: Overview) -> str:
    """Sum up the needs in one line, which never says that all is well if anything is unknown."""
    count = sum(
        1 if need.kind == NeedKind.MAIL else need.count for need in overview.needs if need.kind != NeedKind.UNCHECKED
    )
    unchecked = dict.fromkeys(need.target or need.box for need in overview.needs if need.kind == NeedKind.UNCHECKED)
    if unchecked:
        return shown(f"Needs you: {count or 'nothing known'}; not checked: {', '.join(unchecked)}")
    where = f"your {counted(overview.boxes, 'box', 'boxes')}" if overview.boxes > 1 else "this box"
    return f"Needs you: {count}" if count else f"Nothing needs you on {where}."


def entries(needs: Sequence[Need], width: int | None = None) -> list[list[StyledLine]]:
    """Format each need as its text, followed by its commands or advice. With a ``width``, the text is wrapped."""
    found, box_width = [], max((layout.cells(shown(need.box)) for need in needs), default=0)
    for need in needs:
        head = f"{layout.padded(shown(need.box), box_width)} {'' if need.age_s is None else age(need.age_s):>4}  "
        advice, command = (shown(caller.for_caller(remedy)) for remedy in (need.advice, need.command))
        dismiss = shown(caller.for_caller(need.dismiss))
        text = shown(need.text)
        if advice and command and f"'{dismiss}'" not in advice:
            text += f"; {advice}"
        first, *rest = layout.wrapped(text, max(20, width - len(head))).split("\n") if width else [text]
        style = STYLES.get(need.kind, "red")
        lines = [StyledLine(head + first, style), *(StyledLine(" " * len(head) + each.strip(), style) for each in rest)]
        lines.append(StyledLine(f"    {command}", "bold") if command else StyledLine(f"    -> {advice}"))
        if dismiss:
            lines.append(StyledLine(f"    {dismiss}"))
        found.append(lines)
    return found


def dismissal_line(done: Dismissal) -> str:
    """Confirm a dismissal, and say that nothing was deleted."""
    if not done.dismissed:
        return shown(f"{done.name} has no entry to dismiss")
    return shown(f"dismissed {done.name}" + (f"; kept: {done.waits}" if done.waits else ""))


def listing(needs: Sequence[Need], width: int) -> list[str]:
    """Return the plain lines for these needs. ``width`` is the terminal's, or 0."""
    return [line.text for entry in entries(needs, width or WIDTH) for line in entry]


def summary(overview: Overview, room: int) -> list[StyledLine]:
    """Return the title and as many needs as fit into ``room`` lines of the live screen; nothing if all is well."""
    needs = overview.needs
    if not needs:
        return []
    fitting = entries(needs[: max(0, room - 1) // 2])
    while fitting and sum(map(len, fitting)) >= room:
        fitting.pop()
    more = f"{len(needs) - len(fitting)} more" if len(needs) > len(fitting) else "details"
    heading = StyledLine(f"{title(overview)} (n: {more})", "bold reverse")
    return [heading, *(line for entry in fitting for line in entry)]


def pasteable_text(message: MessageData, inbox: str) -> str:
    """Return the text of a message in the inbox at this address, for the person's terminal.

    A notice's commands are pointed at the box that sent it. Here, ``jobs cancel 7`` would end another job.
    Only a known command with valid arguments is rebuilt; all else stays the sender's text.
    """
    sender, _, node = message.from_.partition("@")
    box = caller.called_as if node == inbox.partition("@")[2] else node
    if sender != NOTICE_SENDER:
        return message.text
    return point_commands(message.text, box)


def point_commands(notice: str, box: str) -> str:
    """Make the commands in a notice's text run on a box, or here if ``box`` is empty."""
    return IN_NOTICES.sub(lambda found: command_on(box, found[1]), notice)
