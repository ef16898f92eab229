"""Tests of a node's connections that need other processes."""

from __future__ import annotations

import pytest
from support.node_world import NodeWorld, Wire
from support.world import until

from sotbus.node.sockets import connection


@pytest.mark.quick
def test_a_thousand_idle_connections_shut_nobody_out(nodes: NodeWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes.join("a", "far")
    node = nodes.serve()
    idle = [Wire(str(nodes.socket)) for _ in range(connection.MAX_CONNECTIONS + 50)]
    try:
        with nodes.wire() as wire:
            wire.greet()
            assert wire.ask("comm.file", {"from": "a", "to": "far", "text": "t"}) == {"ok": True}
        assert [one.hear() for one in idle[:40]] == [None] * 40
    finally:
        for one in idle:
            one.close()
    ended = until(lambda: node.events("client ended"))
    assert "idle longest" in ended[0]["reason"]
