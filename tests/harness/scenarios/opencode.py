"""What only opencode has: many conversations in a process, and a service that outlives their terminals."""

import json
import os
import re
import shlex
import shutil
import signal
import sys
from pathlib import Path

from harness.agents import unique
from harness.drivers.opencode import Opencode1, Opencode2
from harness.model import steps
from harness.scenario import scenario
from harness.scenarios.extensions import expect_gone, expect_no_turn
from harness.scenarios.spawning import spawn
from harness.terminal import wait_until

KINDS = (Opencode1, Opencode2)


def configure(box, **settings):
    path = box.home.path / ".config/opencode/opencode.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | settings))


def set_wake_closed(box, value):
    text = box.config.read_text().partition("[plugin.opencode]")[0]
    box.config.write_text(f"{text}\n[plugin.opencode]\nwake_closed = {json.dumps(value)}\n")


def start_named(box, kind, *arguments, **options):
    """Start an agent, and return it with opencode's ID of its conversation."""
    agent = box.start(kind, *arguments, **options)
    agent.begin_turn()
    native = agent.native_id()
    agent.end_turn()
    return agent, native


def resume(box, agent, native):
    agent.terminal = box.terminal(agent.PROGRAM, "--session", native)
    agent.expect_prompt()
    agent.expect_joined()


@scenario(*KINDS)
def subagent_mail(box, kind):
    parent = box.start(kind)
    parent.begin_turn()
    parent.expect_tools()
    box.sotbus("send", "--quiet", parent.id, "for the parent")
    child = parent.subagent()
    child.run("sotbus send person 'by command'")
    address = f"{parent.id}/{child.native_id()}"
    child.call(child.tool_step("send", {"to": "person", "text": "by tool"}))
    assert box.sotbus("poll").count(f"{address}@") == 2
    for read in (child.read_mail, lambda: child.call(child.tool_step("inbox", {}))):
        text = box.send(address, "queued")
        mail = read()
        assert text in mail
        assert "for the parent" not in mail
    assert box.live_handles() == {parent.handle}
    unread = box.send(address, "queued")
    child.respond("done")
    parent.next_request()
    assert "for the parent" in parent.read_mail()
    wait_until(lambda: unread in parent.request.everything or unread in parent.read_mail(), "the parent inherits mail")
    parent.end_turn()


@scenario(*KINDS)
def quick_subagent(box, kind):
    """The model answers at once, so the subagent's first command races the report of its start."""
    task = steps(kind.shell_step("sotbus send person first"), "done")
    box.run(*kind.batch_command(steps(kind(box).subagent_step(task), "finished")))
    assert re.search(r"[0-9a-f]/ses_\w+@.* first", box.sotbus("poll"))


@scenario(*KINDS)
def resumed(box, kind):
    agent, native = start_named(box, kind)
    before = agent.id
    box.sotbus("send", "--quiet", agent.id, "from before")
    agent.quit()
    expect_gone(box, agent)
    del box.claimed[before]
    resume(box, agent, native)
    assert "from before" in agent.check_wake(before)


@scenario(*KINDS)
def hidden(box, kind):
    """After /new the former conversation leaves, and it joins again when the user returns to it."""
    agent = box.start(kind)
    agent.terminal.enter(agent.NEW)
    expect_gone(box, agent)
    expect_no_turn(box)
    agent.terminal.enter("/sessions")
    agent.terminal.expect("Search")
    agent.terminal.answer("Search", "Enter")
    wait_until(lambda: box.handle_of(agent.id) == agent.handle, "it joins again")
    agent.check_wake(agent.id)


@scenario(Opencode2)
def closed_during_turn(box, kind):
    """The service finishes the turn, but unread mail starts no other."""
    agent = box.start(kind)
    agent.begin_turn()
    agent.kill()
    box.send(agent.id)
    agent.respond("done")
    expect_gone(box, agent)
    expect_no_turn(box)


@scenario(*KINDS)
def wake_closed(box, kind):
    """The setting applies without a restart. Only version 2 has conversations that outlive their terminal."""
    agent = box.start(kind)
    set_wake_closed(box, True)
    if kind is Opencode2:
        agent.kill()
    else:
        agent.terminal.enter(agent.NEW)
    expect_no_turn(box)
    agent.check_wake(agent.id)
    box.run(*kind.batch_command(steps("finished")))
    wait_until(lambda: box.live_handles() == {agent.handle}, "a batch run leaves all the same")
    set_wake_closed(box, False)
    box.send(agent.id)
    expect_gone(box, agent)
    expect_no_turn(box)


