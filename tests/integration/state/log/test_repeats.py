"""Events that come again and again: the first ones are lines, the others a count."""

from __future__ import annotations

import json
import logging
import resource
import socket
from pathlib import Path
from typing import Any

import pytest
from support.node_world import NodeWorld
from support.world import Clock, until

from sotbus.state.log.formatter import MOST_OF_ALL, MOST_OF_ONE, PERIOD_S, RepeatLimiter
from sotbus.state.log.log import EventLog, Sink

pytestmark = pytest.mark.quick


def written(repeats: RepeatLimiter, event: str, many: int, **fields: object) -> int:
    return sum(repeats.admits("warning", event, fields) for _ in range(many))


def test_a_repeating_event_is_summarised_once_a_minute() -> None:
    clock = Clock()
    repeats = RepeatLimiter(clock)
    assert written(repeats, "filing failed", 12, handle="a", error="x") == MOST_OF_ONE
    assert written(repeats, "filing failed", 2, handle="b") == 2
    assert repeats.due() == []
    assert repeats.wait_s() == PERIOD_S
    clock.now += PERIOD_S
    left_out = 12 - MOST_OF_ONE
    assert repeats.due() == [("warning", "filing failed", {"handle": "a", "error": "x", "repeated": left_out})]
    assert repeats.due(now=True) == []
    assert written(repeats, "filing failed", 3, handle="a") == 0, "it has had its line"
    clock.now += PERIOD_S
    assert [fields["repeated"] for _, _, fields in repeats.due()] == [3]
    clock.now += PERIOD_S
    assert repeats.wait_s() is None
    assert written(repeats, "filing failed", 1, handle="a") == 1, "after a quiet minute it is news again"


def test_lines_are_limited_across_many_subjects() -> None:
    clock = Clock()
    repeats = RepeatLimiter(clock)
    assert sum(written(repeats, "notice", 1, client=str(number)) for number in range(1000)) == MOST_OF_ALL
    assert written(repeats, "link down", 1, peer="ann.lab") == 1
    clock.now += PERIOD_S
    assert [fields["repeated"] for _, _, fields in repeats.due()] == [1000 - MOST_OF_ALL]


def test_closing_the_log_writes_pending_summaries(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    with EventLog(Sink(str(path)), repeats=RepeatLimiter(Clock())) as log:
        for number in range(20):
            log.warning("malformed request", peer="ann.lab", count=number)
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    assert [line["count"] for line in lines] == [*range(MOST_OF_ONE), 19]
    assert lines[-1]["repeated"] == 20 - MOST_OF_ONE


def test_the_count_is_written_after_the_period_without_a_further_event(tmp_path, monkeypatch):
    monkeypatch.setattr("sotbus.state.log.formatter.PERIOD_S", 0.01)
    path, clock = tmp_path / "node.log", Clock()
    with EventLog(Sink(str(path)), repeats=RepeatLimiter(clock)) as log:
        log.error("accept failed")
        until(lambda: log.written)
        log.error("accept failed")
        clock.now += 1
        until(lambda: log.written == 2)
        assert [json.loads(line).get("repeated") for line in path.read_text().splitlines()] == [None, 1]


def test_plugin_records_are_logged_without_exception_text(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    plugin = logging.getLogger("stranger.spool")
    with EventLog(Sink(str(path))):
        plugin.debug("not at this level")
        plugin.info("%d files", 3)
        wrong = plugin.makeRecord(plugin.name, logging.WARNING, "spool.py", 7, "%d files", ("no number",), None)
        logging.getLogger().handlers[-1].handle(wrong)
        try:
            raise ValueError("the secret is swordfish")
        except ValueError:
            plugin.exception("it broke")
    plugin.error("after the end")
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    assert {(line["event"], line["logger"]) for line in lines} == {("library", "stranger.spool")}
    assert [(line["level"], line["reason"], line.get("error_type")) for line in lines[::2]] == [
        ("info", "3 files", None),
        ("error", "it broke", "ValueError"),
    ]
    assert "cannot format" in lines[1]["reason"]
    assert "swordfish" not in path.read_text()


def test_descriptor_shortage_is_logged_once_and_waiting_clients_are_served(nodes: NodeWorld) -> None:
    node = nodes.serve()
    soft, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    assert soft == hard
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, hard))
    with nodes.wire() as wire:
        event: dict[str, Any] = until(lambda: node.events("accept failed"))[0]
        assert (event["level"], event["error"]) == ("error", "Too many open files")
        with socket.socket(socket.AF_UNIX) as another:
            another.connect(str(nodes.socket))
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (hard, hard))
        assert wire.greet().ask("sotbus.status", {})["ok"]
    assert node.end() == 0
    assert all(line.startswith("{") for line in node.text().splitlines()), "and no traceback"
    events = node.events("accept failed")
    assert len(events) <= 2
    assert events[1:] == [] or events[1]["repeated"] > 0
