"""``sotbus unread``: count the messages in an inbox."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import context, messages, output
from sotbus.cli.context import open_caller, open_client
from sotbus.client.session.mail import Mailboxes

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client


def declare_unread(parser: Parser) -> None:
    parser.describe(
        "Print the number of lines in an inbox and the number of unread messages. Nothing is marked as read.",
        "  sotbus unread              prints '12 3' for 12 lines, of which 3 are unread\n"
        "  sotbus unread api-vm       count another handle's mail\n\n"
        "exit status: 0 success, 1 failure, 75 the inbox is locked; try again",
    )
    parser.add("handle", "a handle or registered service (default: this session's mail)", "handle", nargs="?")
    parser.flag("--json", "print one JSON object")


def run_unread(given: Namespace) -> int:
    """Print ``<total> <unread>`` for a mailbox, without marking anything as read.

    If counting fails, nothing is printed on standard output.
    """
    client = open_caller() if given.handle is None else open_client()
    boxes = _find_counted(client, given.handle)
    total, count = boxes.totals(output.err)
    if given.json:
        output.out(json.dumps({"handle": boxes[0].key, "total": total, "unread": count}))
    else:
        output.out(f"{total} {count}")
    return 0


def _find_counted(client: Client, named: str | None) -> Mailboxes:
    if named is not None and not context.is_script:
        from sotbus.bus.feed.scope import find_service_mailbox  # slow to import

        if service := find_service_mailbox(client, named):
            return Mailboxes([service])
    return messages.named_mailboxes(client, named)
