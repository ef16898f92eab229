"""The check that the ``targets`` of a peer name the recipients that they seem to name.

A bare name matches only a registered service of this box, or the person's inbox. A program that calls ``serve`` is
listed as a service too, but it has a handle. A recipient on a spoke needs its box, as in ``scope@desk``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from sotbus.admin.doctor.check import Check, NotChecked, ok, warning
from sotbus.client.session.mail import read_claim
from sotbus.client.state_folder import find_state_folder
from sotbus.config.all_boxes import apply_grants, why_not_covered
from sotbus.config.peers import Right
from sotbus.errors import SotbusError
from sotbus.links.rights import as_known
from sotbus.wire.address import UUID
from sotbus.wire.kinds import Role
from sotbus.wire.listing import ListStatus
from sotbus.wire.resolve.nodes import KnownNode, select

if TYPE_CHECKING:
    from sotbus.admin.doctor.place import Place
    from sotbus.config.peers import Peer

NEEDS_AT = "a target without @ matches only a registered service"


class TargetFault(NamedTuple):
    """A target that reaches nobody.

    :param instead: the target that was probably meant.
    :param may_start: whether the cause may only be that its program has not run yet.
    """

    target: str
    why: str
    instead: str = ""
    may_start: bool = False


def targets(place: Place) -> Check:
    """Warn of each target that cannot work as it is written. It contacts nobody. *Errors*: NotChecked, OSError."""
    try:
        limited = [peer for peer in place.peers if peer.targets]
    except SotbusError as error:
        raise NotChecked("the peers cannot be read (see node)") from error
    if not limited:
        raise NotChecked("no peer is limited to some targets")
    finder = TargetFinder(place, asks_node=False)
    found = []
    for peer in limited:
        faults = [fault for fault in finder.find_faults(peer) if not fault.may_start]
        if faults:
            found.append(_describe(peer, faults))
    if found:
        return warning("; ".join(check.text for check in found), "; ".join(check.remedy for check in found))
    return ok("no target of a peer has the wrong form")


def check_entry(place: Place, peer: Peer) -> Check | None:
    """Warn of a new entry's targets that name nobody, also if the program of that name has not yet run."""
    with suppress(NotChecked, SotbusError, OSError):  # the entry is valid even if the folders cannot be read
        if faults := TargetFinder(place, asks_node=True).find_faults(peer):
            return _describe(peer, faults)
    return None


class TargetFinder:
    """The search for the recipients of targets: in this box's files, and with ``asks_node`` in its node's listing."""

    def __init__(self, place: Place, *, asks_node: bool) -> None:
        self._place = place
        self._asks_node = asks_node
        self._here = KnownNode(place.own_node.user, place.own_node.host)
        self._spokes = {peer.name: peer for peer in place.peers if peer.role in (Role.LINKED, Role.GUEST)}
        granted = apply_grants(place.peers, place.config.all_boxes or {}, self._here.user)
        self._colleagues = {peer.name for peer in granted if peer.all_boxes}
        self._state = ""
        self._handles: Sequence[str] = ()
        with suppress(NotChecked):  # nothing has run on this box yet
            self._state = find_state_folder(place.client)[0]
            self._handles = list(place.agents)

    def find_faults(self, peer: Peer) -> list[TargetFault]:
        """Check each target of an entry. One is harmless if the entry also has what it was meant to be."""
        listed = peer.targets or ()
        faults = (self._check(peer, target) for target in listed)
        return [fault for fault in faults if fault and fault.instead not in listed]

    def _check(self, peer: Peer, target: str) -> TargetFault | None:
        name, _, selector = target.removeprefix("@").partition("@")
        if selector:
            return self._check_on_box(peer, target, name, selector)
        is_handle = target.startswith("@")
        if name in self._handles if is_handle else self._is_service(name):
            return None
        if UUID.match(name) and not self._lacks(self._here.name, name):
            return None
        if handle := next((handle for handle in self._handles if handle.lower() == name.lower()), ""):
            return TargetFault(target, "its handle is spelt otherwise" if is_handle else NEEDS_AT, f"@{handle}")
        if self._is_service(name):
            return TargetFault(target, "a registered service has no @", name)
        if spoke := next((spoke for spoke in self._spokes.values() if self._has(spoke.name, name)), None):
            return self._check_on_spoke(peer, target, name, spoke)
        if is_handle or UUID.match(name):
            return TargetFault(target, "nobody on this box has that name", may_start=True)
        return TargetFault(target, NEEDS_AT, f"@{name}", may_start=True)

    def _check_on_spoke(self, peer: Peer, target: str, name: str, spoke: Peer) -> TargetFault | None:
        """Check a target without a box, whose name only a spoke has."""
        if peer.may(Right.FORWARD):  # its targets only limit what it lists, on any box
            return None
        if why := self._why_closed(peer, spoke):
            return TargetFault(target, f"it is on {spoke.host}, and {why}")
        return TargetFault(target, f"it is on {spoke.host}, which the target must name", f"{name}@{spoke.host}")

    def _check_on_box(self, peer: Peer, target: str, name: str, selector: str) -> TargetFault | None:
        nodes = select(selector, [self._here, *map(as_known, self._spokes.values())])
        if not nodes:
            return TargetFault(target, f"{selector} is neither this box nor one of its spokes")
        if (spoke := self._spokes.get(nodes[0])) and (why := self._why_closed(peer, spoke)):
            return TargetFault(target, why)
        if self._lacks(nodes[0], name):
            return TargetFault(target, f"nobody on {selector} has that name", may_start=True)
        return None

    def _why_closed(self, peer: Peer, spoke: Peer) -> str:
        """Return why no target lets a peer reach a spoke, or ``""``."""
        if peer.may(Right.FORWARD):
            return ""
        if peer.name not in self._colleagues:
            return "only a link with --all-boxes covers a spoke"
        return why_not_covered(spoke, self._here.user)

    def _is_service(self, name: str) -> bool:
        is_inbox = name.lower() == self._place.config.human_inbox.lower()
        return is_inbox or bool(self._state and not UUID.match(name) and read_claim(self._state, name))

    def _has(self, node: str, name: str) -> bool:
        return (name.lower() if UUID.match(name) else name) in self._listed.get(node, ())

    def _lacks(self, node: str, name: str) -> bool:
        """Check whether a node has answered, and has no recipient of this name."""
        return node in self._listed and not self._has(node, name)

    @cached_property
    def _listed(self) -> dict[str, set[str]]:
        """The names of the recipients of each node that has answered."""
        if not self._asks_node:
            return {}
        try:
            listing = self._place.node_client.listing(status=ListStatus.ALL)
        except (NotChecked, SotbusError):
            return {}
        answered = [self._here.name, *(answer.node for answer in listing.nodes if not answer.detail)]
        names: dict[str, set[str]] = {node: set() for node in answered}
        for row in listing.recipients:
            name, _, node = row.address.partition("@")
            names.setdefault(node, set()).add(name)
        return names


def _describe(peer: Peer, faults: Sequence[TargetFault]) -> Check:
    reasons = "; ".join(f"{fault.target}: {fault.why}" for fault in faults)
    remedy = "run 'sotbus recipients' to see the names"
    if meant := {fault.target: fault.instead for fault in faults if fault.instead}:
        corrected = (meant.get(target, target) for target in peer.targets or ())
        remedy = f"run 'sotbus keys trust {peer.name} --targets {','.join(corrected)}'"
    return warning(f"{peer.name} cannot reach {reasons}", remedy)
