"""``sotbus prune --ended``: has the node remove what ended sessions left behind, or does that in its place."""

from __future__ import annotations

import json
import time
from collections import Counter
from typing import TYPE_CHECKING

from sotbus.cli import layout, output
from sotbus.cli.watchdog import watchdog
from sotbus.comm.own_daemon import node_of
from sotbus.doctor.check import counted
from sotbus.errors import EX_FAILED, NeedsNode, SotbusError
from sotbus.machine import HAS_NODE
from sotbus.wire.operations import PruneRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.client import Client
    from sotbus.wire.results import Pruned, PrunedMailbox

PAGE_WAIT_S = 65.0
"""How long a page may take; the node gives it 60 s."""

NODE_WAIT_S = 20.0
"""How long a node that has its store open may take to listen, or to exit."""

PAUSE_S = 0.05
"""How long the store stays free between two pages, so that a starting node gets it."""


def prune_ended(client: Client, older_days: float, *, unread: bool, yes: bool, as_json: bool) -> int:
    """Report what would go, or remove it. *Errors*: SotbusError; what was removed until then is reported first."""
    if not HAS_NODE:
        raise SotbusError("FAILED: prune --ended is not supported on this system; nothing was pruned")
    watchdog.stop()  # the disk may be busy for long
    report = output.answer if yes else output.out
    request = PruneRequest(client.folder.root, older_days * 86_400, yes, unread)
    counts: Counter[str] = Counter()
    mailboxes: list[PrunedMailbox] = []
    try:
        while True:
            page = _page(client, request)
            counts.update(page.counts)
            mailboxes += page.mailboxes
            for one in page.mailboxes if not as_json else ():
                if one.removed:  # at once, in case this command is interrupted
                    report(
                        f"  {_name(one)}: {counted(one.unread, 'unread message')} "
                        f"{'removed' if yes else 'would be removed'}"
                    )
                    output.flush()
            if page.note:
                output.err(f"note: {page.note}")
            if not page.next:
                break
            request = request.replace(after=page.next)
    finally:
        if as_json:
            report(json.dumps({"done": yes, "counts": counts, "mailboxes": mailboxes}))
        elif counts or mailboxes:
            _summary(report, counts, [one for one in mailboxes if not one.removed], yes=yes)
    if not (as_json or counts or mailboxes):
        report(f"Nothing to remove for sessions that ended more than {older_days:g} days ago.")
    return EX_FAILED if any(one.problem for one in mailboxes) else 0


def _page(client: Client, request: PruneRequest) -> Pruned:
    deadline = time.monotonic() + NODE_WAIT_S
    while True:
        try:
            return node_of(client).call(request, PAGE_WAIT_S)
        except NeedsNode:
            from sotbus.node.pruning.offline import prune_offline
            from sotbus.node.store.database import StoreHeld

        time.sleep(PAUSE_S)
        try:
            return prune_offline(client, request)
        except StoreHeld:
            if time.monotonic() >= deadline:
                raise


def _summary(report: Callable[[str], None], counts: Counter[str], kept: list[PrunedMailbox], *, yes: bool) -> None:
    if counts:
        report("Removed:" if yes else "Would remove:")
    for kind, count in counts.items():
        report(f"{count:>9}  {kind}")
    for one in kept:
        if one.problem:
            report(f"Skipped {_name(one)}: {output.shown(one.problem)}")
    if unread := [one for one in kept if not one.problem]:
        total = counted(sum(one.unread for one in unread), "unread message")
        report(f"Kept because of {total} (--unread removes these too):")
        for one in unread[: layout.FEW]:
            report(f"{one.unread:>9}  {_name(one)}")
        if len(unread) > layout.FEW:
            report(f"           and {len(unread) - layout.FEW} more; --json lists all")
    if counts and not yes:
        report("Nothing was changed; add --yes to prune.")


def _name(one: PrunedMailbox) -> str:
    return output.shown({"handle": "@", "subagent": "subagent mailbox "}.get(one.kind, "") + one.key)
