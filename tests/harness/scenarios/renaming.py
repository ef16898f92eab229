"""A name that the user gives a conversation is its address. One that the agent makes up is not."""

import json

from harness.agents import Claude, Codex
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.containers import ContainedClaude, container
from harness.scenarios.spawning import spawn
from harness.terminal import wait_until

COMMANDS = {Claude: "/rename", Codex: "/rename", Pi: "/name", Hermes: "/title", Opencode2: "/rename"}

MADE_UP = "Generated"


def generate_titles(box, kind):
    box.model.side_answer = json.dumps({"title": MADE_UP}) if kind in (Claude, Codex) else MADE_UP


def rename(agent, name):
    terminal = agent.terminal
    if isinstance(agent, Opencode1):
        terminal.press("C-r")
        terminal.expect("Rename Session")
        terminal.press("C-e", "C-u")
        terminal.enter(name)
    else:
        command = next(command for kind, command in COMMANDS.items() if isinstance(agent, kind))
        terminal.enter(f"{command} {name}")


def label(agent):
    return agent.box.recipient(agent.id).get("label")


def expect_label(agent, name):
    wait_until(lambda: label(agent) == name, f"the label {name}", 10)


def expect_unknown(box, name):
    """Check that a name is refused. The node reads the agents' files before it says so."""
    box.sotbus("resolve", name, status=1)


@scenario(Claude, Codex, Pi, Hermes, Opencode1, Opencode2)
def renamed(box, kind):
    generate_titles(box, kind)
    agent = box.start(kind)
    agent.take_turn()
    if kind in (Codex, Opencode1, Opencode2):
        agent.terminal.expect(MADE_UP)
    agent.check_wake()
    expect_unknown(box, MADE_UP)
    assert label(agent) == agent.handle

    rename(agent, "reviewer")
    expect_label(agent, "reviewer")
    agent.check_wake("reviewer")
    agent.check_wake(agent.handle)

    with box.node_down():
        rename(agent, "tester")
    expect_label(agent, "tester")
    expect_unknown(box, "reviewer")

    agent.quit()
    wait_until(lambda: not box.recipient(agent.id).get("live"), "the conversation ends", 120)
    status, output = spawn(box, "--resume", "tester")
    assert (status, agent.id in output) == (0, True)
    box.model.take(bool, "the turn after the resume")
    assert agent.id in box.sotbus("resolve", "tester")


@scenario(Claude, Codex, Pi, Hermes)
def named_before_first_prompt(box, kind):
    generate_titles(box, kind)
    if kind is Codex:
        agent = Codex(box, box.terminal("codex"))
        agent.expect_prompt()
        rename(agent, "reviewer")
        agent.terminal.expect("· reviewer")
        agent.take_turn()
    elif kind is Hermes:
        agent = box.start(kind)
        rename(agent, "reviewer")
    else:
        agent = box.launch(kind, "--name", "reviewer")
    expect_label(agent, "reviewer")
    agent.check_wake("reviewer")


@scenario()
def claude_names(box):
    generate_titles(box, Claude)
    agent = box.start(Claude)
    prompt = "a prompt that is long enough to get a title"
    agent.terminal.enter(prompt)
    agent.adopt(prompt)
    agent.end_turn()
    wait_until(lambda: agent._state(name=MADE_UP), "Claude Code generates a title")
    expect_unknown(box, MADE_UP)

    rename(agent, "reviewer")
    agent.terminal.expect("renamed to")
    assert agent.id in box.sotbus("resolve", "reviewer")  # without waiting for the node's next pass

    cleared = agent.id
    agent.switch("/clear")
    expect_label(agent, "reviewer")
    agent.check_wake("reviewer")

    second = box.launch(Claude, "--name", "reviewer")  # Claude Code makes up another name
    wait_until(lambda: box.handle_of(second.id), "the second agent joins")
    assert agent.id in box.sotbus("resolve", "reviewer")

    rename(agent, "实验")
    expect_label(agent, agent.handle)
    agent.terminal.enter(f"/resume {cleared}")
    agent.id = cleared
    wait_until(lambda: box.recipient(cleared).get("live"), "the first conversation is back")
    agent.check_wake("reviewer")

    with box.node_down():
        rename(agent, "last")
        agent.terminal.expect("renamed to: last")
        agent.quit()
    expect_label(agent, "last")


@scenario()
def renamed_in_container(box):
    inside = container(box)
    box.run(*inside, "sotbus", "setup", "--yes")
    agent = ContainedClaude(box, box.terminal(*inside, "claude"))
    agent.expect_ready()
    agent.expect_joined()
    rename(agent, "reviewer")
    expect_label(agent, "reviewer")
    agent.check_wake("reviewer")


@scenario(Opencode2)
def renamed_by_model(box, kind):
    agent = box.start(kind)
    generate_titles(box, kind)
    agent.terminal.enter("/rename ")  # without a name it generates another title
    agent.terminal.expect(MADE_UP)
    agent.begin_turn()
    agent.call({"tool": "execute", "given": {"code": 'return await tools.opencode.session_rename({title: "Chosen"})'}})
    agent.end_turn()
    agent.terminal.expect("Chosen")
    agent.check_wake()
    assert label(agent) == agent.handle
    rename(agent, "reviewer")
    expect_label(agent, "reviewer")
