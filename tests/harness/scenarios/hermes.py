"""What only hermes has."""

import json
import os
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from harness.agents import Conversation, unique
from harness.drivers import hermes_recorder
from harness.drivers.hermes import Delegate, Hermes
from harness.model import ERROR, steps
from harness.sandbox import SCRATCH
from harness.scenario import scenario
from harness.scenarios.extensions import expect_gone, expect_no_turn
from harness.scenarios.spawning import spawn_worker
from harness.terminal import wait_until

VECTORS = Path(__file__).parents[2] / "vectors/extensions"
DANGEROUS = "rm -rf ./no-such-folder"
REFUSED = "not a sotbus session"

LAUNCHER = """\
import contextvars, sys
from concurrent.futures import ThreadPoolExecutor
import hermes_bootstrap
from hermes_cli.plugins import PluginManager
def on_new_thread(*arguments, invoke=PluginManager.invoke_hook, **fields):
    if arguments[1] == "on_session_finalize":
        return invoke(*arguments, **fields)
    with ThreadPoolExecutor() as thread:
        return thread.submit(contextvars.copy_context().run, invoke, *arguments, **fields).result()
PluginManager.invoke_hook = on_new_thread
from hermes_cli.main import main
sys.exit(main())
"""
"""Makes the PyPI release start, and run its hooks, as hermes's current source does."""


def configure(box, key, value):
    box.run("hermes", "config", "set", key, value)


def session_ids(box):
    """hermes's own IDs, oldest first."""
    with closing(sqlite3.connect(box.home.path / ".hermes/state.db")) as database:
        return [row[0] for row in database.execute("SELECT id FROM sessions ORDER BY started_at")]


def expect_state(box, agent, state):
    def reached():
        return any(row["handle"] == agent.handle and row["state"] == state for row in box.json("list"))

    wait_until(reached, f"{agent.handle} is {state}")


def delegate_address(box, agent):
    def listed():
        return re.search(rf"{agent.id}/[\w-]+", box.sotbus("recipients", "--json"))

    return wait_until(listed, "the delegate has an address")[0]


def take_review(box):
    review = Conversation(box, Hermes.TOOLS)
    review.adopt("Review the conversation")
    return review


@scenario(Hermes)
def resume_and_branch(box, kind):
    agent = box.start(kind)
    agent.take_turn()
    first, handle = agent.id, agent.handle
    agent.switch("/branch")
    assert agent.id != first
    agent.check_wake(agent.id)
    agent.switch(f"/resume {session_ids(box)[0]}")
    assert (agent.id, agent.handle) == (first, handle)
    agent.check_wake(first)


@scenario(Hermes)
def inline_launcher(box, kind):
    script = Path(shutil.which("hermes", path=box.environ["PATH"])).resolve()
    command = (str(script.with_name("python")), "-I", "-c", LAUNCHER)
    agent = kind(box, box.terminal(*command))
    agent.expect_ready()
    agent.expect_joined()
    agent.check_wake(agent.id)
    agent.begin_turn()
    assert agent.id in agent.run("sotbus whoami --json")
    agent.tool("send", to="person", text="by tool")
    assert "by tool" in box.sotbus("poll")
    agent.end_turn()
    agent.quit()
    expect_gone(box, agent)
    script = steps(kind.tool_step("send", {"to": "person", "text": "one shot"}), "finished")
    assert "finished" in box.run(*command, "-z", script).stdout
    assert "one shot" in box.sotbus("poll")
    wait_until(lambda: not box.live_handles(), "it releases its handle")


@scenario(Hermes)
def compression(box, kind):
    """hermes continues under a new ID. The address stays, in a later process too."""
    configure(box, "compression.in_place", "false")
    configure(box, "compression.protect_last_n", "2")
    agent = box.start(kind)
    for _ in range(6):
        agent.begin_turn()
        agent.respond("many words " * 500)
        agent.expect_idle()
    agent.terminal.enter("/compress")
    wait_until(lambda: len(session_ids(box)) == 2, "the compression")
    agent.check_wake(agent.id)
    assert agent.request.everything.count("Your address is") == 2
    agent.quit()
    del box.claimed[agent.id]
    assert box.start(kind, "--resume", session_ids(box)[-1]).id == agent.id