@scenario(*KINDS)
def agent_and_model(box, kind):
    """A woken turn must not gain the permissions of the default agent."""
    configure(box, agent={"careful": {"mode": "primary", "prompt": "You are careful.", "model": "loopback/other"}})
    agent = kind(box, box.terminal(kind.PROGRAM))
    agent.expect_prompt()
    agent.choose_agent("careful")
    agent.take_turn()
    agent.expect_joined()
    agent.check_wake()
    assert "You are careful." in agent.request.everything
    wait_until(lambda: agent.terminal.count("Careful · other") == 3, "both answers and the prompt show the model")


@scenario(*KINDS)
def approval(box, kind):
    configure(box, permission={"bash": "ask"})
    agent = box.start(kind)

    def state():
        return next(entry.get("state") for entry in box.json("list") if entry["handle"] == agent.handle)

    agent.begin_turn()
    agent.respond(agent.shell_step("touch approved"))
    wait_until(lambda: state() == "blocked", "the session is blocked")
    agent.terminal.answer("Allow once", "Enter")
    agent.next_request()
    wait_until(lambda: state() == "working", "the session works again")
    agent.end_turn()


@scenario(*KINDS)
def nested_run(box, kind):
    """An opencode that a conversation starts is a session of its own, by command and by tool."""
    outer = box.start(kind)
    by_tool = kind(box).tool_step("send", {"to": "person", "text": "nested"})
    prompt = steps(kind.shell_step("sotbus send person nested; sleep 3"), by_tool, "finished")
    outer.begin_turn()
    assert "finished" in outer.run(shlex.join(kind.batch_command(prompt)))
    senders = re.findall(r"([0-9a-f-]{36})@\S+ nested", box.sotbus("poll"))
    assert len(senders) == 2
    assert senders[0] == senders[1] != outer.id


@scenario(Opencode2)
def two_folders(box, kind):
    (box.home.path / "other").mkdir()
    agents = box.start(kind), box.start(kind, str(box.home.path / "other"))
    assert [agent.handle.partition("-")[0] for agent in agents] == ["project", "other"]
    for agent in agents:
        agent.check_wake()
    assert len(box.live_handles()) == 2


@scenario(*KINDS)
def pinned_terminals(box, kind):
    """Version 1 uses a terminal's pin and name. The service of version 2 ignores them."""
    for name in ("first", "second"):
        agent = box.start(kind, environ={"SOT_COMM_SELF_FILE": str(box.home.path / name), "SOT_COMM_NAME": name})
        assert (agent.handle == name) == (kind is Opencode1)
        agent.check_wake()
        agent.begin_turn()
        agent.tool("send", to="person", text="by tool")
        agent.end_turn()
        assert agent.id in box.sotbus("poll")
    agent.new_conversation()
    agent.check_wake(agent.id)


@scenario(*KINDS)
def spawned_worker(box, kind):
    other, task = box.start(kind), unique("task")
    assert spawn(box, ".", "--name", "worker", "--task", task, "--", kind.PROGRAM)[0] == 0
    agent = kind(box, box.terminals[-1])
    agent.terminal.next_window()
    agent.adopt("sotbus spawn")
    agent.expect_joined()
    assert agent.handle == "worker"
    assert task in agent.read_mail()
    agent.tool("send", to="person", text="by tool")
    assert f"[worker · {agent.id}@" in box.sotbus("poll")
    agent.end_turn()
    agent.check_wake()
    box.sotbus("despawn", "worker")
    wait_until(lambda: box.live_handles() == {other.handle}, "the worker leaves")
    expect_gone(box, agent)
    other.check_wake()


@scenario(Opencode1)
def without_plugin(box, kind):
    (box.home.path / ".config/opencode/plugins/sotbus.js").unlink()
    configure(box, **json.loads(box.sotbus("mcp", "config", "opencode")))
    agent = box.launch(kind)
    agent.begin_turn()
    assert "sotbus setup" in agent.run("sotbus join")
    assert "sotbus setup" in agent.tool("send", to="person", text="from nobody")


