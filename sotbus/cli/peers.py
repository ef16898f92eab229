"""``sotbus peers``: the linked nodes, as this box's node finds them now."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.comm.own_daemon import node_of
from sotbus.wire.operations import NodeRequest, PeersRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from sotbus.wire.results import PeerStatus


def run_peers(given: Namespace) -> int:
    node = node_of(open_client())
    node.call(NodeRequest())  # starts the node if none runs
    peers = node.call(PeersRequest(given.node)).peers
    if not peers and not given.json:
        output.out("no peers; run 'sotbus link HOST' to link another box")
    for one in peers:
        for line in [json.dumps(one)] if given.json else _lines(one):
            output.out(output.shown(line))
    return 0


def _lines(one: PeerStatus) -> Iterator[str]:
    state = [one.state]
    if one.round_trip_s is not None:
        state += [f"sotbus {one.version}" if one.version else "an older release", f"{one.round_trip_s * 1000:.1f} ms"]
    yield f"{one.node}{f' ({one.nickname})' if one.nickname else ''}: {', '.join(state)}"
    marks = {"same user": one.same_user, "default route": one.default_route}
    rows = {"role": ", ".join([one.role, *filter(marks.get, marks)])}
    if one.allow is None:
        rows["addresses"] = "not enabled on this link; run 'sotbus link' to enable them"
    else:
        only = "" if one.targets is None else f"; only for {', '.join(one.targets) or 'nobody'}"
        rows["its rights"] = (", ".join(one.allow) or "nothing") + only
        rows["our rights"] = "unknown" if one.state == "down" else ", ".join(one.granted or ()) or "nothing"
        rows["bare names"] = "looked up there" if one.in_view else "not looked up there"
    if one.blocks_bare_names:
        why = "it is down" if one.state == "down" else "it does not grant the 'list' right"
        rows["bare names"] = f"BLOCKED, because {why}; add @node to addresses, or set view = false for it"
    if one.detail:
        rows["problem"] = one.detail
    yield from (f"  {title:<11} {text}" for title, text in rows.items())
