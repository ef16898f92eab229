"""The verdict on each of the user's boxes, for ``sotbus doctor --all``. It judges the nodes' reports, without I/O.

The faults of a link between the hub and a spoke are the spoke's, so that every box shows the same table.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.config.peers import RIGHTS, Right
from sotbus.wire.boxes import ContactOutcome
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from sotbus.wire.boxes import BoxContact, Boxes, BoxReport


class BoxStatus(StrEnum):
    """The verdict on a box, in a word. Only ``FAULT`` makes the command fail."""

    OK = "ok"
    WARNING = "warning"
    FAULT = "fault"
    ABSENT = "absent"
    UNCHECKED = "unchecked"


class BoxState(StrEnum):
    """Whether a box's node has answered. It is ``UNKNOWN`` if the node could not be asked."""

    UP = "up"
    DOWN = "down"
    UNKNOWN = "unknown"


class FilingWay(StrEnum):
    """The way in which a box files mail for handles."""

    ITSELF = "itself"
    THROUGH_HUB = "hub"
    NOT_AT_ALL = "no"


SINGLE = "single"
"""The role of a box that is linked with no other box of its user."""


SAME_USER = " --same-user"

NEEDED_FOR = {
    Right.SEND: "mail by address",
    Right.REPLY: "replies",
    Right.FORWARD: "mail by address to other spokes",
    Right.RELAYED: "mail by address from other spokes, and replies to their mail",
}
"""The kind of mail that each right allows, for the text of a finding."""


@dataclass
class BoxFinding:
    """A fault of a box, or a warning."""

    status: BoxStatus
    text: str
    remedy: str


@dataclass
class BoxVerdict:
    """One line of ``doctor --all``. A value that is unknown is None."""

    node: str
    role: str | None = None
    state: BoxState = BoxState.UP
    version: str | None = None
    transport: str | None = None
    lock_manager: str | None = None
    files: FilingWay | None = None
    replies: bool | None = None
    findings: list[BoxFinding] = field(default_factory=list)

    @property
    def status(self) -> BoxStatus:
        """The worst status of its findings; without any, ``BoxStatus.OK`` if it is up."""
        found = {finding.status for finding in self.findings}
        if found:
            return BoxStatus.FAULT if BoxStatus.FAULT in found else BoxStatus.WARNING
        return {BoxState.UP: BoxStatus.OK, BoxState.DOWN: BoxStatus.ABSENT}.get(self.state, BoxStatus.UNCHECKED)

    def add(self, status: BoxStatus, text: str, remedy: str) -> None:
        self.findings.append(BoxFinding(status, text, remedy))


@dataclass(frozen=True)
class LinkEnd:
    """A node, and the rights that it grants the other end of a link; None if its entry has no ``allow``."""

    node: str
    grants: Sequence[str] | None


def judge(boxes: Boxes, certified: Collection[str] = ()) -> list[BoxVerdict]:
    """Return the verdict on each box: the hub first, and the others by name.

    :param certified: the peers whose identities show that they are the user's. Their remedies omit ``--same-user``,
        which would also apply to colleagues who get a copy of the peers file.
    """
    own, hub = boxes.own, next((contact for contact in boxes.contacts if contact.role == Role.HUB), None)
    others = [contact for contact in boxes.contacts if contact is not hub]
    spokes = [contact for contact in others if contact.role != Role.PEER] if hub is None else boxes.spokes
    has_several = len(spokes) + len(boxes.unchecked) + (hub is not None) > 1
    here = _reported(BoxVerdict(own.node), own)
    verdicts = [here, *(_contacted(contact, own.node, own, has_several) for contact in others)]
    if hub is None:
        if spokes:
            here.role = Role.HUB
        else:
            here.role = Role.PEER if others else SINGLE
        here.transport, here.replies = _transports(spokes or others), _any_replies(verdicts[1:])
        _check_filing(here, own, None)
    else:
        known = {verdict.node for verdict in verdicts}
        verdicts += [_contacted(c, hub.node, hub.report, has_several) for c in spokes if c.node not in known]
        verdicts += [BoxVerdict(node, state=BoxState.UNKNOWN) for node in boxes.unchecked]
        _check_as_spoke(here, boxes, hub, has_several)
        verdicts.append(_own_hub(boxes, hub, [verdict for verdict in verdicts if verdict.role != Role.PEER]))
    for verdict in verdicts:
        linked_with = hub.node if hub is not None and verdict is here else verdict.node
        if linked_with in certified:
            for finding in verdict.findings:
                finding.remedy = finding.remedy.replace(SAME_USER, "")
    return sorted(verdicts, key=lambda verdict: (verdict.role != Role.HUB, verdict.node))


