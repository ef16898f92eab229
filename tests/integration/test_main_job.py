"""The main job through the installed command: setup, wake, ask, reply, MCP and top.

'make versions' also runs this from a wheel, on other Pythons and with the oldest dependencies.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest
from support.agent_program import install_program
from support.agent_world import conversation
from support.setup_home import setup_home
from support.world import WAIT_S, until

ANSWERER = """
echo "{\\"session_id\\": \\"$CLAUDE_CODE_SESSION_ID\\"}" > input
sotbus hook start --harness claude < input > greeting
sotbus hook wait --harness claude < input 2> wake
echo $? >> wake
sotbus poll > mail
sotbus reply "$(sed -n 's/.*, id \\([^],]*\\).*/\\1/p' mail)" 8080
read -r _
"""

MCP_HELLO = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        install_program(home.bin, "claude")
        home.environ["PATH"] = os.pathsep.join((str(home.bin), os.path.dirname(sys.executable), os.defpath))
        del home.environ["SOT_COMM_SELF_FILE"]
        yield home


def sotbus(home, *words):
    done = subprocess.run(
        ["sotbus", *words], env=home.environ, cwd=home.path, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def agent(home, project, number, script):
    """Run a shell script in a process that sotbus takes for Claude Code."""
    folder = home.path / project
    folder.mkdir()
    (folder / "claude").symlink_to(shutil.which("bash"))
    environ = home.environ | {"CLAUDE_CODE_SESSION_ID": conversation(number)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    command = [folder / "claude", "-c", f"{script}\nexit"]
    with subprocess.Popen(command, env=environ, cwd=folder, start_new_session=True, **pipes) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def mcp_request(server, method, params):
    print(json.dumps({"jsonrpc": "2.0", "id": method, "method": method, "params": params}), file=server.stdin)
    server.stdin.flush()
    return next(line for line in map(json.loads, server.stdout) if line.get("id") == method)["result"]


@pytest.mark.promise("wakes")
def test_agents_ask_wake_and_reply_after_setup(home):
    assert "its reply went through the node" in sotbus(home, "setup", "--yes")
    api = home.path / "api"
    asker = "sotbus join >&2 && sotbus ask --wait 100s api-vm 'which port?' > answer; sotbus mcp"
    with agent(home, "api", 1, ANSWERER):
        until(lambda: "api-vm" in sotbus(home, "recipients"), 4 * WAIT_S)
        with agent(home, "web", 2, asker) as web:
            mcp_request(web, "initialize", MCP_HELLO)
            assert (api / "wake").read_text().endswith("\n2\n")
            assert "which port?" in (api / "mail").read_text()
            assert (home.path / "web/answer").read_text().endswith(" 8080\n")

            print(json.dumps({"jsonrpc": "2.0", "method": "notifications/initialized"}), file=web.stdin)
            sent = mcp_request(web, "tools/call", {"name": "send", "arguments": {"to": "api-vm", "text": "thanks"}})
            assert json.loads(sent["content"][0]["text"])["outcome"] == "delivered"

            screen = sotbus(home, "top", "--once")
            assert "api-vm" in screen
            assert "web-vm" in screen
