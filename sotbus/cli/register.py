"""``sotbus register`` and ``sotbus release``: give a session an address, and retire it (docs/addressing.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.client.session.autostart import make_node_client
from sotbus.wire.actions import Farewell
from sotbus.wire.operations import ReleaseRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_register(parser: Parser) -> None:
    parser.describe(
        "Give this session an address without taking a handle. 'sotbus join' also registers an address.",
        "  sotbus register --label design\n\nexit status: 0 success, 1 refused or node not running",
    )
    parser.add("--label", "a name to show beside the session's ID; '' removes it")
    parser.add("--harness", "the agent that runs this session (default: detected)")
    parser.add("--conversation", "the agent's conversation ID", metavar="ID")


def run_register(given: Namespace) -> int:
    named = {"label": given.label, "harness": given.harness, "conversation": given.conversation}
    said = {name: value for name, value in named.items() if value is not None}
    from sotbus.client.session.register import register_session  # slow, and the other commands do not need it

    output.out(register_session(open_client(), **said))
    return 0


def declare_release(parser: Parser) -> None:
    parser.describe(
        "Retire this session's address, so that no more mail is queued for it. The handle is kept; release it with "
        "'sotbus leave'.",
        "  sotbus release\n\nexit status: 0 success, 1 no such session or node not running",
    )
    parser.flag("--closed", "record that the agent closed the conversation")


def run_release(given: Namespace) -> int:
    make_node_client(open_client()).call(ReleaseRequest(Farewell.CLOSED if given.closed else Farewell.RELEASED))
    return 0
