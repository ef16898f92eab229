"""The steps of ``sotbus setup --remove`` that end this box's links."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial

from sotbus.admin.link.local import LocalBox
from sotbus.admin.link.pairing import Pairing
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan
from sotbus.config import loader, peers
from sotbus.config.pool_cards import is_pooled
from sotbus.errors import ConfigError
from sotbus.machine.text import counted
from sotbus.wire.kinds import Role


def remove(plan: SetupPlan, node: NodeControl, say: Callable[[str], None]) -> None:
    """Add a step that unlinks each peer, except those of the login pool, which has its own step.

    They must come before the step that stops the node, because unlinking writes the node's unit again.
    """
    if not node.record.node:
        return
    folder = loader.config_folder(os.environ)
    host = node.box.declared_host
    try:
        entries = peers.read(peers.peers_file(folder, host))
    except ConfigError as error:
        plan.notes.append(f"The links were kept ({error}). Run 'sotbus unlink --local' on each linked box.")
        return
    if not entries:
        return
    with closing(LocalBox(node.box)) as local:
        entries = tuple(entry for entry in entries if not is_pooled(folder, host, entry.name))
        spokes = [entry for entry in entries if entry.same_user and entry.role in (Role.LINKED, Role.GUEST)]
        for entry in entries:
            where = "here, and there if ssh reaches it" if local.may_log_in(entry) else "here"
            details = []
            if held := local.held_for(entry.name):
                details.append(f"{counted(held, 'message')} held for it will be returned undelivered")
            if len(spokes) > 1 and entry is spokes[-1]:
                details += _describe_split(spokes)
            apply = partial(_unlink, plan, node, entry.name, say)
            plan.add("link", f"unlink {entry.name}, {where}", apply, details, group=entry.name)


def _describe_split(spokes: Sequence[peers.Peer]) -> list[str]:
    """Say what the spokes of this hub lose, and how to link them again."""
    *others, last = spokes
    names = f"{', '.join(spoke.name for spoke in others)} and {last.name}"
    where = last.host if len(others) == 1 else "each of the others"
    return [
        f"this box is the hub of {names}, which will lose each other, and any inbox that they share",
        f"to link them again, run 'sotbus link {others[0].host}' on {where}",
        "to share an inbox again, run 'sotbus link BOX --inbox' where you read it",
    ]


def _unlink(plan: SetupPlan, node: NodeControl, name: str, say: Callable[[str], None]) -> str:
    with ExitStack() as stack, closing(LocalBox(node.box)) as local:
        remedy = Pairing(local, stack, say, lambda _: False).unlink(name, None, "")
    node.reload()
    if remedy:
        plan.notes.append(f"{name} still lists this box. {remedy}")
    return "unlinked"
