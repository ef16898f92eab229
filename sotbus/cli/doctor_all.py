"""``sotbus doctor --all``: one line for each of the user's boxes, with a remedy for each fault."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING

from sotbus.admin.doctor.boxes import BoxState, BoxStatus, BoxVerdict, FilingWay, judge
from sotbus.admin.doctor.check import NotChecked
from sotbus.cli import layout, output
from sotbus.client.session.autostart import start_hint
from sotbus.config.loader import setup_record
from sotbus.errors import EX_FAILED, SotbusError
from sotbus.machine.text import counted
from sotbus.wire.boxes import BoxesRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.admin.doctor.place import Place

TITLES = ("BOX", "STATUS", "VERSION", "ROLE", "TRANSPORT", "FILES MAIL", "REPLIES", "LOCK MANAGER")

COLOURS = {
    BoxStatus.OK: output.GREEN,
    BoxStatus.WARNING: output.YELLOW,
    BoxStatus.FAULT: output.RED,
    BoxStatus.ABSENT: output.DIM,
    BoxStatus.UNCHECKED: output.DIM,
}

SEE_DOCTOR = "run 'sotbus doctor' for details"


def report_all(place: Place, *, as_json: bool) -> int:
    """Print the verdict on each box, and return the exit status."""
    verdicts = _verdicts(place)
    if as_json:
        output.out(json.dumps([{"status": verdict.status} | asdict(verdict) for verdict in verdicts]))
    else:
        _print(verdicts)
    return EX_FAILED if any(verdict.status == BoxStatus.FAULT for verdict in verdicts) else 0


def _verdicts(place: Place) -> list[BoxVerdict]:
    """Ask this box's node, without starting it. If that fails, the only verdict is on this box."""
    here = BoxVerdict(place.box.declared_host, state=BoxState.UNKNOWN)
    try:
        if place.node.status is not None:
            here.node = place.node.status.node
            return judge(place.node_client.call(BoxesRequest()), _certified(place))
        here.node = place.own_node.name
        if place.node.absent:
            here.state = BoxState.DOWN
            text, remedy = "its node is not running", start_hint(setup_record(place.environ, place.box.declared_host))
        else:
            text, remedy = place.node.problem or place.node.strange, SEE_DOCTOR
    except NotChecked as reason:
        text, remedy = str(place.config_problem or reason), SEE_DOCTOR
    except SotbusError as error:
        text, remedy = str(error), error.hint or SEE_DOCTOR
    here.add(BoxStatus.FAULT, f"this box cannot ask the others: {text}", remedy)
    return [here]


def _certified(place: Place) -> list[str]:
    """Return the peers whose identities have this node's user."""
    with suppress(SotbusError):  # the running node keeps its last valid certificate and peers
        if identity := place.own_node.identity:
            return [peer.name for peer in place.peers if peer.owner == identity.owner]
    return []


def _print(verdicts: Sequence[BoxVerdict]) -> None:
    """Print the table, then each finding with its remedy, then a summary line."""
    rows = [TITLES, *([output.shown(cell or "-") for cell in _cells(verdict)] for verdict in verdicts)]
    titles, *lines = layout.columns(rows, [0] * len(TITLES))
    output.out(output.colour("  ".join(titles).rstrip(), output.BOLD))
    for verdict, (node, status, *rest) in zip(verdicts, lines, strict=True):
        output.out("  ".join([node, output.colour(status, COLOURS[verdict.status]), *rest]).rstrip())
    for verdict in verdicts:
        for finding in verdict.findings:
            output.out(output.fitted(output.shown(f"{verdict.node}: {finding.text}"), 1))
            output.out(output.fitted(output.shown(f"  -> {finding.remedy}"), 1))
    counts = Counter(verdict.status for verdict in verdicts)
    faults = counts[BoxStatus.FAULT]
    summary = f"faults in {faults} of " if faults else "no faults in "
    summary += counted(len(verdicts), "box", "boxes")
    remarks = {
        BoxStatus.WARNING: "with a warning",
        BoxStatus.ABSENT: "absent (roaming or in a pool)",
        BoxStatus.UNCHECKED: "not checked",
    }
    summary += "".join(f", {counts[status]} {remark}" for status, remark in remarks.items() if counts[status])
    output.out(output.colour(summary, output.RED if faults else output.GREEN))


def _cells(verdict: BoxVerdict) -> list[str | None]:
    is_missing = verdict.state == BoxState.DOWN and verdict.status == BoxStatus.FAULT
    status = verdict.state if is_missing else verdict.status
    files = "through hub" if verdict.files == FilingWay.THROUGH_HUB else verdict.files
    replies = None if verdict.replies is None else "yes" if verdict.replies else "no"
    return [
        verdict.node,
        status,
        verdict.version,
        verdict.role,
        verdict.transport,
        files,
        replies,
        verdict.lock_manager,
    ]