@scenario(Hermes)
def api_error(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.fail_turn()
    expect_state(box, agent, "idle")
    agent.check_wake()


@scenario(Hermes)
def approval_dialog(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.respond(kind.shell_step(DANGEROUS))
    expect_state(box, agent, "blocked")
    assert box.json("show", agent.handle)["request"] == f"to run: {DANGEROUS}"
    text = box.send(agent.address)
    expect_no_turn(box)
    agent.terminal.answer("Allow once", "Enter")
    agent.next_request()
    expect_state(box, agent, "working")
    assert text in agent.read_mail()
    agent.end_turn()
    expect_state(box, agent, "idle")


@scenario(Hermes)
def background_work(box, kind):
    """Neither a review nor a /background task is a turn of the session, and neither can act as it."""
    configure(box, "memory.nudge_interval", "2")
    agent = box.start(kind)
    agent.take_turn()
    agent.take_turn()
    review = take_review(box)
    expect_state(box, agent, "idle")
    text = box.send(agent.address)
    agent.expect_wake(0)
    review.respond("Nothing to save.")
    expect_no_turn(box)
    expect_state(box, agent, "working")
    assert text in agent.read_mail()
    agent.end_turn()
    task, prompt = Delegate(box, kind.TOOLS), unique("subtask")
    agent.terminal.enter(f"/background {prompt}")
    task.adopt(prompt)
    assert REFUSED in task.tool("send", to="person", text="by tool")
    assert REFUSED in task.run("sotbus send person 'by command'")
    assert box.live_handles() == {agent.handle}
    assert box.recipient(agent.id)["live"]


@scenario(Hermes)
def delegates(box, kind):
    """A delegate outlives its parent's turn, has its own mail, and leaves what it has not read to its parent."""
    agent = box.start(kind)
    agent.begin_turn()
    child = agent.subagent()
    agent.end_turn()
    address = delegate_address(box, agent)
    text = box.send(address, "queued")
    assert text not in agent.check_wake()
    assert text in child.tool("inbox")
    child.tool("send", to="person", text="from the delegate")
    assert f"{address}@" in box.sotbus("poll")
    unread = box.send(address, "queued")
    child.respond("done")
    agent.next_request("the delegate's result")
    wait_until(lambda: unread in agent.read_mail(), "the parent gets the unread mail")
    agent.respond("done")
    box.model.failing = ERROR  # the result and the mail may each have queued a turn
    agent.quit()
    box.model.pending.clear()


@scenario(Hermes)
def interrupted_ask(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.respond(kind.tool_step("ask", {"to": "person", "text": "question", "wait": "10m"}))
    wait_until(lambda: "question" in box.sotbus("poll"), "the question")
    agent.interrupt()
    agent.check_wake()


@scenario(Hermes)
def one_shot(box, kind):
    script = steps(kind.tool_step("send", {"to": "person", "text": "hello"}), "finished")
    assert "finished" in box.run("hermes", "-z", script).stdout
    assert "hello" in box.sotbus("poll")
    wait_until(lambda: not box.live_handles(), "it releases its handle")


@scenario(Hermes)
def many_conversations(box, kind):
    """The process behind --tui does not join, and its commands are refused."""
    agent = kind(box, box.terminal("hermes", "--tui"))
    agent.terminal.expect("ready")
    prompt = unique("prompt")
    agent.terminal.enter(prompt)
    agent.adopt(prompt)
    assert not agent.request.offers(kind.TOOLS)
    for command in ("join", "register", "poll"):
        assert "runs several conversations" in agent.run(f"sotbus {command}")
    assert "is not in a session" in agent.run(f"sotbus send person@{box.node_name} hello")
    assert not box.live_handles()


@scenario(Hermes)
def spawned(box, kind):
    task = unique("task")
    agent = spawn_worker(box, kind, task)
    assert task in agent.tool("inbox")
    agent.end_turn()
    agent.check_wake()
    agent.new_conversation()
    assert agent.handle == "worker"
    box.sotbus("despawn", "worker")
    expect_gone(box, agent)
    with box.node_down():
        agent = kind(box, box.terminal("sotbus", "spawn", ".", "--task", task, "--", "hermes", in_tmux=True))
        agent.adopt()
        assert task in agent.read_mail()


@scenario(Hermes, environ={"HERMES_HOME": f"{SCRATCH}/me/moved", "SOT_COMM_HOME": f"{SCRATCH}/me/mail"})
def profiles(box, kind):
    """Each profile of a moved hermes is connected and finds the moved mail, and removal leaves no trace."""
    for folder in ("moved", "moved/profiles/work"):
        kind.prepare(box.home, folder)
    box.run("hermes", "profile", "use", "work")
    box.run("sotbus", "setup", "--yes")
    for profile in ("work", "default"):
        agent = box.start(kind, "-p", profile)
        text = box.send(agent.address)
        agent.expect_wake(0)
        assert text in agent.tool("inbox")
        agent.end_turn()
        agent.quit()
    box.run("sotbus", "hooks", "remove", "hermes")
    assert not list(box.home.path.glob("moved/**/sotbus"))
    for folder in ("moved", "moved/profiles/work"):
        settings = (box.home.path / folder / "config.yaml").read_text()
        assert "sotbus" not in settings
        assert box.home.model_url in settings


@scenario(Hermes)
def invalid_settings(box, kind):
    """Setup does not make hermes replace a config.yaml that it cannot parse."""
    path, text = box.home.path / ".hermes/config.yaml", "model: [unclosed\n"
    path.write_text(text)
    assert "unexpected content" in box.run("sotbus", "hooks", "install", "hermes", "--yes", status=1).stderr
    assert path.read_text() == text


@scenario(Hermes)
def recording(box, kind):
    """Record the events that tests/integration/plugins/test_hermes.py replays. Delete its file to record it again."""
    plugin, log = box.home.path / ".hermes/plugins/recorder", box.home.path / "events.jsonl"
    plugin.mkdir()
    shutil.copy(hermes_recorder.__file__, plugin / "__init__.py")
    (plugin / "plugin.yaml").write_text("name: recorder\n")
    box.run("hermes", "plugins", "enable", "recorder")
    configure(box, "memory.nudge_interval", "2")
    parts = {}

    def cut(name, last):
        """End a part of the recording with the event that contains this text."""

        def events():
            lines = log.read_text().replace(str(box.home.path), "/home/me").splitlines()
            new = lines[sum(map(len, parts.values())) :]
            return next((new[: at + 1] for at, line in enumerate(new) if last in line), None)

        parts[name] = list(map(json.loads, wait_until(events, name)))

    idle = '"_agent_running": false'
    agent = box.start(kind)
    cut("start", idle)
    agent.begin_turn()
    cut("prompt", "pre_llm_call")
    agent.respond(kind.shell_step(DANGEROUS))
    cut("dialog", "pre_approval_request")
    agent.terminal.answer("Allow once", "Enter")
    agent.next_request()
    cut("tool result", "transform_tool_result")
    child = agent.subagent()
    agent.end_turn()
    cut("delegation and turn end", idle)
    child.respond("done")
    cut("delegate end", "subagent_stop")
    agent.next_request()
    agent.end_turn()
    cut("second turn", idle)
    take_review(box).respond("Nothing to save.")
    cut("review", "on_session_end")
    agent.begin_turn()
    agent.fail_turn()
    cut("failed turn", idle)
    agent.new_conversation()
    cut("new", "on_session_reset")
    agent.quit()
    cut("quit", "shutdown")
    version = re.search(r"\d+\.\d+\.\d+", box.run("hermes", "--version").stdout)[0]
    path = VECTORS / f"hermes-{version}.json"
    if not path.exists() and os.access(VECTORS, os.W_OK):
        lines = (f"{json.dumps(name)}: [\n" + ",\n".join(map(json.dumps, part)) + "\n]" for name, part in parts.items())
        path.write_text("{\n" + ",\n".join(lines) + "\n}\n")
