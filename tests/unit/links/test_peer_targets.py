"""The recipients that a peer's ``targets`` let it reach."""

import pytest
from support.agents import U, V

from sotbus.config.peers import Peer
from sotbus.links.rights import may_reach
from sotbus.wire.resolve.nodes import KnownNode

KINDS = {"guard": "service", "review": "handle", U: "instance", f"{U}/helper": "subagent", V: "instance"}


@pytest.mark.parametrize(
    ("targets", "reached"),
    [
        (None, list(KINDS)),
        ((), []),
        (("Guard", "review"), ["guard"]),
        (("@guard", "@review"), ["review"]),
        ((U,), [U, f"{U}/helper"]),
        (("Guard@fs", "review@ann.fs", f"{V}@fs"), ["guard", "review", V]),
        (("guard@gpu", "review@bob.fs"), []),
    ],
)
def test_a_peer_reaches_only_its_targets(targets, reached):
    peer = Peer("bob", "desk", targets=targets)
    assert [name for name, kind in KINDS.items() if may_reach(peer, KnownNode("ann", "fs"), kind, name)] == reached
