"""``sotbus peers``: the current state of each linked node."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.client.session.autostart import make_node_client
from sotbus.machine.text import clock_difference
from sotbus.wire.kinds import Role
from sotbus.wire.link_states import LinkState
from sotbus.wire.operations import NodeRequest, PeersRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from sotbus.cli.parser import Parser
    from sotbus.wire.results import PeerStatus


def declare_peers(parser: Parser) -> None:
    parser.describe(
        "Contact each node in the peers file, and show its state, version and round-trip time, the rights in each "
        "direction, and whether it blocks the lookup of bare names.",
        "  sotbus peers\n  sotbus peers gpu --json\n\nexit status: 0 success, 1 refused, 2 usage error",
    )
    parser.add("node", "show only this node, given by name, nickname or host", metavar="NODE", nargs="?", default="")
    parser.flag("--json", "print one JSON object per peer")


def run_peers(given: Namespace) -> int:
    node = make_node_client(open_client())
    links = node.call(NodeRequest()).links  # starts the node if none runs
    peers = node.call(PeersRequest(given.node)).peers
    others = [] if given.json or given.node else [link for link in links if link.role == Role.LINK]
    if not (peers or others or given.json):
        output.out("no peers; run 'sotbus link HOST' to link another box")
    for peer in peers:
        for line in [json.dumps(peer)] if given.json else _lines(peer):
            output.out(output.shown(line))
    for link in others:
        state = "up" if link.up else f"down: {link.why}"
        output.out(output.shown(f"{link.node} (runs sot-comm, and takes only mail to @handles): {state}"))
    return 0


def _lines(peer: PeerStatus) -> Iterator[str]:
    state: list[str] = [peer.state]
    if peer.round_trip_s is not None:
        if peer.version:  # a peer that refuses the greeting states none
            state.append(f"sotbus {peer.version}")
        state.append(f"{peer.round_trip_s * 1000:.1f} ms")
    yield f"{peer.node}{f' ({peer.nickname})' if peer.nickname else ''}: {', '.join(state)}"
    marks = {"same user": peer.same_user, "default route": peer.default_route}
    rows = {"role": ", ".join([peer.role, *filter(marks.get, marks)])}
    if peer.allow is None:
        rows["addresses"] = "not enabled on this link; run 'sotbus link' to enable them"
    else:
        only = "" if peer.targets is None else f"; only for {', '.join(peer.targets) or 'nobody'}"
        rows["its rights"] = (", ".join(peer.allow) or "nothing") + only
        rows["our rights"] = "unknown" if peer.state == LinkState.DOWN else ", ".join(peer.granted or ()) or "nothing"
        outside = "looked up there last, and only among handles" if peer.same_user else "not looked up there"
        rows["bare names"] = "looked up there" if peer.in_view else outside
    if peer.all_boxes or peer.all_boxes_granted:
        rows["all boxes"] = _describe_all_boxes(peer)
    if peer.blocks_bare_names:
        why = (
            "it is down and was never listed" if peer.state == LinkState.DOWN else "it does not grant the 'list' right"
        )
        rows["bare names"] = f"BLOCKED, because {why}; add @node to addresses, or set view = false for it"
    if peer.clock_ahead_s is not None and abs(peer.clock_ahead_s) >= 1:
        rows["clock"] = clock_difference(peer.clock_ahead_s)
    if peer.held is not None:
        rows["mail"] = f"{peer.held.describe()}; see 'sotbus held'"
    if peer.detail:
        rows["problem"] = peer.detail
    if peer.hint or peer.advice:
        rows["remedy"] = peer.hint or peer.advice
    yield from (f"  {title:<11} {text}" for title, text in rows.items())


def _describe_all_boxes(peer: PeerStatus) -> str:
    if not peer.all_boxes:
        return "linked only there; to join them, accept its invitation again with --all-boxes"
    if peer.all_boxes_granted:
        return "linked on both hubs"
    if peer.state == LinkState.DOWN:
        return "linked here"
    return f"linked only here; {peer.node} must link again with --all-boxes"
