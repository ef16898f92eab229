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

if TYPE_CHECKING:
    from argparse import Namespace


def run_pause(given: Namespace) -> int:
    return _change("pause", given)


def run_resume(given: Namespace) -> int:
    return _change("resume", given)


def _change(action: str, given: Namespace) -> int:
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
