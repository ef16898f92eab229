"""sotbus spawn, typed into a tmux pane that has not joined."""

import json
import os
import re
import shlex
import signal

from harness.agents import Claude, Codex, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.outages import SHORT
from harness.terminal import wait_until

from sotbus.client.session.resume_prompt import RESUMED


def spawn(box, *arguments):
    """Return the exit status and output. The tmux server does not have the caller's variable ``CALLER``.

    The pane then runs each line that is typed into it as a sotbus command.
    """
    output, status = (box.home.path / unique(name) for name in ("output", "status"))
    script = f"CALLER=inherited sotbus spawn {shlex.join(arguments)} > {output} 2>&1; echo $? > {status}; "
    script += "while read command; do sotbus $command; done"
    box.terminal("sh", "-c", script, in_tmux=True)
    code = wait_until(lambda: status.exists() and status.read_text(), "spawn returns")
    print(output.read_text())
    return int(code), output.read_text()


def spawn_worker(box, kind, task):
    assert spawn(box, ".", "--name", "worker", "--task", task, "--", kind.NAME)[0] == 0
    agent = kind(box, box.terminals[-1])
    agent.terminal.next_window()
    agent.adopt()
    agent.expect_joined()
    assert agent.handle == "worker"
    return agent


@scenario(Claude, Codex)
def spawn_task(box, kind):
    other = box.start(kind)  # for Codex, this reviews the hooks and starts a daemon with a different environment
    task = unique("task")
    agent = spawn_worker(box, kind, task)
    if kind is Codex:
        assert agent.request.offers(agent.tools) or task in agent.request.text(), "the first turn cannot read its task"
    mail, answer = agent.read_mail(), unique("answer")
    assert task in mail
    agent.tool("reply", id=re.search(r"\b[0-9A-Z]{26}\b", mail)[0], text=answer)
    assert "inherited" in agent.call_approved({"run": "printenv CALLER"})
    agent.end_turn()
    agent.terminal.next_window()
    agent.terminal.enter("poll")
    agent.terminal.expect(answer)
    agent.terminal.next_window()
    agent.check_wake()
    box.sotbus("despawn", "worker")
    wait_until(lambda: box.live_handles() == {other.handle}, "the worker leaves")
    other.check_wake()


@scenario(Claude, Codex)
def spawn_failure(box, kind):
    stale, task = unique("task"), unique("task")
    status, output = spawn(box, ".", "--name", "worker", "--task", stale, "--", kind.NAME, "--no-such-option")
    assert status == 1
    assert re.search("(unknown option|unexpected argument) '--no-such-option'", output)
    assert not box.live_handles()
    mail = spawn_worker(box, Claude, task).read_mail()
    assert task in mail
    assert stale not in mail


@scenario()
def spawn_verbatim(box):
    folder = box.home.project / "x#(touch ran)"
    folder.mkdir()
    prompt = "#{pane_id} $HOME;"
    assert spawn(box, str(folder), "--", "claude", prompt, "--verbose")[0] == 0
    agent = Claude(box)
    agent.adopt(prompt)
    assert str(folder) in agent.run("pwd")
    assert not list(box.home.path.rglob("ran"))


def kill(box, agent):
    """Kill the process that runs a conversation, which is not the one that its terminal started for Codex."""
    entry = json.loads((box.home.path / ".sot-comm/registry.json").read_text())["agents"][agent.handle]
    os.kill(entry.get("pid") or entry["shared_pid"], signal.SIGKILL)


def resume(box, agent, *arguments):
    """Resume an agent, and check that it is told to go on under its ID and handle."""
    status, output = spawn(box, "--resume", *arguments)
    assert status == 0
    assert f"Resumed @{agent.handle} ({agent.id}) in " in output
    agent.terminal = box.terminals[-1]
    agent.terminal.next_window()
    agent.next_request("the turn after the resume")
    wait_until(lambda: box.handle_of(agent.id) == agent.handle, "it has its handle again")
    return output