def _check_as_spoke(here: BoxVerdict, boxes: Boxes, hub: BoxContact, has_several: bool) -> None:
    """Complete the verdict on this box, which has a hub."""
    own = boxes.own
    here.role = boxes.role or (Role.GUEST if own.is_guest else Role.LINKED)
    here.transport = hub.transport or None
    if hub.outcome == ContactOutcome.DOWN:
        here.replies = False
        lost = "file mail for handles or reach other boxes" if own.relies_on_hub else "reach other boxes"
        here.add(BoxStatus.WARNING, f"it cannot {lost} while its hub is down", f"see {hub.node}")
        if own.relies_on_hub:
            here.files = FilingWay.NOT_AT_ALL
            return
    else:
        _check_rights(here, LinkEnd(own.node, hub.allow), LinkEnd(hub.node, hub.granted), own, has_several)
    _check_filing(here, own, hub.report)


def _own_hub(boxes: Boxes, hub: BoxContact, spokes: Sequence[BoxVerdict]) -> BoxVerdict:
    """Return the verdict on this box's hub."""
    verdict = _reached(hub, boxes.own.node)
    verdict.transport = _transports([hub, *boxes.spokes])
    if hub.outcome == ContactOutcome.DOWN:
        verdict.findings[0].text += "; its other spokes cannot be checked"
        return verdict
    verdict.replies = _any_replies(spokes)
    if hub.report is not None:
        _check_filing(verdict, hub.report, None)
        if boxes.unlisted:
            remedy = _trust(hub.node, boxes.own.node, [*(hub.granted or ()), Right.LIST, Right.FORWARD])
            verdict.add(BoxStatus.WARNING, f"its other spokes are not checked: {boxes.unlisted}", remedy)
    return verdict


def _contacted(contact: BoxContact, asker: str, asker_report: BoxReport | None, has_several: bool) -> BoxVerdict:
    """Return the verdict on a spoke that its hub ``asker`` has contacted, or on a peer of ``asker``."""
    verdict = _reached(contact, asker)
    if contact.outcome == ContactOutcome.DOWN:
        return verdict
    is_spoke = contact.role != Role.PEER
    if contact.version:  # a box that refuses the greeting states no rights
        ends = LinkEnd(contact.node, contact.granted), LinkEnd(asker, contact.allow)
        _check_rights(verdict, *ends, contact.report, has_several and is_spoke)
    if contact.report is not None:
        _check_filing(verdict, contact.report, asker_report if is_spoke else None)
    return verdict


def _reached(contact: BoxContact, asker: str) -> BoxVerdict:
    """Begin a verdict with the outcome of contacting the box."""
    node = contact.node
    verdict = BoxVerdict(node, contact.role, version=contact.version or None, transport=contact.transport or None)
    if contact.outcome == ContactOutcome.DOWN:
        verdict.state = BoxState.DOWN
        if not contact.may_be_absent:
            remedy = f"start {node}, and run 'sotbus doctor' there"
            if contact.role != Role.HUB:
                remedy += f"; if it is often switched off, {roaming_remedy([node], asker)}"
            verdict.add(BoxStatus.FAULT, f"it is down: {contact.detail or 'no link'}", contact.hint or remedy)
    elif contact.outcome == ContactOutcome.WITHHELD and contact.granted is not None:
        # otherwise its rights get a finding
        remedy = _trust(node, asker, [*contact.granted, Right.LIST])
        verdict.add(BoxStatus.WARNING, f"it does not report: {contact.detail}", remedy)
    if contact.clash:
        verdict.add(
            BoxStatus.FAULT, f"on {asker}, {contact.clash}", "run 'sotbus unlink' for these two, and link them again"
        )
    return _reported(verdict, contact.report) if contact.report is not None else verdict


def roaming_remedy(nodes: Sequence[str], hub: str) -> str:
    """Return the two ways to tell the node ``hub`` that these nodes are often absent."""
    name = nodes[0] if len(nodes) == 1 else "NAME"
    return f"link it again from there with --roaming, or on {hub} run 'sotbus keys trust {name} --no-view'"


