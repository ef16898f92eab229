"""``sotbus thread``: show a message and its replies."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import arguments, feed_hints, messages, output
from sotbus.cli.context import open_caller
from sotbus.cli.reading import MailView
from sotbus.errors import Refused
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_thread(parser: Parser) -> None:
    parser.describe(
        "Show a thread, oldest first: a message that you sent or received, and all its replies on this node.",
        "  sotbus thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n\nexit status: 0 success, 1 thread not found or node not running",
    )
    parser.add("id", "the ID of any message in the thread, or its ending")
    arguments.add_form(parser)


def run_thread(given: Namespace) -> int:
    view = MailView(open_caller())
    try:
        thread = view.read_thread(given.id)
    except Refused as error:
        feed_hints.add_thread_hint(view.client, error, given.id)
        raise
    ages = messages.Ages(view.client.clock())
    for entry in thread:
        if entry is not None and given.json:
            output.out(messages.as_json(entry.line))
        elif entry is not None:
            output.out(view.format(entry.stored, raw=given.raw, ages=ages, state=entry.state))
        elif not given.json:
            output.out(messages.PRUNED)
    if thread and thread[0] is not None and not given.json:
        _note_whole_thread(thread[0].stored)
    return 0


def _note_whole_thread(first: StoredMessage) -> None:
    """Name the box that has the rest of a thread, if this one has only an answer that it has passed on."""
    from sotbus.wire.boxes import command_on, is_plain_word
    from sotbus.wire.quotations import find_notice

    answer_id = str(find_notice(first).get("passed_on", ""))
    if is_plain_word(answer_id):
        command = command_on(first.origin.node, f"thread {answer_id}")
        output.err(f"note: this thread began on another box; for all of it, run '{command}'")