@scenario(Claude, Codex, background=True)
def killed_and_resumed(box, kind):
    agent = box.start(kind, *(["--no-daemon"] if kind is Codex else []))
    assert spawn(box, "--resume", agent.handle)[0] == 3
    agent.begin_turn()
    step = unique("step")
    agent.run(f"echo {step}")
    transcripts = (box.home.path / f".{kind.__name__.lower()}").rglob
    saved = rf"(tool_result|call_output).*{step}"  # a resume drops a call that has no result
    wait_until(lambda: any(re.search(saved, path.read_text()) for path in transcripts("*.jsonl")), "the step is saved")
    kill(box, agent)
    wait_until(lambda: '"obstacle":"died"' in box.sotbus("top", "--json").replace(" ", ""), "top shows the death")
    assert box.overview(agent)["state"] == "parked"
    waiting = [box.send(agent.id, "queued"), box.send(f"@{agent.handle}")]
    reported = wait_until(
        lambda: re.search("has died.*?'sotbus spawn --resume (.+?)'", box.sotbus("human"), re.DOTALL),
        "a report",
        150,
        5,
    )
    resume(box, agent, *shlex.split(reported[1]))
    assert step in agent.request.everything
    mail = agent.read_mail()
    assert all(text in mail for text in waiting)
    if RESUMED not in agent.request.everything:  # the wake for that mail has overtaken the first prompt
        agent.respond("done")
        assert RESUMED in agent.next_request().text("user")
    agent.end_turn()
    agent.check_wake()
    box.sotbus("despawn", agent.handle)
    wait_until(lambda: agent.id not in box.sotbus("top", "--json"), "its row leaves top")
    box.sotbus("node", "stop")
    text = unique("task")
    status, _ = spawn(box, "--resume", agent.id[:8], "--task", text)
    assert status == 0
    assert RESUMED in agent.next_request().text("user")
    assert text in agent.read_mail()


@scenario()
def resumed_before_any_prompt(box):
    """Claude Code has no transcript to resume then."""
    agent = box.start(Claude)
    agent.quit()
    resume(box, agent, agent.handle, "--", "--allowedTools", "Bash(touch *)")
    agent.run("touch allowed")
    assert (box.home.project / "allowed").exists()


@scenario(Pi, Hermes, Opencode1, Opencode2)
def extension_resumed(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    step = unique("step")
    agent.run(f"echo {step}")
    agent.end_turn()
    agent.quit()
    wait_until(lambda: not box.live_handles(), "it leaves")
    resume(box, agent, agent.handle)
    assert step in agent.request.everything
    assert RESUMED in agent.request.text() + agent.read_mail()
    agent.end_turn()
    agent.check_wake()


def spawn_into_new_folder(box, kind, task):
    """Spawn an agent that stops at a dialog. Wait for the report, and return the terminal of its command to attach."""
    folder = box.home.path / "new"
    (folder / ".pi").mkdir(parents=True)
    (folder / ".pi/settings.json").write_text("{}")  # Pi asks only about a folder with settings
    box.sotbus("spawn", str(folder), "--name", "new", "--task", task, "--", kind.PROGRAM)
    report = wait_until(lambda: re.search("'(tmux .*?)'", box.sotbus("human"), re.DOTALL), "a report", interval_s=3)
    assert [row["state"] for row in box.json("top")["sessions"] if row.get("handle") == "new"] == ["starting"]
    assert "sotbus despawn new" in box.sotbus("top", "--once")
    return box.terminal(*shlex.split(report[1]))


def expect_no_need(box):
    wait_until(lambda: not box.json("top")["needs"], "nothing needs the person", interval_s=2)


@scenario(Claude, Codex, Pi, environ=SHORT)
def spawn_at_dialog(box, kind):
    task = unique("task")
    agent = kind(box, spawn_into_new_folder(box, kind, task))
    if kind is Claude:
        agent.terminal.answer("❯ No, exit", "Down")
        agent.terminal.answer("trust this folder", "Enter")
    elif kind is Codex:
        agent.terminal.trust_hooks()
    else:
        agent.terminal.answer("Trust project", "Enter")
    agent.adopt()
    agent.expect_joined()
    assert agent.handle == "new"
    assert task in agent.request.everything + agent.read_mail()
    expect_no_need(box)


@scenario(Hermes, environ=SHORT)
def spawn_without_login(box, kind):
    del box.environ["ANTHROPIC_API_KEY"]
    (box.home.path / ".hermes/config.yaml").write_text("plugins: {enabled: [sotbus]}")
    spawn_into_new_folder(box, kind, unique("task")).expect("Run setup now?")
    box.sotbus("despawn", "new")
    expect_no_need(box)
    assert not box.live_handles()
