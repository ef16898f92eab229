"""Where a message goes: each case of a folder, links and a request, and its destination or its refusal."""

from __future__ import annotations

import pytest
from support.told_view import MANAGER, entry

from sotbus.config.peers import Peer
from sotbus.errors import SotbusError
from sotbus.links.links import Links
from sotbus.links.routing import route
from sotbus.state.sessions.registry_view import RegistrySnapshot, RegistryTrouble
from sotbus.state.values import Hop
from sotbus.wire.message import stamp
from sotbus.wire.resolve.local import ANY_BOX, HERE

NOW_S = 1_800_000_000.0
AGENTS = {"b": entry(last_seen=stamp(NOW_S)), "stale": entry(last_seen=stamp(NOW_S - 3600)), "null": None, "odd": {}}

OWN = RegistrySnapshot(MANAGER, "", False, AGENTS, "", 0.0)
EMPTY = RegistrySnapshot(MANAGER, "", False, {}, RegistryTrouble.MISSING, 0.0)
UNREAD = RegistrySnapshot(MANAGER, "", False, {}, RegistryTrouble.UNREADABLE, 0.0)
FOREIGN = RegistrySnapshot(None, "another manager's", False, AGENTS, "", 0.0)
GUEST = RegistrySnapshot(None, "a guest's", True, AGENTS, "", 0.0)

ALONE: dict[str, str] = {}
BOX = {"u.hub": "hub", "u.other": "peer"}
HUB = {"u.one": "linked", "u.two": "linked", "u.guest": "guest"}

PLAIN, FORWARDED, OFFERED, OFFER_ALONE = (False, False), (True, False), (True, True), (False, True)
"""Whether a request is marked as forwarded, and as an offer."""


@pytest.mark.parametrize(
    ("folder", "peers", "to", "marks", "origin", "expected"),
    [
        (OWN, ALONE, "b", PLAIN, None, HERE),
        (OWN, BOX, "b", OFFERED, "u.hub", HERE),
        (OWN, BOX, "stale", PLAIN, None, "no_live_session"),
        (OWN, ALONE, "seen", PLAIN, None, "not_here"),
        (OWN, ALONE, "far", PLAIN, None, "not_here"),
        (OWN, ALONE, "null", PLAIN, None, "not_here"),
        (OWN, ALONE, "odd", PLAIN, None, "not_here"),
        (EMPTY, ALONE, "b", PLAIN, None, "not_here"),
        (UNREAD, HUB, "b", PLAIN, None, "file_failed"),
        # a linked box
        (OWN, BOX, "far", PLAIN, None, "u.hub"),
        (OWN, BOX, "far", FORWARDED, None, "not_here"),
        (OWN, BOX, "far", OFFERED, "u.hub", "not_here"),
        (OWN, BOX, "far", PLAIN, "u.hub", "not_here"),
        # the hub
        (OWN, HUB, "far", PLAIN, None, ANY_BOX),
        (OWN, HUB, "far", FORWARDED, "u.guest", ANY_BOX),
        (OWN, HUB, "far", FORWARDED, "u.one", ANY_BOX),
        (OWN, {"u.one": "linked"}, "far", FORWARDED, "u.one", "not_here"),
        (OWN, HUB, "far", OFFERED, "u.one", "not_here"),
        (EMPTY, HUB, "b", PLAIN, None, ANY_BOX),
        # a box that may not append
        (FOREIGN, BOX, "b", PLAIN, None, "file_failed"),
        (FOREIGN, HUB, "far", PLAIN, None, "file_failed"),
        (GUEST, BOX, "b", PLAIN, None, "u.hub"),
        (GUEST, BOX, "far", PLAIN, None, "u.hub"),
        (GUEST, BOX, "b", FORWARDED, "u.other", "file_failed"),
        (GUEST, BOX, "b", OFFER_ALONE, "u.other", "file_failed"),
        (GUEST, ALONE, "b", PLAIN, None, "file_failed"),
    ],
)
def test_a_request_has_one_destination_or_one_refusal(
    folder: RegistrySnapshot,
    peers: dict[str, str],
    to: str,
    marks: tuple[bool, bool],
    origin: str | None,
    expected: str,
) -> None:
    links = Links({}, [Peer("u", node.removeprefix("u."), "", role) for node, role in peers.items()])
    found = route(to, Hop(origin or "", *marks), folder, links, "vm", lambda _handle, entry: entry.is_live(NOW_S))
    assert (found.code if isinstance(found, SotbusError) else found) == expected


@pytest.mark.parametrize(
    ("folder", "to", "hop", "host", "expected"),
    [
        (OWN, "stale", Hop("u.guest", True, for_guest=True), "vm", HERE),
        (OWN, "far", Hop("u.guest", True, for_guest=True), "vm", "not_here"),
        (GUEST, "b", Hop("u.guest", True, for_guest=True), "vm", "file_failed"),
        (OWN, "b", Hop("u.hub", True, True, others=("VM",)), "other", "left_to_other"),
        (OWN, "b", Hop("u.hub", True, True, others=("third",)), "other", HERE),
        (OWN, "b", Hop("u.hub", True, True, others=("vm",)), "vm", HERE),
    ],
)
def test_a_guests_mail_is_not_passed_on_and_one_box_of_a_folder_takes_an_offer(folder, to, hop, host, expected):
    links = Links({}, [Peer("u", node.removeprefix("u."), "", role) for node, role in HUB.items()])
    found = route(to, hop, folder, links, host, lambda _handle, entry: entry.is_live(NOW_S))
    assert (found.code if isinstance(found, SotbusError) else found) == expected
