"""The notes that tell the person what waits on their other boxes, and which of those could not be asked."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.cli import caller, output
from sotbus.cli.screen.needs import listing
from sotbus.client.connection import NoResponse
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import SotbusError
from sotbus.wire.boxes import Needs, NeedsRequest, command_on
from sotbus.wire.needs import NeedKind

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.own_boxes import BoxAnswer
    from sotbus.client.session.client import Client

ASK_S, WAIT_S = 0.5, 0.7
"""Seconds that the node waits for the other boxes, and that the command waits for the node."""

LISTED = 6


def report_missing(answers: Iterable[BoxAnswer[Any]], prefix: str = "warning: not included") -> bool:
    """Print each box that gave no answer, with the remedy, and return whether there was any.

    Boxes that are missing for one reason, as behind a hub that is down, share a line.
    """
    missing: dict[tuple[str, str], list[str]] = {}
    for answer in answers:
        if answer.error is not None:
            missing.setdefault((str(answer.error), answer.error.hint), []).append(answer.box.box)
    for (why, hint), boxes in missing.items():
        output.report(SotbusError(f"{', '.join(boxes)} ({why})", hint=hint), f"{prefix}: ")
    return bool(missing)


def note_needs(client: Client) -> None:
    """Print what needs the person on the other boxes."""
    if needs := _ask(client).needs:
        output.err("On your other boxes:")
        for line in listing(needs[:LISTED], output.terminal_width(2)):
            output.err(line, wrap=False)
        if rest := needs[LISTED:]:
            boxes = ", ".join(dict.fromkeys(need.box for need in rest))
            output.err(output.shown(f"and {len(rest)} more on {boxes}; 'sotbus top' shows all"))


def note_mail(client: Client, inbox_node: str) -> None:
    """Print which other boxes have unread mail in an inbox of their own. ``inbox_node`` has this box's inbox."""
    for need in _ask(client).needs:
        if need.kind == NeedKind.MAIL and need.node != inbox_node:
            output.err(output.shown(f"note: {need.box} has {need.text}; run '{command_on(need.box, 'poll')}'"))


def _ask(client: Client) -> Needs:
    """Ask the node. An agent is told nothing, since ``sotbus on`` would stop it at a dialog."""
    try:
        if not (client.session.harness or caller.called_as) and client.settings.peer_roles():
            output.flush()
            return make_node_client(client).call(NeedsRequest(ASK_S), WAIT_S)
    except NoResponse:
        output.err("note: the node was too slow to check your other boxes; run 'sotbus top'")
    except SotbusError:  # the notes are optional
        pass
    return Needs(needs=[], boxes=[])
