"""``sotbus inbox``: the mail of a subagent (decisions, Names of commands)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import options
from sotbus.cli.main import open_client
from sotbus.cli.poll import add_wait, show
from sotbus.comm.child_mail import child_mailboxes

if TYPE_CHECKING:
    from sotbus.machine.box import Box


def run_inbox(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "inbox",
        "Show what came for a subagent of this session in its turn, as 'sotbus poll' does for the session itself. What "
        "is not read by the end of the turn goes to the session.",
        "  sotbus inbox --for reviewer\n\n"
        "exit status: 0 done (also with no mail), 1 no such subagent, 75 run it again, or no message came in time",
    )
    made.add_argument("--for", dest="child", required=True, metavar="CHILD", help="its name or ID, or its address")
    add_wait(made)
    options.add_form(made)
    given = options.parse(made, words)
    client = open_client(box)
    return show(client, child_mailboxes(client, given.child), given, "inbox")
