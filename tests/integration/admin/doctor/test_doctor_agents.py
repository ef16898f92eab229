"""``doctor`` and ``send`` say why an agent has no commands, no tools or no address yet."""

import fcntl
import json
import os
import subprocess
import sys
import termios
import time
from contextlib import ExitStack

import pytest
from support.agent_world import conversation, kill
from support.world import until

from sotbus.api import harness_named

U = conversation(1)
NEEDS_PROMPT = "needs a first prompt"


@pytest.fixture(autouse=True)
def installed(desk):
    for name in ("claude", "codex"):
        (desk.nodes.base / ".local/share/sotbus/plugins" / name).mkdir(parents=True)


def diagnosis(desk):
    checks = json.loads(desk.nodes.command("doctor", "--json").stdout)
    return next(check for check in checks if check["name"] == "agents")


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"sandbox": {"enabled": True}}, "enables its sandbox"),
        ({"permissions": {"deny": ["Read(.env)", "Bash"]}}, "denies Bash"),
        ({"sandbox": {"enabled": False}, "permissions": {"deny": ["Bash(rm:*)"]}}, ""),
        ({"sandbox": [], "permissions": {"deny": "Bash"}}, ""),
        ("{,", ""),
    ],
)
def test_a_setting_that_leaves_only_the_tools_is_named(desk, settings, said):
    kill(desk.sender)
    path = desk.nodes.base / ".claude/settings.json"
    write(path, settings)
    check = diagnosis(desk)
    assert check["status"] == "ok"
    assert f"{path} {said}" in check["text"] if said else "MCP tools" not in check["text"]


@pytest.mark.quick
def test_a_projects_setting_outranks_the_users(desk):
    session = desk.claude(U, lost=["wait"])
    session.state = {"cwd": str(session.cwd)}
    session.show(busy=False)
    harness, environ = harness_named("claude"), desk.nodes.environ()
    local = session.cwd / ".claude/settings.local.json"
    write(local, {"sandbox": {"enabled": True}})
    assert harness.shell_limits(environ) == (f"{local} enables its sandbox",)
    write(local, {"sandbox": {"enabled": False}})
    write(desk.nodes.base / ".claude/settings.json", {"sandbox": {"enabled": True}})
    assert harness.shell_limits(environ) == ()


def test_a_sandbox_after_no_mcp_is_a_warning(desk):
    kill(desk.sender)
    write(desk.nodes.base / ".local/share/sotbus/plugins/claude/no-mcp", "")
    write(desk.nodes.base / ".claude/settings.json", {"sandbox": {"enabled": True}})
    check = diagnosis(desk)
    assert (check["status"], "setup --mcp" in check["remedy"]) == ("ok", True)


def test_a_sandbox_without_the_mcp_extra_is_a_fault(desk):
    kill(desk.sender)
    write(desk.nodes.base / ".claude/settings.json", {"sandbox": {"enabled": True}})
    write(desk.nodes.base / "site/sitecustomize.py", "import sys; sys.modules['mcp'] = None")
    environ = {"PYTHONPATH": str(desk.nodes.base / "site"), "TEST_COLD": "1"}
    checks = json.loads(desk.nodes.command("doctor", "--json", env=environ).stdout)
    (check,) = (check for check in checks if check["name"] == "agents")
    assert (check["status"], "[mcp]" in check["remedy"]) == ("fault", True)


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("server", "age_s", "status"),
    [("plugin:sotbus:sotbus", 60, "fault"), ("plugin:sotbus:sotbus", 16 * 60, "ok"), ("another", 60, "ok")],
)
def test_a_failed_start_of_the_mcp_server_is_a_fault_while_it_is_remembered(desk, server, age_s, status):
    kill(desk.sender)
    failure = {"timestamp": int((time.time() - age_s) * 1000), "id": "df17e401e5da2339"}
    write(desk.nodes.base / ".claude/mcp-needs-auth-cache.json", {server: failure})
    check = diagnosis(desk)
    assert check["status"] == status
    assert ("/mcp reconnect plugin:sotbus:sotbus" in check["remedy"]) == (status == "fault")


def test_a_session_with_neither_commands_nor_tools_is_a_fault(desk):
    session = desk.claude(U, lost=["wait"])
    session.state = {"startedAt": int(time.time() - 3600) * 1000}
    session.show(busy=False)
    harness, environ = harness_named("claude"), desk.nodes.environ()
    assert harness.tools_failure(environ) is None
    write(desk.nodes.base / ".claude/settings.json", {"permissions": {"deny": ["Bash"]}})
    assert f"(pid {session.agent.process.pid}) has neither" in diagnosis(desk)["text"]
    server = (sys.executable, "-c", "import signal; signal.pause()", "sotbus", "mcp")
    session.agent.leave_command(desk.nodes.base / "ended", desk.nodes.base / "errors", *server, TEST_COLD="1")
    until(lambda: harness.tools_failure(environ) is None)


@pytest.fixture
def open_codex(desk):
    """Start a process that looks like Codex's terminal in the folder ``project``."""
    with ExitStack() as stack:

        def start(**environ):
            (desk.nodes.base / "project").mkdir(exist_ok=True)
            master, terminal = os.openpty()
            stack.callback(os.close, master)
            stack.callback(os.close, terminal)
            process = subprocess.Popen(
                ["codex"],
                executable="cat",
                cwd=desk.nodes.base / "project",
                env=desk.nodes.environ(environ),
                stdin=terminal,
                start_new_session=True,
                preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def hint(desk, target):
    return json.loads(desk.sender.run("send", "--json", target, "hello")[1])["hint"]


def test_mail_for_a_codex_without_a_prompt_says_so(desk, open_codex):
    open_codex()
    for target in ("project-vm", "@project-vm", f"project-vm@{desk.nodes.state()['node']}"):
        assert NEEDS_PROMPT in hint(desk, target)
    assert NEEDS_PROMPT not in hint(desk, "another-vm")
    desk.node.end()
    assert NEEDS_PROMPT in hint(desk, "@project-vm")


def test_the_name_of_another_projects_inbox_is_not_promised_to_a_codex_without_a_prompt(desk, open_codex):
    (desk.nodes.base / "other/project").mkdir(parents=True)
    desk.claude(U, "other/project").exit()
    open_codex()
    assert NEEDS_PROMPT not in hint(desk, "@project-vm")
    assert NEEDS_PROMPT in hint(desk, f"@project-{desk.nodes.base.name[:20].rstrip('-')}-vm")


@pytest.mark.slow
def test_each_conversation_accounts_for_one_terminal(desk, open_codex):
    open_codex()
    second = open_codex()
    assert diagnosis(desk)["text"].count(NEEDS_PROMPT) == 2
    desk.codex(U)
    text = diagnosis(desk)["text"]
    assert (text.count(NEEDS_PROMPT), f"(pid {second.pid})" in text) == (1, True)
    until(lambda: NEEDS_PROMPT in hint(desk, "project-vm-2"))


@pytest.mark.slow
@pytest.mark.parametrize("environ", [{"SOT_COMM_HOOKS": "off"}, {"SOT_COMM_HOME": "/elsewhere"}, {"HOME": "/other"}])
def test_a_codex_that_will_not_join_here_is_not_mentioned(desk, open_codex, environ):
    open_codex(**environ)
    assert NEEDS_PROMPT not in hint(desk, "project-vm") + diagnosis(desk)["text"]
