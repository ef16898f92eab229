"""The check of the grants that let a link with a colleague's hub cover all boxes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, ok, some, warning
from sotbus.config.all_boxes import TABLE, apply_grants, why_not_covered, why_not_granted
from sotbus.errors import SotbusError
from sotbus.wire.kinds import Role
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.admin.doctor.place import Place
    from sotbus.config.peers import Peer


def all_boxes(place: Place) -> Check:
    """Warn of each grant that does not count, and name the spokes that the others leave out. It contacts nobody."""
    grants = place.config.all_boxes
    if not grants:
        raise NotChecked("no link with a colleague covers all boxes")
    try:
        user = place.own_node.user
        peers = apply_grants(place.peers, grants, user)
    except SotbusError as error:
        raise NotChecked("the peers cannot be read (see node)") from error
    granted = [peer.name for peer in peers if peer.all_boxes]
    problems = [
        f"the grant for {name} does not count: {_why_ignored(name, public_key, peers, user)}"
        for name, public_key in grants.items()
        if name not in granted
    ]
    if problems:
        source = place.config.source(TABLE)
        return warning(
            shown("; ".join(problems)),
            "link the two hubs again with --all-boxes, or delete that line under [link.all_boxes] in "
            f"{source.path if source else place.config.own_path}",
        )
    text = f"your boxes are open to those of {some(granted)}"
    for peer in peers:
        if peer.role in (Role.LINKED, Role.GUEST) and (why := why_not_covered(peer, user)):
            text += f"; {peer.name} is left out: {why}"
    return ok(text)


def _why_ignored(name: str, public_key: str, peers: Sequence[Peer], user: str) -> str:
    peer = next((peer for peer in peers if peer.name == name), None)
    if peer is None:
        return "the peers file has no entry of that name"
    if peer.public_key != public_key:
        return "it was given for another key than the one in the peers file"
    return why_not_granted(peer, peers, user)
