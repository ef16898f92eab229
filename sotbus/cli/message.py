"""``sotbus message``: show a message's receipt or its text (docs/conversations.md)."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from sotbus.cli import arguments, messages, output, poll_page
from sotbus.cli.context import open_caller
from sotbus.cli.message_ids import whole_id
from sotbus.cli.watchdog import watchdog
from sotbus.client import waiting
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import EX_FAILED, EX_TRY_AGAIN, Refused, UsageError
from sotbus.machine.text import bounded
from sotbus.machine.times import local_stamp
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.message import shown_text, stamp
from sotbus.wire.operations import MessageRequest
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client


def declare_message(parser: Parser) -> None:
    parser.describe(
        "Show the receipt of a message that you sent or received: each state that it has reached, with the time and "
        "details. --body prints its text instead: byte for byte, or with control characters escaped on a terminal.",
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n"
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD --body > fix.diff\n"
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD --wait acked --within 10m\n\n"
        "exit status: 0 success, 1 message not found or node not running, 75 timed out",
    )
    parser.add("id", "the message ID, or its ending")
    parser.flag("--body", "print only the message's text")
    parser.add("--wait", "wait until the message reaches this state", choices=("shown", "acked", "replied"))
    parser.add(
        "--within",
        "give up after this time, such as 10m (default: no limit)",
        type=arguments.seconds,
        metavar="DURATION",
    )
    parser.flag("--json", "print one JSON object")


def run_message(given: Namespace) -> int:
    if given.within is not None and given.wait is None:
        raise UsageError("sotbus message: --within needs --wait")
    if given.body and (given.json or given.wait is not None):
        raise UsageError("sotbus message: --body cannot be combined with --json or --wait")
    client = open_caller()
    try:
        given.id = whole_id(client, given.id)
        return _print_message(client, given)
    except Refused as error:
        _name_feed(client, error, given.id)
        raise


def _name_feed(client: Client, error: Refused, typed: str) -> None:
    from sotbus.cli.feed_hints import add_thread_hint  # slow to import

    add_thread_hint(client, error, typed)


def _print_message(client: Client, given: Namespace) -> int:
    if given.body:
        print_body(_find_text(client, given.id))
        return 0
    status, found = 0, None
    if given.wait is not None:
        watchdog.stop()
        pin_code()
        awaited = waiting.Awaited(given.id, is_asker=False)
        found = waiting.wait_for(make_node_client(client), awaited, given.wait, given.within or float("inf"))
        if found is None:
            status = EX_TRY_AGAIN
        elif found.state == ReceiptState.WILL_NOT_RUN:
            status = EX_FAILED
    found = found or make_node_client(client).call(MessageRequest(given.id))
    if given.json:
        output.out(json.dumps(found))
        return status
    output.out(f"{found.state} -> {found.address}")
    width = len(local_stamp(stamp()))
    for fact in found.facts:
        by = " ".join(map(local_stamp, fact.by.split(" ")))  # that of held mail says until when it is held
        if fact.state == ReceiptState.SHOWN:  # the evidence is the recipient's latest poll
            by = f"or earlier; {by}"
        output.out(output.shown(f"  {fact.state:<14} {local_stamp(fact.at):<{width}}  {by}".rstrip()))
    return status


def _find_text(client: Client, message_id: str) -> str:
    """Return the whole text of a message in one of the caller's threads. *Errors*: SotbusError."""
    from sotbus.bus.values import parse_message
    from sotbus.wire.quotations import find_notice, unquote_text
    from sotbus.wire.resolve.errors import NotFound

    thread = filter(None, (parse_message(line.encode(), "") for line in make_node_client(client).thread(message_id)))
    matches = [found for found in thread if found.id.lower() == message_id.lower()]
    found = max(matches, key=lambda match: match.id == message_id, default=None)
    if found is None:
        raise NotFound(f"the text of {bounded(message_id)} is no longer stored; its mailbox was pruned")
    return unquote_text(found.text) if find_notice(found.stored) else found.text


def print_body(text: str) -> None:
    """Print a text exactly. On a terminal, escape its control characters and end its last line."""
    if os.isatty(1):
        output.out(shown_text(text).removesuffix("\n"))
    else:
        output.out_lines(text.encode("utf-8", "backslashreplace"))


def format_line(line: str, given: Namespace, client: Client) -> str:
    """Return a stored message, whole, in the format of ``poll``.

    One that has been pruned (deleted from its mailbox) gives a placeholder, or ``""`` with ``--json``.
    """
    stored = StoredMessage.parse(line.encode())
    if stored is None:
        return "" if given.json else messages.PRUNED
    if given.json:
        return messages.as_json(line.encode())
    return poll_page.make_renderer(client, getattr(given, "raw", False), messages.Ages(client.clock()))(stored)
