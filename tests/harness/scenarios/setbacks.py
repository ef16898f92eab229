"""An agent gets its mail and answers it although its tools fail, its first hook fails, or it is in plan mode.

A resume keeps its conversation from another provider.
"""

import json

from harness.agents import Claude, Codex, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.questions import ask
from harness.scenarios.spawning import resume, spawn
from harness.terminal import wait_until

KINDS = (Claude, Codex, Pi, Opencode1, Opencode2, Hermes)

GREETING = "on sotbus, a message bus"


def failing_steps(agent):
    """Return tool calls that fail: a command, one of the agent's own tools, and an MCP tool."""
    missing = str(agent.box.home.project / "missing")
    reply = {"id": "unknown", "text": "x"}
    if isinstance(agent, Codex):  # it runs no hook after any other tool that fails
        return [{"run": f"ls {missing}"}]
    if isinstance(agent, Claude):
        read = {"tool": "Read", "given": {"file_path": missing}}
        return [{"run": f"ls {missing}"}, read, {"tool": f"{agent.tools}__reply", "given": reply}]
    argument = "filePath" if isinstance(agent, Opencode1) else "path"
    read = {"tool": "read_file" if isinstance(agent, Hermes) else "read", "given": {argument: missing}}
    return [agent.shell_step(f"ls {missing}"), read, agent.tool_step("reply", reply)]


def check_hears_after(agent, step):
    """Send mail to the working agent. The request after this step must hold it, and the next step proves that."""
    text = agent.box.send(agent.address, start="stop")
    agent.call_approved(step)
    assert text in agent.request.text()
    agent.call_approved(step)
    assert agent.request.everything.count(text) == 1
    wait_until(lambda: not agent.box.overview(agent).get("unread"), "the mail is marked as read")


@scenario(*KINDS)
def mail_after_a_failed_tool(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.expect_tools()
    for step in failing_steps(agent):
        check_hears_after(agent, step)


@scenario()
def mail_after_a_denied_tool_claude(box):
    box.home.set_claude(permissions={"deny": ["Bash(printf *)"]})
    agent = box.start(Claude)
    agent.begin_turn()
    check_hears_after(agent, {"run": "printf x"})
    check_hears_after(agent, {"tool": "Edit", "given": {}})


@scenario()
def failed_or_refused_tool_ends_a_dialog_claude(box):
    def expect_state(state):
        wait_until(lambda: box.overview(agent)["state"] == state, f"top shows {state}")

    agent = box.start(Claude, "--permission-mode", "manual")
    agent.begin_turn()
    agent.respond({"run": "touch missing/file"})
    expect_state("blocked")
    agent.terminal.answer("Do you want to proceed", "Enter")
    assert "No such file" in agent.next_request().text("tool")
    expect_state("working")
    agent.respond({"run": "touch file"})
    expect_state("blocked")
    agent.terminal.answer("Do you want to proceed", "Escape")
    expect_state("idle")
    agent.check_wake()


@scenario()
def reply_in_plan_mode_claude(box):
    """No key is pressed, and the model tries the tools first."""
    agent = box.start(Claude, "--permission-mode", "plan")
    agent.expect_server()
    question = ask(agent)
    question.expect_reminder("The answer is on my screen.")
    assert "tool 'reply'" not in agent.request.everything
    answer = unique("answer")
    assert "sotbus poll" in agent.tool("inbox")
    assert "sotbus reply ID" in agent.tool("reply", id=question.id, text=answer)
    agent.run(f"sotbus reply {question.id} {answer}")
    question.terminal.expect("status 0")
    assert question.terminal.count(answer)


@scenario()
def plan_mode_without_a_shell_asks_the_user_claude(box):
    agent = box.start(Claude, "--permission-mode", "plan", "--disallowedTools", "Bash")
    agent.expect_server()
    agent.begin_turn()
    text = unique("text")
    step = {"tool": f"{agent.tools}__send", "given": {"to": "person", "text": text}}
    assert "call the tool again" in agent.call(step)
    agent.respond(step)
    agent.terminal.expect("Do you want to proceed")
    assert text not in box.sotbus("poll")
    agent.terminal.answer("Do you want to proceed", "Enter")
    agent.next_request()
    assert text in box.sotbus("poll")


def take_lock(path):
    """Take the registry lock for a holder that nobody can prove dead. Return whether it was free."""
    try:
        with path.open("x") as file:
            file.write("another holder\n")
    except FileExistsError:
        return False
    return True


def is_greeted_or_steps(agent):
    """Return whether the latest request holds the greeting. If not, go on to the next one."""
    if GREETING in agent.request.everything:
        return True
    agent.run("true")
    return False


@scenario(*KINDS, environ={"SOT_LOCK_WAIT_SECS": "0"})
def greeting_after_a_failed_start(box, kind):
    folder = box.home.path / ".sot-comm"
    lock, log = folder / ".registry.lock", folder / "state/hooks.log"
    wait_until(lambda: take_lock(lock), "the registry lock is free")
    agent = box.launch(kind)
    wait_until(lambda: log.exists() and "start --harness" in log.read_text(), "the start hook fails")
    lock.unlink()
    agent.begin_turn()
    if kind not in (Claude, Codex):  # an extension does not wait for a slow hook
        wait_until(lambda: is_greeted_or_steps(agent), "the greeting")
    assert agent.request.everything.count(GREETING) == 1
    agent.run("sotbus poll")
    agent.end_turn()
    agent.begin_turn()
    agent.run("sotbus poll")
    assert agent.request.everything.count(GREETING) == 1


def quit_and_leave(box, agent):
    agent.take_turn()
    agent.quit()
    wait_until(lambda: not box.live_handles(), "it leaves")


def check_refused(box, agent, variable):
    status, output = spawn(box, "--resume", agent.handle)
    assert status == 1
    assert variable in output
    assert "127.0.0.1" not in output


@scenario(Claude, Pi, Opencode1, Opencode2, Hermes)
def resume_with_another_provider(box, kind):
    """The variable is one that the agent does not use with this model, so that no request can go astray."""
    variable = {Claude: "ANTHROPIC_VERTEX_BASE_URL", Pi: "AZURE_OPENAI_BASE_URL", Hermes: "XAI_BASE_URL"}.get(
        kind, "OPENAI_BASE_URL"
    )
    url = box.model.url.replace("//", "//me:a-secret@")
    agent = box.start(kind, environ={variable: url})
    quit_and_leave(box, agent)
    check_refused(box, agent, variable)
    assert box.run("grep", "-r", "a-secret", box.state, box.home.path / ".sot-comm", status=None).returncode == 1
    box.environ[variable] = url
    resume(box, agent, agent.handle)


@scenario()
def resume_with_the_provider_in_the_settings_claude(box):
    url = box.environ.pop("ANTHROPIC_BASE_URL")
    settings = box.home.project / ".claude/settings.local.json"
    settings.parent.mkdir()
    settings.write_text(json.dumps({"env": {"ANTHROPIC_VERTEX_BASE_URL": url}}))
    box.home.set_claude(env={"ANTHROPIC_BASE_URL": url})
    agent = box.start(Claude)
    quit_and_leave(box, agent)
    box.environ["ANTHROPIC_FOUNDRY_BASE_URL"] = url
    check_refused(box, agent, "ANTHROPIC_FOUNDRY_BASE_URL")
    del box.environ["ANTHROPIC_FOUNDRY_BASE_URL"]
    resume(box, agent, agent.handle)
