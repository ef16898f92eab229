"""Claude Code's keys and commands that move or copy a conversation, and the spare process that they start."""

import json
import os

from harness.agents import Claude, unique
from harness.scenario import scenario
from harness.scenarios.spawning import resume, spawn_worker
from harness.terminal import wait_until


def holder(box, handle):
    """Return the ID of the conversation that has a handle, or None."""
    registry = json.loads((box.home.path / ".sot-comm/registry.json").read_text())
    return registry["agents"].get(handle, {}).get("instance")


def follow(agent, move):
    """Call `move`, and follow the agent to the conversation that then has its handle. Return the old ID."""
    box, old = agent.box, agent.id
    move()
    wait_until(lambda: holder(box, agent.handle) not in (None, old), "the handle follows the conversation")
    agent.id = holder(box, agent.handle)
    agent.expect_idle()
    return old


def press_left(agent):
    agent.terminal.press("Left")
    agent.terminal.expect("moved to the background")


def leave_and_return(agent):
    press_left(agent)
    agent.terminal.answer("moved to the background", "Escape")


def attach(agent):
    agent.terminal = agent.box.terminal("claude", "attach", agent.id[:8])
    agent.terminal.expect("❯")


def respawn(agent):
    before = agent.pid()
    agent.box.run("claude", "respawn", agent.id[:8])
    wait_until(lambda: agent.pid() not in (None, before), "it runs again")
    wait_until(lambda: agent.box.recipient(agent.id)["live"], "it joins again")


def check_move(box, move):
    """Give an agent a name, a topic, a mute, a job and a prohibition; check that it has them after `move`."""
    muted = {"SOT_COMM_SELF_FILE": str(box.home.path / "pest")}
    box.run("sotbus", "join", "--name", "pest", environ=muted)
    wanted = {"SOT_COMM_NAME": "api", "SOT_COMM_EXPERTISE": "gpu"}
    agent = box.start(Claude, "--disallowedTools", "Bash(touch:*)", environ=wanted)
    agent.terminal.enter("/rename reviewer")
    wait_until(lambda: box.recipient(agent.id)["label"] == "reviewer", "the label changes")
    gate = box.home.project / "gate"
    agent.begin_turn()
    agent.run_approved("sotbus mute pest")
    agent.run_approved(f"sotbus run -- sh -c 'until [ -e {gate} ]; do sleep 0.2; done'")
    agent.end_turn()

    old = follow(agent, lambda: move(agent))
    wait_until(lambda: not box.recipient(old), "the original is no longer listed")
    for target in ("api", "reviewer", agent.id):
        agent.check_wake(target)
    assert box.live_handles() == {"api", "pest"}
    refusal = box.run("sotbus", "send", "api", "hi", environ=muted, status=1)
    assert "muted" in refusal.stdout + refusal.stderr
    assert "api" in box.sotbus("recipients", "--topic", "gpu")

    text = box.send(old, "delivered")
    agent.next_request("the wake for mail to the old ID")
    assert text in agent.read_mail()
    agent.end_turn()

    gate.touch()
    agent.next_request("the wake for the job")
    assert "until [" in agent.read_mail()
    assert "denied" in agent.run("touch forbidden")
    agent.end_turn()
    return agent


@scenario()
def left_arrow(box):
    """The old process stays, to show the new one. Closing its terminal ends neither the session nor its handle."""
    agent = check_move(box, leave_and_return)
    assert box.diagnosis("agents")["status"] == "ok"
    agent.take_turn()
    agent.terminal.close()
    agent.check_reply(with_tools=True)
    attach(agent)
    agent.take_turn()
    agent.check_reply()


@scenario()
def move_to_background(box):
    agent = check_move(box, lambda agent: agent.terminal.enter("/background"))
    agent.terminal.expect_end()
    attach(agent)
    agent.take_turn()
    respawn(agent)
    agent.check_wake("api")


