"""A failed turn is a status, from its first error until the model answers or the person takes over."""

import json
import time

from harness.agents import Claude, Codex
from harness.apis import SECRET, ApiError
from harness.model import DISCONNECT
from harness.scenario import scenario
from harness.terminal import wait_until


def expect_obstacle(box, agent, obstacle):
    """Wait until ``top`` shows this obstacle, or none, and return the row's status."""

    def shown():
        status = box.overview(agent).get("status", {})
        return [status] if status.get("obstacle") == obstacle else None

    return wait_until(shown, f"the obstacle {obstacle}")[0]


def wake(box, agent):
    box.send(agent.address)
    agent.next_request("a wake")
    wait_until(lambda: not agent.is_idle(), "the agent shows the turn")


def stored(box, agent, name):
    records = (json.loads(path.read_text()) for path in box.home.path.glob(".sot-comm/**/current/*.json"))
    return next(record[name] for record in records if record["instance"] == agent.id)


def expect_no_secret(box):
    folders = (box.home.path / ".sot-comm", box.state, box.home.path / ".cache/sotbus")
    files = [path for folder in folders for path in folder.rglob("*") if path.is_file()]
    assert [path for path in files if SECRET.encode() in path.read_bytes()] == []
    assert SECRET not in box.sotbus("top", "--json") + box.sotbus("doctor", status=None)


@scenario(Claude, Codex)
def failed_turns(box, kind):
    agent = box.start(kind, environ=box.home.retry_once())
    errors = {ApiError(401): "login", ApiError(400): "failed", DISCONNECT: "outage", ApiError(429): "limit"}
    for error, obstacle in errors.items():
        agent.begin_turn()
        expect_obstacle(box, agent, None)
        agent.fail_turn(error)
        since = expect_obstacle(box, agent, obstacle)["since"]

    wake(box, agent)
    assert expect_obstacle(box, agent, "limit")["since"] == since
    assert stored(box, agent, "has_work")
    agent.fail_turn(ApiError(529))
    box.sotbus("node", "restart")
    assert expect_obstacle(box, agent, "outage")["since"] == since

    wake(box, agent)
    agent.read_mail()
    expect_obstacle(box, agent, None)
    agent.fail_turn(ApiError(529))
    assert expect_obstacle(box, agent, "outage")["since"] > since

    wake(box, agent)
    agent.interrupt()
    expect_obstacle(box, agent, None)
    expect_no_secret(box)


@scenario()
def usage_limit_codex(box):
    agent, resets_at = box.start(Codex), int(time.time()) + 3600
    agent.begin_turn()
    agent.fail_turn(ApiError(429, resets_at, is_plan=True))
    assert expect_obstacle(box, agent, "limit")["resets_at"] == resets_at


@scenario(background=True)
def usage_limit_claude(box):
    """Claude Code continues by itself about a minute after the reset, which does not lift a pause."""
    agent = box.start(Claude, environ=box.home.subscribe())
    agent.begin_turn()
    resets_at = int(time.time()) + 10
    agent.fail_turn(ApiError(429, resets_at, is_plan=True))
    assert expect_obstacle(box, agent, "limit")["resets_at"] == resets_at
    wait_until(lambda: stored(box, agent, "own_retry") == "waiting", "the hook sees the wait")
    box.sotbus("pause", agent.handle)
    wait_until(lambda: box.model.pending, "Claude Code continues", 180)
    agent.next_request()
    assert box.overview(agent)["state"] == "paused"
    agent.fail_turn(ApiError(429, resets_at + 3600, is_plan=True))
    box.sotbus("resume", agent.handle)
    wait_until(lambda: expect_obstacle(box, agent, "limit")["resets_at"] == resets_at + 3600, "the next reset")
    agent.terminal.press("Escape")
    agent.terminal.expect("Automatic continue cancelled")
    wake(box, agent)
    assert stored(box, agent, "own_retry") == "cancelled"
    agent.read_mail()
    agent.end_turn()
    expect_obstacle(box, agent, None)
