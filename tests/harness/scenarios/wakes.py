"""An idle session is woken, however it became idle."""

import os
import subprocess
import time

from harness.agents import Claude, Codex, CodexUnlisted
from harness.scenario import scenario

TEN_MINUTES_AND_MORE_S = 640
"""Exceeds sot-comm's liveness limit and Claude Code's default hook timeout."""


@scenario()
def fresh(box):
    for _ in range(10):
        agent = box.start(Claude)
        agent.check_wake()
        agent.quit()


@scenario()
def fresh_on_busy_cpu(box):
    loops = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in os.sched_getaffinity(0)]
    try:
        fresh(box)
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()


@scenario(Claude, Codex)
def every_target(box, kind):
    agent = box.start(kind)
    for target in (agent.address, agent.handle, f"@{agent.handle}", agent.id):
        agent.check_wake(target)


@scenario()
def after_resume(box):
    first = box.start(Claude)
    first.take_turn()
    first.quit()
    resumed = box.start(Claude, "--resume", first.id)
    assert (resumed.id, resumed.handle) == (first.id, first.handle)
    resumed.check_wake()


@scenario()
def after_fork(box):
    first = box.start(Claude)
    first.take_turn()
    fork = box.start(Claude, "--resume", first.id, "--fork-session")
    assert fork.handle != first.handle
    fork.check_wake()
    first.check_wake()


@scenario()
def after_clear(box):
    agent = box.start(Claude)
    agent.take_turn()
    old, handle = agent.id, agent.handle
    agent.switch("/clear")
    agent.expect_joined()
    assert agent.handle == handle
    parked = box.send(old, "queued")
    assert parked not in agent.check_wake()


@scenario()
def after_slash_resume(box):
    agent = box.start(Claude)
    agent.take_turn()
    old = agent.id
    agent.switch("/clear")
    agent.expect_joined()
    agent.switch(f"/resume {old}")
    agent.expect_joined()
    agent.check_wake(old)


@scenario(Claude, Codex)
def after_escape(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.run("true")
    agent.interrupt()
    agent.check_wake()


@scenario(Claude, Codex)
def after_escape_from_wake(box, kind):
    agent = box.start(kind)
    box.send(agent.address)
    agent.expect_wake(0)
    agent.read_mail()
    agent.interrupt()
    agent.check_wake()


@scenario(Claude, Codex)
def after_api_error(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.fail_turn()
    agent.check_wake()


@scenario()
def after_denial_claude(box):
    agent = box.start(Claude, "--permission-mode", "manual")
    agent.begin_turn()
    agent.respond({"run": "touch file"})
    agent.terminal.answer("Do you want to proceed?", "Escape")
    agent.check_wake()


@scenario()
def after_denial_codex(box):
    agent = box.start(Codex)
    agent.begin_turn()
    agent.respond({"run": "touch ../file", "more": {"sandbox_permissions": "require_escalated", "justification": "?"}})
    agent.terminal.answer("Yes, proceed", "Escape")
    agent.check_wake()


@scenario()
def after_status_working(box):
    agent = box.start(Claude)
    agent.begin_turn()
    agent.run("sotbus status working")
    assert {entry["handle"]: entry["state"] for entry in box.json("list")}[agent.handle] == "working"
    agent.end_turn()
    agent.check_wake()


@scenario()
def with_background_shell(box):
    agent = box.start(Claude)
    agent.begin_turn()
    assert "running in background" in agent.run("sleep 600", run_in_background=True)
    agent.end_turn()
    agent.check_wake()


@scenario()
def with_background_subagent(box):
    """Claude Code reports "busy" here, although the session is at its prompt."""
    agent = box.start(Claude)
    agent.begin_turn()
    agent.subagent()
    agent.respond("done")
    agent.terminal.expect("Waiting for 1 background agent")
    text = box.send(agent.address)
    agent.expect_wake(0)
    assert text in agent.read_mail()


@scenario(Codex, CodexUnlisted)
def first_start(box, kind):
    """Codex installs its daemon itself, which the other scenarios spare it."""
    box.home.codex_daemon.unlink()
    box.start(kind).check_reply(with_tools=True)


@scenario()
def codex_without_daemon(box):
    box.start(Codex, "--no-daemon").check_wake()


@scenario(background=True)
def after_ten_minutes(box):
    idle, working, claude = box.start(Codex), box.start(Codex), box.start(Claude)
    working.begin_turn()
    deadline = time.monotonic() + TEN_MINUTES_AND_MORE_S
    while time.monotonic() < deadline:
        working.run("sleep 20", yield_time_ms=30_000)
    assert box.live_handles() == {idle.handle, working.handle, claude.handle}
    assert box.send(working.address) in working.read_mail()
    working.end_turn()
    for agent in (idle, working, claude):
        agent.check_wake(f"@{agent.handle}")
        agent.check_wake(agent.id)
