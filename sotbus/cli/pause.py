"""``sotbus pause`` and ``sotbus resume``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import caller, output
from sotbus.cli.context import open_client
from sotbus.cli.other_boxes import report_missing
from sotbus.client.pausing import change_all, change_one, changed_names
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import EX_FAILED, UsageError
from sotbus.plugin.own_node import own_node_name
from sotbus.wire.actions import PauseAction

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_pause(parser: Parser) -> None:
    parser.describe(
        "Pause an agent or a service on any of your boxes. An agent finishes its current turn. Its mail is still "
        "filed, but only yours wakes it, until you type into it or run 'sotbus resume'. A service finishes its running "
        "requests, and begins no other until you run 'sotbus resume', even if it is restarted.",
        "  sotbus pause lead\n"
        "  sotbus pause --all\n"
        "  sotbus pause --all --node gpu\n\n"
        "exit status: 0 success, 1 no such running session, or a box could not be asked (the others are paused)",
    )
    parser.add("name", "the session's name or address", "handle", nargs="?")
    parser.flag("--all", "pause every agent that is running on your boxes")
    parser.add("--node", "only on this box, given by name, nickname or host", metavar="BOX", default="")


def run_pause(given: Namespace) -> int:
    return _change(PauseAction.PAUSE, given)


def declare_resume(parser: Parser) -> None:
    parser.describe(
        "End an agent's pause, and restore its whole wake budget. It is woken if it has unread mail. "
        "A service must be resumed by name, and then begins its waiting requests.",
        "  sotbus resume lead\n"
        "  sotbus resume --all\n\n"
        "exit status: 0 success, 1 no such running session, or a box could not be asked (the others are resumed)",
    )
    parser.add("name", "the session's name or address", "handle", nargs="?")
    parser.flag("--all", "resume every agent that is running on your boxes")
    parser.add("--node", "only on this box, given by name, nickname or host", metavar="BOX", default="")


def run_resume(given: Namespace) -> int:
    return _change(PauseAction.RESUME, given)


def _change(action: PauseAction, given: Namespace) -> int:
    if bool(given.name) == given.all:
        raise UsageError(f"{action}: give either a session's name or --all", hint="run 'sotbus recipients' for names")
    if given.node and "@" in (given.name or "").lstrip("@"):
        raise UsageError(f"{action}: the address names its box already", hint="omit --node")
    client = open_client()
    node = make_node_client(client)
    selector = given.node
    if caller.has_named_box and not selector:
        selector = own_node_name(client)
    answers = change_all(node, action, selector) if given.all else change_one(node, action, given.name, selector)
    names = changed_names(answers)
    for name in names:
        output.out(output.shown(f"{action}d {name}"))
    if report_missing(answers, f"sotbus: not {action}d"):
        return EX_FAILED
    if not names:
        where = "your boxes" if len(answers) > 1 else answers[0].box.box
        output.err(output.shown(f"sotbus: no agent is running on {where}"))
    return 0
