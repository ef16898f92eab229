"""Tests of requests from other nodes that need other processes."""

from __future__ import annotations

import os

import pytest
from support.node_world import NodeWorld

MESSAGE = {"from": "a", "to": "b", "text": "t", "broadcast": False}


@pytest.mark.quick
@pytest.mark.spec("S67")
def test_a_guests_node_keeps_the_record_and_reports_its_route_to_the_hub(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    os.unlink(nodes.folder.manager_record)  # made by the joins, which knew of no hub
    nodes.refuse_appends()
    config = nodes.config / "sotbus" / "vm.toml"
    config.parent.mkdir(parents=True)
    config.write_text('[topology]\nhub = "labhost"\n')
    node = nodes.serve()
    assert not os.path.exists(nodes.folder.manager_record)
    with nodes.wire() as wire:
        answer = wire.greet().ask("comm.file", MESSAGE | {"to": "far"})
    assert answer["code"] == "file_failed"
    assert "has no link to it" in answer["error"]
    assert "sotbus link HUB" in answer["hint"]
    assert not os.path.exists(nodes.folder.manager_record)
    assert nodes.lines("far") == []
    assert node.end() == 0
