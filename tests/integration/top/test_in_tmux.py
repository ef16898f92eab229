"""The real command in a real terminal."""

import shlex
import subprocess
import sys

from support.tmux import end_server
from support.tools import require_tool
from support.world import ENTRY, until


def test_top_in_tmux_sends_a_message_and_restores_the_terminal(linked):
    require_tool("tmux", "tmux")
    site, _ = linked
    api, socket = site.agent("api"), site.runtime / "tmux"
    site.amend("api", summary="\x1b]2;hijacked\x07\x1b[2J")

    def tmux(*words):
        command = ["tmux", "-u", "-S", str(socket), "-f", "/dev/null", *words]
        environ = site.environ({"TERM": "xterm", "NO_COLOR": "1", "LC_ALL": "C.UTF-8"})
        return subprocess.run(command, env=environ, cwd=site.base, capture_output=True, text=True, check=True).stdout

    def shows(text):
        return until(lambda: text in (screen := tmux("capture-pane", "-p")) and screen)

    script = f"echo before; {shlex.join([sys.executable, str(ENTRY), 'top'])}; echo exit status $?; read line"
    try:
        tmux("new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", script)
        assert "q quit" in shows(r"\x1b]2;hijacked\x07\x1b[2J")
        assert "hijacked" not in tmux("display-message", "-p", "#{pane_title}")
        tmux("send-keys", "s")
        shows("Send to @api")
        tmux("send-keys", "grüße; $(quit)", "Enter")
        shows("delivered ->")
        tmux("send-keys", "q")
        assert shows("exit status").split() == ["before", "exit", "status", "0"]
    finally:
        end_server(socket)
    assert [line["msg"] for line in api.mail()] == ["grüße; $(quit)"]
