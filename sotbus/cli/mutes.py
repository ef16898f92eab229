"""``sotbus mute``, ``unmute`` and ``mutes``: from whom this session takes no mail."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.comm.addresses import agent_client
from sotbus.wire import message
from sotbus.wire.agent_operations import MUTE

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.machine.box import Box


def run_mute(given: Namespace, box: Box | None) -> int:
    asked = {"action": "add", "address": given.address, "for_s": given.for_s or 0}
    output.out(f"muted {agent_client(open_client(box)).ask(MUTE, asked)['address']}")
    return 0


def run_unmute(given: Namespace, box: Box | None) -> int:
    asked = {"action": "remove", "address": given.address}
    output.out(f"unmuted {agent_client(open_client(box)).ask(MUTE, asked)['address']}")
    return 0


def run_mutes(given: Namespace, box: Box | None) -> int:
    for one in agent_client(open_client(box)).ask(MUTE, {"action": "list"})["muted"]:
        output.out(f"{one['address']}  {'until ' + message.stamp(one['until']) if one['until'] else 'until unmuted'}")
    return 0
