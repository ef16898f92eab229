"""The check that lists the node's open stalls."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, warning
from sotbus.client.session.status import FAILURES, ObstacleKind
from sotbus.machine.times import local_stamp
from sotbus.wire.message import shown
from sotbus.wire.needs import StallCause

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.admin.doctor.place import Place
    from sotbus.wire.results import OpenStall

EXPLAINED_BY: dict[str, str] = {
    **dict.fromkeys((*FAILURES, ObstacleKind.BUDGET, ObstacleKind.UNREAD, ObstacleKind.SILENT), "agents"),
    "scheduler-down": "jobs",
}
"""The causes that another check describes, with their remedy."""

LISTED = 10


def stalls(place: Place) -> Check:
    """Warn of the stalls that the node has reported, or would have if the person had an inbox.

    A background task that keeps failing is a fault.
    """
    if place.node.problem:
        raise NotChecked("the node gives no valid response (see node)")
    if place.node.status is None or not place.node.serves(place.folder.root):
        return ok("no node is watching for stalls")
    return summarize(place.node.status.stalls)


def summarize(found: Sequence[OpenStall]) -> Check:
    if not found:
        return ok("none")
    texts, remedies = [], []
    for stall in found[:LISTED]:
        other = EXPLAINED_BY.get(stall.cause)
        waits = f" (waiting: {stall.waits})" if stall.waits else ""
        texts.append(f"since {local_stamp(stall.since)}, {f'{stall.name} is stalled' if other else stall.text}{waits}")
        remedies.append(f"see {other}" if other else stall.remedy)
    if any(stall.can_dismiss for stall in found):
        remedies.append("or dismiss it with the command that 'sotbus top --once' shows")
    if len(found) > LISTED:
        texts.append(f"and {len(found) - LISTED} more, which 'sotbus node --json' lists")
    verdict = fault if any(stall.cause == StallCause.TASK_FAILS for stall in found) else warning
    return verdict(shown("; ".join(texts)), shown("; ".join(dict.fromkeys(remedies))))