@scenario(*KINDS, own_command=True)
def slow_sotbus(box, kind):
    """opencode starts without waiting, and gets the tools later."""
    box.replace_command(f'[ "$1" = --version ] && sleep 4; exec {sys.executable} -m sotbus "$@"')
    agent = box.start(kind)
    agent.begin_turn()
    assert "delivered" in agent.tool("send", to="person", text="by tool")


@scenario(*KINDS, own_command=True)
def hanging_hooks(box, kind):
    """They end with the process that started them."""
    box.replace_command("exec sleep 601")
    agent = box.launch(kind, *(["--standalone"] if kind is Opencode2 else []))
    box.run("pgrep", "-fx", "sleep 601")
    agent.quit()
    wait_until(lambda: box.run("pgrep", "-fx", "sleep 601", status=None).returncode, "the hooks end", 10, 1)


@scenario(Opencode2)
def updated_during_turn(box, kind):
    """The service reloads a changed plugin at once. The new one must see that a turn is running."""
    agent = box.start(kind)
    agent.begin_turn()
    with (box.home.path / ".config/opencode/plugins/sotbus.js").open("a") as plugin:
        plugin.write('import { writeFileSync } from "node:fs"; writeFileSync(`${process.env.HOME}/reloaded`, "");')
    wait_until((box.home.path / "reloaded").exists, "the service reloads the plugin")
    expect_no_turn(box)
    wait_until(lambda: box.handle_of(agent.id) == agent.handle, "it joins again")
    text = box.send(agent.id)
    expect_no_turn(box)
    assert box.wakes() == 0
    assert text in agent.read_mail()
    agent.end_turn()
    agent.check_wake()


@scenario(Opencode2, background=True)
def suspended_terminal(box, kind):
    """Its connection stays open, but it stops renewing its call. The shell keeps tmux from continuing it."""
    agent = kind(box, box.terminal("sh", "-c", "opencode; exit"))
    agent.expect_ready()
    agent.expect_joined()
    pid = int(box.run("pgrep", "-P", str(agent.terminal.pid())).stdout)
    os.kill(pid, signal.SIGSTOP)
    expect_gone(box, agent)
    os.kill(pid, signal.SIGCONT)
    wait_until(lambda: box.handle_of(agent.id), "it joins again")
    agent.check_wake(agent.id)


@scenario(Opencode2, background=True)
def unloaded_project(box, kind):
    """The service unloads idle projects, in a sweep once a minute. The terminal makes it load the plugin again."""
    configure(box, experimental={"location_idle_timeout": "1 second"})
    agent = box.start(kind)
    logs = box.home.path / ".local/share/opencode/log"

    def is_evicted():
        return any("location services evicted" in path.read_text() for path in logs.iterdir())

    def watchers():
        return set(box.run("pgrep", "-f", "hook wait", status=None).stdout.split())

    first = wait_until(watchers, "the plugin watches for mail")
    wait_until(is_evicted, "the service unloads the project", bound_s=180, interval_s=1)
    wait_until(lambda: watchers() - first, "the reloaded plugin joins and watches", bound_s=180, interval_s=1)
    expect_no_turn(box)
    agent.check_wake(agent.id)


@scenario(*KINDS)
def record(box, kind):
    """Print what tests/integration/plugins/test_opencode.py replays, on the line that starts with ``RECORDED``.

    With ``LOGS=FOLDER``, save the rest of that line as tests/vectors/extensions/opencode-VERSION.json.
    """
    recorder = Path(__file__).parents[1] / "drivers/opencode_recorder.js"
    shutil.copy(recorder, box.home.path / ".config/opencode/plugins")
    log, parts = box.home.path / "recorded.jsonl", {}

    def cut(name, last=""):
        wait_until(lambda: re.search(last, log.read_text()), f"{last} is recorded")
        text = log.read_text().replace(str(box.home.path)[1:], "home/me")
        parts[name] = list(map(json.loads, text.splitlines()))
        log.write_text("")

    agent = kind(box, box.terminal(kind.PROGRAM))
    agent.expect_prompt()
    agent.begin_turn()
    cut("prompt")
    agent.run("echo works")
    cut("shell")
    agent.expect_tools()
    log.write_text("")
    agent.tool("inbox")
    cut("mcp")
    child = agent.subagent()
    cut("subagent")
    child.respond("done")
    agent.next_request()
    cut("subagent_end")
    agent.end_turn()
    cut("end", r"session\.(idle|execution\.succeeded)")
    print("RECORDED", json.dumps(parts))