def _reported(verdict: BoxVerdict, report: BoxReport) -> BoxVerdict:
    verdict.version, verdict.lock_manager = report.version, report.lock_manager or None
    return verdict


def _check_filing(verdict: BoxVerdict, report: BoxReport, hub: BoxReport | None) -> None:
    """Judge how a box files mail for handles. ``hub`` is the report of its hub, or None if that is unknown."""
    if not report.obstacle:
        verdict.files = FilingWay.ITSELF
    elif not report.relies_on_hub:
        verdict.files = FilingWay.NOT_AT_ALL
        verdict.add(BoxStatus.FAULT, f"it cannot file mail: {report.obstacle}", _filing_remedy(report))
    elif hub is not None:
        finding = hand_over_fault(report, verdict.role or "", hub)
        verdict.files = FilingWay.THROUGH_HUB if finding is None else FilingWay.NOT_AT_ALL
        verdict.findings += [finding] if finding else []


def hand_over_fault(guest: BoxReport, role: str, hub: BoxReport) -> BoxFinding | None:
    """Return why a hub would not file the mail of a guest that cannot append, or None if it would.

    :param role: the role that the hub gives the guest.
    """
    if hub.obstacle:
        text = f"its mail is filed by {hub.node}, which cannot file mail: {hub.obstacle}"
        return BoxFinding(BoxStatus.FAULT, text, _filing_remedy(hub))
    if guest.record != hub.record:
        text = f"it cannot append to its comm folder, which is not that of its hub {hub.node}"
        return BoxFinding(
            BoxStatus.FAULT, text, f"run 'sotbus doctor' on {guest.node}, and see shared-folders.md in the manual"
        )
    if role != Role.GUEST:
        text = f"it cannot append, and {hub.node} files mail by address only for a guest"
        return BoxFinding(BoxStatus.FAULT, text, f"on {hub.node}, run 'sotbus keys trust {guest.node} --role guest'")
    return None


def _filing_remedy(report: BoxReport) -> str:
    return report.hint or f"run 'sotbus doctor' on {report.node}"


def _check_rights(
    verdict: BoxVerdict, spoke: LinkEnd, hub: LinkEnd, report: BoxReport | None, has_several: bool
) -> None:
    """Judge the rights of a link in both directions. Those that no reply needs may have been narrowed on purpose.

    :param report: the spoke's report, if there is one.
    :param has_several: whether the hub has other spokes, whose mail it forwards.
    """
    verdict.replies = True
    for end, other, through_hub in ((spoke, hub, Right.RELAYED), (hub, spoke, Right.FORWARD)):
        needed = (Right.SEND, Right.REPLY, through_hub) if has_several else (Right.SEND, Right.REPLY)
        if missing := [right for right in needed if right not in (end.grants or ())]:
            stops_replies = Right.REPLY in missing or Right.RELAYED in missing
            verdict.replies &= not stops_replies
            effects = "; ".join(f"'{right}' ({NEEDED_FOR[right]})" for right in missing)
            granted = [*((Right.LIST,) if end.grants is None else end.grants), *missing]
            more = "" if end.grants is not None else SAME_USER + " --default-route" * (has_several and end is spoke)
            remedy = _trust(end.node, other.node, granted, more)
            verdict.add(
                BoxStatus.FAULT if stops_replies else BoxStatus.WARNING,
                f"{end.node} does not grant {other.node} {effects}",
                remedy,
            )
    if has_several and report is not None and spoke.grants is not None and report.default_route != hub.node:
        verdict.replies = False
        verdict.add(
            BoxStatus.FAULT,
            f"{hub.node} is not its default route, so it cannot address the other spokes or reply to all their mail",
            f"on {spoke.node}, run 'sotbus keys trust {hub.node} --default-route'",
        )


def _trust(node: str, peer: str, granted: Sequence[str], more: str = SAME_USER) -> str:
    """Return the step that gives ``peer`` these rights on ``node``, with the further options ``more``."""
    allow = ",".join(right for right in RIGHTS if right in granted)
    return f"on {node}, run 'sotbus keys trust {peer} --allow {allow}{more}'"


def _transports(contacts: Sequence[BoxContact]) -> str | None:
    return ",".join(sorted({contact.transport for contact in contacts} - {""})) or None


def _any_replies(others: Sequence[BoxVerdict]) -> bool:
    """Return whether replies cross any of the links to these boxes, or no such link could be checked."""
    known = [verdict.replies for verdict in others if verdict.replies is not None]
    return any(known) or not known
