"""What only Pi has: its session commands, its modes, dialogs, and sessions that other extensions create."""

import json
import re
import subprocess
from functools import partial
from pathlib import Path

import psutil
from harness.agents import WAKE_LINE, unique
from harness.drivers.pi import Pi
from harness.model import OVERLOADED, steps
from harness.scenario import scenario
from harness.scenarios.extensions import expect_gone, expect_no_turn
from harness.scenarios.mail import MESSAGE_ID
from harness.scenarios.spawning import spawn
from harness.terminal import BOUND_S, wait_until

RECORDINGS = Path(__file__).parents[2] / "vectors/extensions"
GREETING = "Your address is"
DIALOG = "Go ahead?"


def watchers(agent):
    def is_watcher(process):
        return process.info["ppid"] == pid and "wait" in (process.info["cmdline"] or ())

    pid = agent.terminal.pid()
    return sum(map(is_watcher, psutil.process_iter(["ppid", "cmdline"])))


def expect_state(box, agent, state):
    def listed():
        return next(entry for entry in box.json("list") if entry["handle"] == agent.handle).get("state")

    wait_until(lambda: listed() == state, f"the state {state}")


def expect_switch(box, agent):
    """The process goes on with another conversation, and keeps its handle."""
    old, handle = agent.id, agent.handle
    agent.expect_prompt()
    agent.thread = None
    agent.handle = wait_until(lambda: box.handle_of(agent.id), f"{agent.id} joins")
    assert agent.handle == handle
    wait_until(lambda: not box.recipient(old).get("live"), f"{old} ends")


