"""``sotbus prune --ended``: removal of ended sessions' data, by the node or, if none runs, by this command."""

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
"""Timeout of the request for one page of results. The node's own limit is 60 s."""

NODE_WAIT_S = 20.0
"""How long to wait for a node that holds the store to start listening or to exit."""

PAUSE_S = 0.05
"""Pause before each offline page, during which a starting node can take the store."""


def prune_ended(client: Client, older_days: float, *, unread: bool, yes: bool, as_json: bool) -> int:
    """List ended sessions' data, and remove it if ``yes``. *Errors*: SotbusError, after reporting the progress."""
    if not HAS_NODE:
        raise SotbusError("FAILED: prune --ended is not supported on this system; nothing was pruned")
    watchdog.stop()  # the disk work may take long
    report = output.answer if yes else output.out
    request = PruneRequest(client.folder.root, older_days * 86_400, yes, unread)
    counts: Counter[str] = Counter()
    mailboxes: list[PrunedMailbox] = []
    try:
        while True:
            page = _page(client, request)
            counts.update(page.counts)
            mailboxes += page.mailboxes
            for box in page.mailboxes if not as_json else ():
                if box.removed:  # at once, in case this command is interrupted
                    report(
                        f"  {_name(box)}: {counted(box.unread, 'unread message')} "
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
            _summary(report, counts, [box for box in mailboxes if not box.removed], yes=yes)
    if not (as_json or counts or mailboxes):
        report(f"Nothing to remove for sessions that ended more than {older_days:g} days ago.")
    return EX_FAILED if any(box.problem for box in mailboxes) else 0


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
    for box in kept:
        if box.problem:
            report(f"Skipped {_name(box)}: {output.shown(box.problem)}")
    if unread := [box for box in kept if not box.problem]:
        total = counted(sum(box.unread for box in unread), "unread message")
        report(f"Kept because of {total} (--unread removes these too):")
        for box in unread[: layout.FEW]:
            report(f"{box.unread:>9}  {_name(box)}")
        if len(unread) > layout.FEW:
            report(f"           and {len(unread) - layout.FEW} more; --json lists all")
    if counts and not yes:
        report("Nothing was changed; add --yes to prune.")


def _name(box: PrunedMailbox) -> str:
    return output.shown({"handle": "@", "subagent": "subagent mailbox "}.get(box.kind, "") + box.key)
