"""Three real nodes that all call each other ``linked``: what that costs, what is said of it, and a silent one."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from support.node_hub import Box
from support.node_world import NodeProcess
from support.world import until
from support.zmq_ends import reserved

NAMES = ("b0", "b1", "b2")


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[tuple[list[Box], list[NodeProcess]]]:
    with ExitStack() as stack:
        boxes = []
        for name in NAMES:
            box = Box(tmp_path / name, name, stack.enter_context(reserved()))
            stack.callback(box.close)
            boxes.append(box)
        for box in boxes:
            box.trust(boxes)
        nodes = [box.begin() for box in boxes]
        for node in nodes:
            node.until_said("READY=1")
        for box in boxes:
            until(box.knows)
        yield boxes, nodes


@pytest.mark.slow
def test_three_fully_linked_nodes(mesh: tuple[list[Box], list[NodeProcess]]) -> None:
    boxes, nodes = mesh
    before = sum(box.asked() for box in boxes)
    assert boxes[0].ask("typo") == {"error": "no box knows that handle: typo", "code": "not_here"}
    boxes[2].join("far")
    assert boxes[0].ask("far") == {"ok": True}
    assert [line["msg"] for line in boxes[2].lines("far")] == ["t"]
    assert sum(box.asked() for box in boxes) - before == 2 * 2

    for node in nodes:
        assert {event["level"] for event in until(partial(node.events, "link roles"))} == {"warning"}
    checked = boxes[1].command("serve", "--check")
    assert checked.returncode == 0
    assert checked.stdout.count("WARNING: ") == 2
    assert "both nodes give each other the role linked" in checked.stdout

    boxes[1].amend("stale", host="b1", last_seen="2020-01-01T00:00:00Z")
    assert boxes[0].ask("stale") == {"error": "no live session holds @stale", "code": "no_live_session"}
    silent = boxes[2].node
    nodes[2].tell(signal.SIGSTOP)
    try:
        answer = boxes[0].ask("stale")
    finally:
        nodes[2].tell(signal.SIGCONT)
    assert answer["error"] == f"no live session holds @stale; {silent} did not answer, so the outcome is unknown"
    assert (answer["code"], answer["outcome_unknown"]) == ("no_live_session", True)
