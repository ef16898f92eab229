"""``sotbus ack``: acknowledge a message (docs/conversations.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli.context import open_caller
from sotbus.cli.message_ids import whole_id
from sotbus.cli.message_text import read_note
from sotbus.client.session.autostart import make_node_client
from sotbus.wire.session_operations import AckRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_ack(parser: Parser) -> None:
    parser.describe(
        "Acknowledge a message. The sender gets no mail, but sees the acknowledgement in 'sotbus message'.",
        "  sotbus ack 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'merged'\n\nexit status: 0 success, 1 refused or node not running",
    )
    parser.add("--as", "acknowledge as this subagent", dest="child", metavar="CHILD")
    parser.add("id", "the message ID from 'sotbus poll', or its ending")
    parser.add("note", "a short note for the sender", nargs="*", default=[])
    parser.read = read_note


def run_ack(given: Namespace) -> int:
    client = open_caller()
    make_node_client(client).call(AckRequest([whole_id(client, given.id)], " ".join(given.note), given.child or ""))
    return 0
