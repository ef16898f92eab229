"""``sotbus mute``, ``unmute`` and ``mutes``: refuse mail from some senders (docs/addressing.md)."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.cli import arguments, output
from sotbus.cli.context import open_client
from sotbus.client.session.autostart import make_node_client
from sotbus.machine.times import local_stamp
from sotbus.wire import message
from sotbus.wire.actions import MuteAction
from sotbus.wire.operations import MuteRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_mute(parser: Parser) -> None:
    parser.describe(
        "Refuse mail from a session and its subagents, or from a service, until you run 'sotbus unmute'. The sender "
        "gets an error. Messages that you already have are kept, and mail that does not pass a node is not blocked.",
        "  sotbus mute 3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90 --for 1h\n"
        "  sotbus mute guard@gpu\n\n"
        "exit status: 0 success, 1 refused or node not running",
    )
    parser.add("address", "the sender: @handle or an address", "handle")
    parser.add(
        "--for", "unmute after this time, such as 1h", dest="for_s", type=arguments.whole_seconds, metavar="DURATION"
    )


def run_mute(given: Namespace) -> int:
    asked = MuteRequest(MuteAction.ADD, given.address, given.for_s or 0)
    output.out(f"muted {make_node_client(open_client()).call(asked).address}")
    return 0


def declare_unmute(parser: Parser) -> None:
    parser.describe(
        "Accept mail from a muted sender again.",
        "  sotbus unmute guard\n\nexit status: 0 success, 1 the sender was not muted",
    )
    parser.add("address", "the sender, as listed by 'sotbus mutes'", "handle")


def run_unmute(given: Namespace) -> int:
    asked = MuteRequest(MuteAction.REMOVE, given.address)
    output.out(f"unmuted {make_node_client(open_client()).call(asked).address}")
    return 0


def declare_mutes(parser: Parser) -> None:
    parser.describe(
        "List the senders that this session has muted.", "  sotbus mutes\n\nexit status: 0 success, 1 node not running"
    )


def run_mutes(given: Namespace) -> int:
    for mute in make_node_client(open_client()).call(MuteRequest(MuteAction.LIST)).muted:
        until = local_stamp(message.stamp(mute.until)) if mute.until else "unmuted"
        name = f"  ({mute.name})" if mute.name and os.isatty(1) else ""  # scripts read these lines
        output.out(f"{mute.address}  until {until}{name}")
    return 0
