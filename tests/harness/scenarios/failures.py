"""A failed turn is a status, from its first error until the model answers or the person takes over."""

import json
import time

from harness.agents import Claude, Codex
from harness.apis import SECRET, ApiError
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.model import DISCONNECT
from harness.scenario import scenario
from harness.terminal import wait_until


def expect_obstacle(box, agent, obstacle):
    """Wait until ``top`` shows this obstacle, or none, and return the row's status."""

    def shown():
        status = box.overview(agent).get("status", {})
        return [status] if status.get("obstacle") == obstacle else None

    return wait_until(shown, f"the obstacle {obstacle}")[0]


def start(box, kind, **options):
    """Start an agent that mail wakes at once after a failed turn, because the node makes no attempts of its own."""
    box.reconfigure("[wake]\nretry = false")
    return box.start(kind, **options)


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
    agent = start(box, kind, environ=box.home.retry_once())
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


@scenario(Pi, Opencode1, Opencode2, Hermes)
def failed_turn(box, kind):
    agent = start(box, kind)
    agent.begin_turn()
    agent.fail_turn(ApiError(401))
    since = expect_obstacle(box, agent, "login")["since"]
    if kind is not Opencode2:  # which tries again by itself for over a minute
        wake(box, agent)
        agent.fail_turn(ApiError(429, time.time() + 1))
        assert expect_obstacle(box, agent, "limit")["since"] == since
        assert box.overview(agent)["unread"] == 1
    wake(box, agent)
    agent.read_mail()
    expect_obstacle(box, agent, None)
    agent.fail_turn()
    assert expect_obstacle(box, agent, "failed")["since"] > since
    assert stored(box, agent, "has_work")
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
    agent = start(box, Claude, environ=box.home.subscribe())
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
