"""``sotbus resolve``: show the recipient that an address resolves to (docs/addressing.md)."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import arguments, output
from sotbus.cli.context import open_client
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import EX_FAILED
from sotbus.wire.operations import ResolveRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_resolve(parser: Parser) -> None:
    parser.describe(
        "Show the recipient that an address resolves to, the nodes that were asked, and the rule that decided. "
        "Nothing is sent.",
        "  sotbus resolve guard\n\nexit status: 0 exactly one recipient, 1 none or several, or node not running",
    )
    parser.add("address", arguments.TARGET_HELP, "handle")
    parser.flag("--json", "print one JSON object")


def run_resolve(given: Namespace) -> int:
    found = make_node_client(open_client()).call(ResolveRequest(given.address)).resolution
    status = EX_FAILED if found.error else 0
    if given.json:
        output.out(json.dumps(found))
        return status
    for step in found.steps:
        output.out(output.shown(f"{step.step}: {step.found}"))
    destination = found.destination
    if destination is None:
        output.err(output.shown(f"{found.detail} ({found.error})"))
        if found.hint:
            output.err(output.shown(f"hint: {found.hint}"))
        return status
    output.out(f"-> {destination.address}" + (f": {destination.waits}" if destination.waits else ""))
    return 0