@scenario()
def branch(box):
    check_move(box, lambda agent: agent.terminal.enter("/branch"))


@scenario()
def resume_after_a_move(box):
    """The name means the copy, although the original's process ends later. The copy's command line denies nothing."""
    agent = box.start(Claude, "--disallowedTools", "Bash(touch:*)")
    agent.take_turn()
    follow(agent, lambda: leave_and_return(agent))
    agent.take_turn()
    box.run("claude", "stop", agent.id[:8])
    wait_until(lambda: not box.live_handles(), "it leaves")
    agent.terminal.close()
    resume(box, agent, agent.handle)
    assert "denied" in agent.run("touch forbidden")


@scenario()
def left_arrow_before_a_prompt(box):
    """There is no transcript to copy, so the new process reports an ordinary start."""
    agent = box.start(Claude)
    follow(agent, lambda: leave_and_return(agent))
    agent.check_reply()
    assert box.live_handles() == {agent.handle}


@scenario()
def left_arrow_in_another_folder(box):
    (box.home.path / "other").mkdir()
    agent = box.start(Claude)
    agent.take_turn()
    agent.terminal.enter("/cd ../other")
    agent.terminal.expect("Moved to")
    agent.check_wake()
    follow(agent, lambda: leave_and_return(agent))
    agent.check_reply()
    assert box.live_handles() == {agent.handle}


@scenario()
def left_arrow_in_a_turn(box):
    """Claude Code moves the session after the next tool call, and the new process continues the turn."""
    agent = box.start(Claude)
    agent.begin_turn()
    old = agent.id
    text = box.send(old)
    agent.terminal.press("Left")
    agent.terminal.expect("Backgrounding")
    agent.respond({"run": "true"})
    agent.adopt()
    assert agent.id != old
    assert box.handle_of(agent.id) == agent.handle
    wait_until(lambda: text in agent.read_mail(), "the mail follows")
    agent.end_turn()
    agent.check_reply()


@scenario()
def despawn_after_a_move(box):
    agent = spawn_worker(box, Claude, unique("task"))
    agent.read_mail()
    agent.end_turn()
    first = agent.pid()
    follow(agent, lambda: leave_and_return(agent))
    agent.check_reply()
    respawn(agent)
    attach(agent)
    follow(agent, lambda: agent.terminal.enter("/branch"))
    box.sotbus("despawn", "worker")
    assert agent.pid() is None
    assert not os.path.exists(f"/proc/{first}/cwd")
    assert not box.live_handles()


@scenario()
def fork_beside(box):
    """Both conversations go on after /fork and --fork-session, each with its own handle and mail."""
    agent = box.start(Claude)
    agent.take_turn()
    agent.terminal.enter("/fork")
    copy = Claude(box)
    copy.id = wait_until(lambda: holder(box, f"{agent.handle}-2"), "the copy joins")
    copy.expect_joined()
    for each in (agent, copy, box.start(Claude, "--resume", agent.id, "--fork-session")):
        each.check_wake()
    assert box.handle_of(agent.id) == agent.handle
    assert len(box.live_handles()) == 3


@scenario()
def spare_process(box):
    """``claude agents`` keeps a process ready, which joins when it gets the first task."""
    terminal = box.terminal("claude", "agents")
    agent = Claude(box, terminal)
    wait_until(lambda: agent.has_spare() and "start" in box.sotbus("hooks", "status"), "the spare runs its hook")
    other = box.start(Claude)
    assert box.live_handles() == {other.handle}
    box.sotbus("send", "--all", "stop")
    other.next_request("a wake")
    other.read_mail()
    other.end_turn()
    assert box.diagnosis("agents")["status"] == "ok"

    prompt = unique("prompt")
    terminal.enter(prompt)
    agent.adopt(prompt)
    agent.expect_joined()
    assert agent.address in agent.request.everything
    agent.end_turn()
    agent.check_reply()
