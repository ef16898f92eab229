"""``sotbus held``: the mail that waits on this node for an unreachable one (docs/conversations.md)."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import SotbusError, UsageError
from sotbus.folder.registry.entry import age_s
from sotbus.machine.text import SEPARATOR, ago
from sotbus.wire.id_endings import choose_id, may_be_ending
from sotbus.wire.operations import CancelHeldRequest, HeldRequest
from sotbus.wire.receipts import ReceiptState

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from sotbus.cli.parser import Parser
    from sotbus.client.node import NodeClient
    from sotbus.wire.results import HeldEntry


def declare_held(parser: Parser) -> None:
    parser.describe(
        "List the messages of all sessions on this node that wait for another node, oldest first, and the last ones "
        "that were returned. Cancelling a message returns it: its sender gets a notice.",
        "  sotbus held\n"
        "  sotbus held cancel 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n"
        "  sotbus held cancel --all --node laptop\n\n"
        "exit status: 0 success, 1 the message is not held or the node is not running, 2 usage error",
    )
    parser.add("action", "the action (default: list the messages)", nargs="?", choices=("cancel",))
    parser.add("ids", "the IDs of the messages", nargs="*", metavar="ID")
    parser.flag("--all", "cancel every held message")
    parser.add("--node", "only mail for this node, given by name, nickname or host", default="")
    parser.flag("--json", "print one JSON object per message")


def run_held(given: Namespace) -> int:
    if given.action is None and given.all:
        raise UsageError("sotbus held: --all needs the action cancel")
    if given.action is not None and bool(given.ids) == given.all:
        raise UsageError("sotbus held cancel: give either message IDs or --all")
    node = make_node_client(open_client())
    watchdog.stop()  # each request has its own timeout
    if given.ids:
        return max(_cancel(node, message_id, given) for message_id in given.ids)
    heading = None
    for entry in _cancel_all(node, given.node) if given.all else _listed(node, given.node):
        if entry.state == ReceiptState.HELD and not given.json and heading != (heading := (entry.to, entry.detail)):
            to = f"{entry.to_name}{SEPARATOR}{entry.to}" if entry.to_name else entry.to
            output.out(output.shown(f"held for {to}" + (f": {entry.detail}" if entry.detail else "")))
            if entry.hint:
                output.out(output.shown(f"  the user must log in again or repair the link: {entry.hint}"))
        heading = heading or ("", "")
        _show(entry, given)
    if heading is None and not given.json:
        output.out(output.shown(f"no mail is held{f' for {given.node}' if given.node else ''}"))
    return 0


def _listed(node: NodeClient, selector: str) -> Iterator[HeldEntry]:
    after = 0
    while True:
        page = node.call(HeldRequest(selector, after))
        yield from page.messages
        if not (after := page.next):
            return


def _cancel_all(node: NodeClient, selector: str) -> Iterator[HeldEntry]:
    while cancelled := node.call(CancelHeldRequest(everything=True, node=selector)).messages:
        yield from cancelled


def _cancel(node: NodeClient, message_id: str, given: Namespace) -> int:
    """Cancel one message, and return the exit status. A failure does not keep the other IDs from being tried."""
    try:
        if may_be_ending(message_id):
            message_id = choose_id(
                message_id, (entry.id for entry in _listed(node, given.node) if entry.state == ReceiptState.HELD)
            )
        [entry] = node.call(CancelHeldRequest(message_id, node=given.node)).messages
    except SotbusError as error:
        if given.json:
            output.json_error(error, id=message_id)
        else:
            output.report(error)
        return error.exit_status
    _show(entry, given)
    return 0


def _show(entry: HeldEntry, given: Namespace) -> None:
    age = ago(max(0, age_s(entry.at, time.time()) or 0))
    if given.json:
        output.out(json.dumps(entry))
    elif entry.state == ReceiptState.HELD:
        output.out(output.shown(f"  {entry.id}  {age:<8}  [{entry.from_}] {entry.text}"))
    else:
        output.out(output.shown(f"returned {entry.id} (for {entry.to}), {age}: {entry.reason}: {entry.detail}"))
