"""A command that fails because of its agent's sandbox says to use the tools."""

import errno
import json
import socket
import subprocess
from functools import partial

import pytest
from support.agent_world import conversation
from support.agents import OWN
from support.tools import require_tool, skip_or_fail
from support.world import until

from sotbus.cli import sandbox

U, V = map(conversation, (1, 2))
ID = "01KD0000000000000000000000"
ADVICE = "use the sotbus tools"

COMMANDS = (
    *("poll", "inbox --for child", f"ack {ID}", f"thread {ID}", "status working", "doctor"),
    *("send sender hi", "send @sender hi", "send --broadcast hi", "ask sender hi", f"reply {ID} hi"),
)


@pytest.fixture
def sandboxed(desk):
    """Run a command as both agents do: in a new pid namespace, with a read-only home and no way to the node."""
    require_tool("mount", "mount")
    unshare = (require_tool("unshare", "util-linux"), "--map-root-user", "--pid", "--fork", "--mount-proc")
    if subprocess.run([*unshare, "true"], capture_output=True).returncode:
        skip_or_fail("needs user namespaces")
    script = 'mount --bind -o ro "$1" "$1" && mount -t tmpfs -o ro tmpfs "$2" && shift 2 && "$@"'
    prefix = (*unshare, "sh", "-c", script, "sh", str(desk.nodes.base), str(desk.nodes.socket.parent))

    def run(session, command, named=None):
        return session.agent.command(*prefix, *OWN, *command.split(), **{session.variable: named or U})

    return run


@pytest.mark.slow
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_each_mail_command_names_the_tools_and_the_mail_stays_unread(desk, sandboxed, harness):
    session = getattr(desk, harness)(U, lost=["wait"])
    desk.send(U, "hello")
    for command in COMMANDS:
        status, out, errors = sandboxed(session, command)
        assert (status, ADVICE in errors) == (1, True), (command, out, errors)
        assert not any(wrong in out + errors for wrong in ("Not joined", "not running", "restart", "remount")), command
    assert session.poll() == ["hello"]


@pytest.mark.quick
def test_programs_get_the_same_code_and_the_specified_text(desk, sandboxed):
    session = desk.claude(U, lost=["wait"])
    error = json.loads(sandboxed(session, "poll --json")[1])
    assert (error["error"], ADVICE in error["hint"]) == ("not_joined", True)
    text, hint = sandboxed(session, "comm poll")[2].splitlines()
    assert (text, ADVICE in hint) == ("Not joined — run comm-join.sh first.", True)


@pytest.mark.slow
def test_no_hook_or_error_names_a_tool_after_no_mcp(desk, sandboxed):
    folder = desk.nodes.base / ".local/share/sotbus/plugins/claude"
    folder.mkdir(parents=True)
    (folder / "no-mcp").touch()
    session = desk.claude(U, lost=["wait"])
    texts = [session.hook("start")]
    for event in ("tool", "turn-end"):
        session.begin_turn()
        desk.send(U, "hello")
        texts.append(until(partial(session.hook, event)))
    texts += [sandboxed(session, command)[2] for command in ("poll", "comm poll", "doctor")]
    for text in texts:
        assert "sotbus" in text
        assert "sotbus tool" not in text


def test_permitted_commands_still_work_in_a_sandbox(desk, sandboxed):
    status, out, _ = sandboxed(desk.claude(U, lost=["wait"]), "list")
    assert (status, "@sender" in out) == (0, True)


def test_other_errors_are_not_blamed_on_a_sandbox(desk, sandboxed):
    session = desk.claude(U, lost=["wait"])
    assert "Not joined" in sandboxed(session, "poll", named=V)[2]
    assert ADVICE not in sandboxed(session, "poll --no-such-option")[2]
    desk.node.end()
    assert "not running" in session.run("recipients")[2]


def test_a_socket_filter_counts_as_a_sandbox_only_below_an_agent(desk, monkeypatch):
    def forbidden(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    def is_sandboxed(**more):
        environ = desk.nodes.environ(more)
        monkeypatch.setattr(sandbox.context, "load_client", lambda notify: load_client(notify, environ=environ))
        return sandbox.is_sandboxed()

    load_client = sandbox.context.load_client
    assert not is_sandboxed(CODEX_THREAD_ID=U)
    monkeypatch.setattr(socket, "socket", forbidden)
    assert is_sandboxed(CODEX_THREAD_ID=U)
    assert not is_sandboxed()
