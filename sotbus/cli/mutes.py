"""``sotbus mute``, ``unmute`` and ``mutes``: from whom this session takes no mail."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import options, output
from sotbus.cli.main import open_client
from sotbus.comm.addresses import agent_client
from sotbus.wire import message
from sotbus.wire.agent_operations import MUTE

if TYPE_CHECKING:
    from sotbus.machine.box import Box


def run_mute(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "mute",
        "Take no mail from a session, its subagents or a service, until 'sotbus unmute'. Whoever writes to you by an "
        "address hears so; what came before stays. Mail to your handle (@name) is not stopped.",
        "  sotbus mute 3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90 --for 1h\n\n"
        "exit status: 0 muted, 1 refused, or no node runs",
    )
    made.add_argument("address", help="whom, as for 'sotbus send'")
    made.add_argument(
        "--for", dest="for_s", type=options.whole_seconds, metavar="DURATION", help="for how long, such as 1h"
    )
    given = options.parse(made, words)
    asked = {"action": "add", "address": given.address, "for_s": given.for_s or 0}
    output.out(f"muted {agent_client(open_client(box)).ask(MUTE, asked)['address']}")
    return 0


def run_unmute(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "unmute",
        "Take mail from a muted sender again.",
        "  sotbus unmute guard\n\nexit status: 0 done, 1 it was not muted",
    )
    made.add_argument("address", help="whom, as 'sotbus mutes' lists it")
    given = options.parse(made, words)
    asked = {"action": "remove", "address": given.address}
    output.out(f"unmuted {agent_client(open_client(box)).ask(MUTE, asked)['address']}")
    return 0


def run_mutes(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "mutes", "List from whom this session takes no mail.", "  sotbus mutes\n\nexit status: 0 listed, 1 no node runs"
    )
    options.parse(made, words)
    for one in agent_client(open_client(box)).ask(MUTE, {"action": "list"})["muted"]:
        output.out(f"{one['address']}  {'until ' + message.stamp(one['until']) if one['until'] else 'until unmuted'}")
    return 0
