"""The real command in a real terminal."""

import shlex
import signal
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest
from support.tmux import end_server
from support.tools import require_tool
from support.world import ENTRY, until


class Terminal:
    def __init__(self, site):
        self.site, self.socket = site, site.runtime / "tmux"
        self.top = None

    def tmux(self, *words):
        command = ["tmux", "-u", "-S", str(self.socket), "-f", "/dev/null", *words]
        environ = self.site.environ({"TERM": "xterm", "NO_COLOR": "1", "LC_ALL": "C.UTF-8"})
        return subprocess.run(
            command, env=environ, cwd=self.site.base, capture_output=True, text=True, check=True
        ).stdout

    def start(self, first="true"):
        """Run top under a handle, in a new session. :param first: a shell command to run before it."""
        top = shlex.join([sys.executable, str(ENTRY), "top", "--name", "top-vm"])
        script = f"{first}; echo before; {top}; echo exit status $?; read line"
        self.tmux("new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", script, ";", "set", "exit-empty", "off")
        self.shows("Traffic")
        (self.top,) = psutil.Process(int(self.tmux("display-message", "-p", "#{pane_pid}"))).children()

    def shows(self, text):
        return until(lambda: text in (screen := self.tmux("capture-pane", "-p")) and screen)

    def press(self, key, result):
        self.tmux("send-keys", key)
        return self.shows(result)

    def paste(self, data, *options):
        (self.site.base / "buffer").write_bytes(data)
        self.tmux("load-buffer", "buffer", ";", "paste-buffer", *options)

    def has_exited(self):
        with suppress(psutil.NoSuchProcess):
            return self.top.status() == psutil.STATUS_ZOMBIE
        return True

    def ask(self, agent):
        """Write to the only session, which replies."""
        self.press("sq", "q▏")
        self.press("Enter", "delivered ->")
        (question,) = agent.mail()
        agent.ok("reply", question["sotbus"]["id"], "the reply")


@pytest.fixture
def terminal(linked):
    require_tool("tmux", "tmux")
    made = Terminal(linked[0])
    yield made
    end_server(made.socket)
    if made.top and not made.has_exited():  # it has outlived its pane
        made.top.kill()


def test_keys_that_arrive_together_send_to_the_right_sessions(terminal):
    site = terminal.site
    api, web = site.agent("api"), site.agent("web")
    site.amend("api", summary="\x1b]2;hijacked\x07\x1b[2J")
    terminal.start()
    assert "q quit" in terminal.shows(r"\x1b]2;hijacked\x07\x1b[2J")
    assert "hijacked" not in terminal.tmux("display-message", "-p", "#{pane_title}")
    assert "8;" not in terminal.tmux("capture-pane", "-p", "-e"), "NO_COLOR keeps the terminal's own colours"
    terminal.press("sgrü", "grü▏")
    terminal.press("ße; $(quit)", "(quit)▏")
    terminal.press("Enter", "delivered -> @api")
    terminal.press("sq\x1b[200~uick\x1b[201~", "quick▏")
    terminal.press("Enter", "s send")
    terminal.press("/web", "web▏")
    terminal.press("Enter", "s send")
    terminal.press("s\x1b[200~for web\x1b[201~\r", "delivered -> @web")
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
    terminal.top.terminate()
    assert terminal.shows("exit status").split() == ["before", "exit", "status", "143"]


COLOURED = "some \x1b[31mred\x1b[0m words\nsecond line, long enough to end a search\nquit é\x1b[K\n"
LARGE = "".join(f"\x1b[1mline\x1b[0m {number} 日本語\n" for number in range(2000))


@pytest.mark.slow
@pytest.mark.parametrize("options", [("-p",), ()], ids=["bracketed", "plain"])
def test_a_paste_is_one_text_that_is_sent_at_enter(terminal, options):
    api = terminal.site.agent("api")
    terminal.start()
    terminal.paste(COLOURED.encode(), *options)
    assert "Send to" not in terminal.shows("Pasted text was ignored")
    for pasted, more, sent in [
        (COLOURED.encode(), (), COLOURED),
        (b"one\r\ntwo\rthree\n", ("-r",), "one\ntwo\nthree\n"),
        (b"one line\n", (), "one line\n"),
        (b"Latin-1 \xe9\n", (), "Latin-1 \ufffd\n"),
        (LARGE.encode(), (), LARGE),
    ]:
        terminal.press("s", "Send to")
        terminal.paste(pasted, *options, *more)
        terminal.shows("↵▏")
        assert api.mail() == []
        terminal.press("Enter", "delivered ->")
        assert [line["msg"] for line in api.all_mail()] == [sent]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["close", "close while SIGHUP is ignored", "SIGHUP"])
def test_a_hangup_releases_the_handle_and_the_next_run_has_the_reply(terminal, ending):
    site, api = terminal.site, terminal.site.agent("api")
    terminal.start("trap '' HUP" if "ignored" in ending else "true")
    terminal.ask(api)
    if ending == "SIGHUP":
        terminal.top.send_signal(signal.SIGHUP)
        terminal.shows("exit status 129")
    terminal.tmux("kill-session")
    until(terminal.has_exited)
    assert set(site.registry()["agents"]) == {"api"}

    terminal.start()
    terminal.shows("press r to open your mail")
    terminal.press("r", "Threads of")  # the feed already shows the text
    terminal.shows("│ the reply")
    terminal.press("r", "Reply to @api")
    terminal.press("ok", "ok▏")
    terminal.press("Enter", "delivered ->")
    assert [line["msg"] for line in api.mail()] == ["ok"]
    terminal.press("q", "exit status 0")
    terminal.tmux("kill-session")

    terminal.start()
    assert set(site.registry()["agents"]) == {"api"}, "nothing is left to resume"


@pytest.mark.slow
def test_sigterm_prints_the_unread_reply_and_releases_the_handle(terminal):
    api = terminal.site.agent("api")
    terminal.start()
    terminal.ask(api)
    terminal.top.terminate()
    assert "the reply" in terminal.shows("exit status 143")
    assert set(terminal.site.registry()["agents"]) == {"api"}
