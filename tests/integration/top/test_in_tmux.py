"""The real command in a real terminal."""

import shlex
import subprocess
import sys

import psutil
import pytest
from support.tmux import end_server
from support.tools import require_tool
from support.world import ENTRY, until


class Terminal:
    def __init__(self, site):
        self.site, self.socket = site, site.runtime / "tmux"

    def tmux(self, *words):
        command = ["tmux", "-u", "-S", str(self.socket), "-f", "/dev/null", *words]
        environ = self.site.environ({"TERM": "xterm", "NO_COLOR": "1", "LC_ALL": "C.UTF-8"})
        return subprocess.run(
            command, env=environ, cwd=self.site.base, capture_output=True, text=True, check=True
        ).stdout

    def start(self):
        script = f"echo before; {shlex.join([sys.executable, str(ENTRY), 'top'])}; echo exit status $?; read line"
        self.tmux("new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", script)

    def shows(self, text):
        return until(lambda: text in (screen := self.tmux("capture-pane", "-p")) and screen)


@pytest.fixture
def terminal(linked):
    require_tool("tmux", "tmux")
    made = Terminal(linked[0])
    yield made
    end_server(made.socket)


def test_keys_that_arrive_together_send_to_the_right_sessions(terminal):
    site = terminal.site
    api, web = site.agent("api"), site.agent("web")
    site.amend("api", summary="\x1b]2;hijacked\x07\x1b[2J")
    terminal.start()
    assert "q quit" in terminal.shows(r"\x1b]2;hijacked\x07\x1b[2J")
    assert "hijacked" not in terminal.tmux("display-message", "-p", "#{pane_title}")
    assert "8;" not in terminal.tmux("capture-pane", "-p", "-e"), "NO_COLOR keeps the terminal's own colours"
    terminal.tmux("send-keys", "-l", "sgrüße; $(quit)\rsquick\r/web\rsfor web\r")
    terminal.shows("delivered -> @web")
    web.send("top-vm", "an answer")
    terminal.tmux("send-keys", "q")
    assert terminal.shows("exit status").strip().splitlines() == [
        "before",
        "unread, from web: an answer",
        "exit status 0",
    ]
    assert [[line["msg"] for line in one.mail()] for one in (api, web)] == [["grüße; $(quit)", "quick"], ["for web"]]
    assert set(site.registry()["agents"]) == {"api", "web"}, "its own handle is released"
    assert not list(site.home.glob("self/*top-vm*")), "doctor would report its self file"


def test_sigterm_restores_the_terminal(terminal):
    terminal.start()
    terminal.shows("No sessions")
    (top,) = psutil.Process(int(terminal.tmux("display-message", "-p", "#{pane_pid}"))).children()
    top.terminate()
    assert terminal.shows("exit status").split() == ["before", "exit", "status", "143"]