@scenario(Pi)
def session_commands(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.run("sotbus leave; sotbus join --name chosen")
    agent.end_turn()
    first, agent.handle = agent.id, "chosen"
    box.sotbus("send", "--quiet", first, "for the first")

    agent.terminal.enter("/new")
    expect_switch(box, agent)
    assert "for the first" not in agent.check_wake(agent.id)

    agent.terminal.enter("/resume")
    agent.terminal.expect("Resume Session")
    agent.terminal.type("prompt-")
    agent.terminal.answer("Resume Session", "Enter")
    expect_switch(box, agent)
    assert agent.id == first
    assert "for the first" in agent.check_wake(agent.id)

    agent.terminal.enter("/fork")
    agent.terminal.answer("Fork from Message", "Enter")
    expect_switch(box, agent)
    agent.check_wake(agent.id)
    wait_until(lambda: watchers(agent) == 1, "one watcher")


@scenario(Pi)
def restart(box, kind):
    agent = box.start(kind)
    agent.take_turn()
    box.sotbus("send", "--quiet", agent.id, "before the restart")
    agent.quit()
    expect_gone(box, agent)
    again = kind(box, box.terminal("pi", "--continue"))
    again.expect_prompt()
    assert again.id == agent.id
    again.handle = wait_until(lambda: box.handle_of(again.id), "it joins again")
    assert "before the restart" in again.check_wake(again.id)


@scenario(Pi)
def reload(box, kind):
    agent = box.start(kind)
    agent.take_turn()
    for _ in range(2):
        agent.reload()
        assert box.handle_of(agent.id) == agent.handle
        agent.check_wake(agent.id)
        wait_until(lambda: watchers(agent) == 1, "one watcher")
    agent.begin_turn()
    agent.tool("send", to="person", text="after the reload")
    assert agent.id in box.sotbus("poll")


@scenario(Pi)
def compaction(box, kind):
    path = box.home.path / ".pi/agent/settings.json"
    short = {"compaction": {"keepRecentTokens": 1}}  # otherwise two turns leave nothing to compact
    path.write_text(json.dumps(json.loads(path.read_text()) | short))
    agent = box.start(kind)
    agent.take_turn()
    agent.take_turn()
    agent.terminal.enter("/compact")
    agent.terminal.expect("Compacted")
    agent.thread = None
    agent.check_wake(agent.id)
    assert GREETING in agent.request.everything


@scenario(Pi)
def api_errors(box, kind):
    """A retry belongs to its turn. After a final error the agent can be woken."""
    agent = box.start(kind)
    agent.begin_turn()
    text = box.send(agent.address)
    for _ in range(2):
        agent.respond(OVERLOADED)
        assert WAKE_LINE not in agent.next_request("a retry").text("user")
    assert text in agent.read_mail()
    assert box.wakes() == 0
    agent.fail_turn()
    expect_state(box, agent, "idle")
    agent.check_wake()


@scenario(Pi)
def dialogs(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.respond(agent.shell_step("echo needs-approval"))
    expect_state(box, agent, "blocked")
    agent.terminal.answer(DIALOG, "Enter")
    agent.next_request()
    expect_state(box, agent, "working")
    agent.end_turn()

    agent.terminal.enter("/dialog")
    expect_state(box, agent, "blocked")
    text = box.send(agent.address)
    expect_no_turn(box)
    agent.terminal.answer(DIALOG, "Enter")
    agent.expect_wake(0)
    assert text in agent.read_mail()


@scenario(Pi)
def sessions_in_process(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    private = unique("private")
    box.sotbus("send", "--quiet", agent.id, private)

    child = agent.start_subagent()
    address = f"{agent.id}/{child.id}"
    text = box.send(address, "queued")
    mail = child.read_mail()
    assert text in mail
    assert private not in mail
    child.run("sotbus send person 'from the subagent'")
    child.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} answer")
    assert box.sotbus("poll").count(address) == 2
    child.respond("done")
    agent.next_request()

    unreported = agent.start_subagent(bare=True)
    assert private not in unreported.read_mail()
    assert "nothing was sent" in unreported.run("sotbus send person 'from nobody'")
    unreported.run("sotbus join")
    unreported.respond("done")
    agent.next_request()

    assert box.live_handles() == {box.handle_of(agent.id)} == {agent.handle}
    assert private in agent.read_mail()
    agent.end_turn()
    agent.check_wake(agent.id)


@scenario(Pi)
def nested_process(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    (box.home.project / "task").write_text(steps(kind.shell_step("sotbus send person 'from inside'"), "finished"))
    assert "finished" in agent.run('pi -p "$(cat task)" < /dev/null')
    mail = box.sotbus("poll")
    assert "from inside" in mail
    assert agent.id not in mail
    agent.end_turn()
    agent.check_wake(agent.id)


@scenario(Pi)
def json_and_rpc(box, kind):
    """Both join and can use the tools, and neither is woken."""
    script = steps({"tool": f"{kind.TOOLS}__send", "given": {"to": "person", "text": "by tool"}}, "finished")
    events = [json.loads(line) for line in box.run("pi", "--mode", "json", script).stdout.splitlines()]
    assert events[0]["id"] in box.sotbus("poll")
    wait_until(lambda: not box.live_handles(), "it releases its handle")

    options = {"env": box.environ, "cwd": box.home.project, "stdin": subprocess.PIPE, "text": True}
    with subprocess.Popen(["pi", "--mode", "rpc"], **options) as process:
        agent = kind(box)
        agent.expect_joined()
        text, prompt = box.send(agent.address), unique("prompt")
        expect_no_turn(box)
        print(json.dumps({"type": "prompt", "message": prompt}), file=process.stdin, flush=True)
        agent.adopt(prompt)
        assert text in agent.tool("inbox")
        box.send(agent.address)
        agent.respond("done")
        expect_no_turn(box)
        process.stdin.close()
        assert process.wait(BOUND_S) == 0
    expect_gone(box, agent)


@scenario(Pi, own_command=True)
def quiet_screen(box, kind):
    """Pi reports an MCP server that fails, or that nothing connects, unless the extension withholds it."""
    agent = box.start(kind, "--no-mcp")
    agent.take_turn()
    box.replace_command("exit 2")
    broken = box.launch(kind)
    broken.take_turn()
    expect_no_turn(box)
    for one in (agent, broken):
        assert not re.search("MCP|Extension .* error", one.terminal.screen())


@scenario(Pi, own_command=True)
def no_process_remains(box, kind):
    def children(agent, word):
        found = psutil.Process(agent.terminal.pid()).children(recursive=True)
        return found if any(word in one.cmdline() for one in found) else None

    for end, script, word in ((kind.quit, None, "mcp"), (kind.kill, None, "mcp"), (kind.quit, "exec sleep 600", "600")):
        if script:
            box.replace_command(script)
        agent = box.launch(kind)
        if not script:
            agent.expect_joined()
            agent.check_wake()
            wait_until(partial(watchers, agent), "a watcher")
        ours = wait_until(partial(children, agent, word), f"a process with {word!r}")
        end(agent)
        assert not psutil.wait_procs(ours, timeout=10)[1]


@scenario(Pi)
def hooks_off(box, kind):
    agent = box.launch(kind, environ={"SOT_COMM_HOOKS": "off"})
    agent.take_turn()
    assert not agent.request.offers(agent.tools)
    assert not box.live_handles()


@scenario(Pi)
def spawned(box, kind):
    for has_node in (True, False):
        if not has_node:
            box.sotbus("node", "stop")
        task = unique("task")
        assert spawn(box, ".", "--name", "worker", "--task", task, "--", "pi")[0] == 0
        agent = kind(box, box.terminals[-1])
        agent.terminal.next_window()
        agent.adopt()
        assert task in agent.read_mail()
        agent.end_turn()
        if has_node:
            agent.expect_joined()
            agent.new_conversation()
            assert agent.handle == "worker"
            agent.check_wake()
        box.sotbus("despawn", "worker")
        wait_until(lambda: not box.live_handles(), "the worker leaves")


@scenario(Pi)
def record_events(box, kind):
    """Record the events of each action for ``test_pi.py``. An existing recording of this version must match."""
    log, recording = box.home.path / "pi-events.jsonl", {}

    def cut(action, last):
        wait_until(lambda: f'"{last}"' in "".join(log.read_text().splitlines()[-1:]), f"the event {last}")
        recording[action] = [json.loads(line) for line in log.read_text().splitlines()]
        log.write_text("")

    agent = box.start(kind)
    cut("start", "session_start")
    agent.begin_turn()
    cut("prompt", "agent_start")
    agent.respond(agent.shell_step("echo needs-approval"))
    cut("open dialog", "ui_prompt_start")
    agent.terminal.answer(DIALOG, "Enter")
    agent.next_request()
    cut("close dialog", "tool_execution_end")
    child = agent.start_subagent()
    cut("start subagent", "tool_execution_end")
    child.respond("done")
    agent.next_request()
    cut("end subagent", "tool_execution_end")
    agent.end_turn()
    cut("finish", "agent_settled")
    for action, end in (("interrupt", agent.interrupt), ("fail", agent.fail_turn)):
        agent.begin_turn()
        log.write_text("")
        end()
        cut(action, "agent_settled")
    agent.reload()
    cut("reload", "session_start")
    agent.new_conversation()
    cut("new", "session_start")
    agent.quit()
    cut("quit", "session_shutdown")

    blocks = (f'  "{name}": [\n    ' + ",\n    ".join(map(json.dumps, lines)) for name, lines in recording.items())
    text = "{\n" + "\n  ],\n".join(blocks) + "\n  ]\n}\n"
    for number, found in enumerate(dict.fromkeys(re.findall(r"[0-9a-f-]{36}", text)), 1):
        text = text.replace(found, f"00000000-0000-7000-8000-{number:012}")
    path = RECORDINGS / f"pi-{box.run('pi', '--version').stdout.strip()}.json"
    if not path.exists():
        print(f"NOTE recorded {path.name}")
        path.write_text(text)
    assert text == path.read_text()
