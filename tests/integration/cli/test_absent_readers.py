"""Each way of marking mail as read, with a reader that has gone, was cancelled or has moved on.

The sections follow the table in docs/adr/0031-pages.md. Offers, HTTP and ``top`` are tested with those features.
"""

import json
import os
import select
import shlex
import subprocess
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path

import psutil
import pytest
from sotbus_hermes.extension import mcp_client as hermes_client
from support.agent_world import conversation
from support.agents import OWN
from support.world import WAIT_S, until

from sotbus.agents.mcp import handover
from sotbus.agents.mcp.tools import ToolCall
from sotbus.client.session.join import join
from sotbus.machine import processes

FIRST, NEXT = conversation(1), conversation(2)
HANDLE = "project-vm"

SLOWED = """\
import os, runpy, sys, time
from sotbus.client.session.foreground import Foreground
start = Foreground.__init__
def start_earlier(self, *arguments, **options):
    start(self, *arguments, **options)
    self._began -= float(os.environ["WAITED_S"])
    self._is_same_turn = lambda: True
Foreground.__init__ = start_earlier
sys.argv.pop(0)
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""``sotbus``, whose reads seem to have begun ``$WAITED_S`` seconds ago, without a hook since."""


class Background:
    """A command that an agent has left running. Its output goes to a file, as Claude Code's does."""

    def __init__(self, session, words, environ):
        self._ended, self._output, pid = (session.desk.nodes.base / name for name in ("ended", "output", "pid"))
        shell = ("sh", "-c", f'echo $$ >{shlex.quote(str(pid))}; exec "$@"', "sh")
        environ = {session.variable: session.conversation, **environ}
        session.agent.leave_command(self._ended, self._output, *shell, *words, **environ)
        self.process = psutil.Process(int(until(lambda: pid.exists() and pid.read_text().strip())))

    def await_watch(self):
        def is_watching():
            with suppress(FileNotFoundError):
                folder = f"/proc/{self.process.pid}/fd"
                return any(os.readlink(f"{folder}/{fd}") == "anon_inode:inotify" for fd in os.listdir(folder))

        until(is_watching)
        return self

    def has_ended(self):
        with suppress(psutil.NoSuchProcess):
            return self.process.status() == psutil.STATUS_ZOMBIE
        return True

    def finish(self):
        """Wait for its end, and return its output."""
        until(self.has_ended)
        return self.output

    @property
    def output(self):
        return self._output.read_text()


@pytest.fixture
def leave():
    left = []

    def start(session, *words, **environ):
        left.append(Background(session, words, environ))
        return left[-1]

    yield start
    for command in left:
        with suppress(psutil.NoSuchProcess):
            command.process.kill()


class McpClient:
    """The client of an MCP server that an agent has started."""

    def __init__(self, session, leave):
        requests, responses = (session.desk.nodes.base / name for name in ("requests", "responses"))
        os.mkfifo(requests)
        os.mkfifo(responses)
        redirected = f'exec "$@" <{shlex.quote(str(requests))} >{shlex.quote(str(responses))}'
        self.server = leave(session, "sh", "-c", redirected, "sh", *OWN, "mcp")
        self._requests, self._responses = requests.open("wb", buffering=0), responses.open("rb", buffering=0)
        self._ids = count(1)
        info = {"name": "test", "version": "1"}
        self.start("initialize", protocolVersion="2025-11-25", capabilities={}, clientInfo=info)
        self.read()
        self.write(method="notifications/initialized")

    def write(self, **message):
        self._requests.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")

    def start(self, method, **params):
        self.write(id=(request_id := next(self._ids)), method=method, params=params)
        return request_id

    def start_tool(self, name, **arguments):
        return self.start("tools/call", name=name, arguments=arguments)

    def cancel(self, request_id):
        self.write(method="notifications/cancelled", params={"requestId": request_id})

    def read(self):
        assert select.select([self._responses], [], [], WAIT_S)[0]
        return json.loads(self._responses.readline())

    def result(self, request_id):
        """Return a tool's result. Like a real client, drop the responses to cancelled calls."""
        while (response := self.read())["id"] != request_id:
            pass
        return json.loads(response["result"]["content"][0]["text"])

    def await_marks(self, request_id):
        """Wait until a call's mail has been marked as read, which the server's next tool does too."""
        self.result(request_id)
        self.result(self.start_tool("node"))

    def inbox(self):
        return [message["text"] for message in self.result(self.start_tool("inbox"))["messages"]]

    def close(self):
        self._requests.close()
        assert "Traceback" not in self.server.finish()
        self._responses.close()


@pytest.fixture
def connect(leave):
    clients = []

    def start(session):
        clients.append(McpClient(session, leave))
        return clients[-1]

    yield start
    for client in clients:
        client.close()


def working(desk, harness="claude"):
    session = getattr(desk, harness)(FIRST, lost=["wait"])
    session.begin_turn()
    return session


def unread(session):
    return int(session.run("unread")[1].split()[1])


def kill(session):
    """Kill only the agent, and return the session that resumes its conversation."""
    session.agent.end()
    return getattr(session.desk, session.harness)(FIRST, lost=["wait"])


def clear(session):
    session.clear(NEXT)
    return session


def close(session):
    """End a conversation of a daemon, and return the daemon's next one."""
    session.exit()
    return session.desk.codex(NEXT, session.agent)


GONE = pytest.mark.parametrize(
    ("harness", "go"),
    [("claude", kill), ("claude", clear), ("codex", kill), ("codex", close)],
    ids=["killed", "cleared", "daemon killed", "closed in a daemon"],
)


def take_question(desk):
    """Wait for the sender to get a question, and return its ID."""
    status, out, errors = desk.sender.run("poll", "--json", "--wait", str(WAIT_S))
    assert status == 0, errors
    return json.loads(out)["sotbus"]["id"]


def reply(desk, question):
    assert desk.sender.run("reply", question, "the answer")[0] == 0


# poll, and inbox for a subagent


@GONE
@pytest.mark.slow_variants
def test_a_waiting_poll_ends_with_its_agent(desk, leave, harness, go):
    session = working(desk, harness)
    polling = leave(session, *OWN, "poll", "--wait").await_watch()
    go(session)
    assert "has ended" in polling.finish()


@GONE
@pytest.mark.slow_variants
def test_a_waiting_poll_takes_no_mail_that_comes_as_its_agent_goes(desk, leave, harness, go):
    session = working(desk, harness)
    polling = leave(session, *OWN, "poll", "--wait").await_watch()
    polling.process.suspend()
    following = go(session)
    desk.send(f"@{HANDLE}", "for the next")
    polling.process.resume()
    assert "for the next" not in polling.finish()
    assert following.poll() == ["for the next"]


@pytest.mark.parametrize("reader", ["listening", "turn ended", "in the background", "service"])
def test_a_waiting_poll_marks_only_what_its_reader_sees(desk, leave, reader):
    session = working(desk)
    service = (*OWN, "service", "run", "guard", "--") if reader == "service" else ()
    words = (sys.executable, "-c", SLOWED, OWN[1]) if reader == "in the background" else (*service, *OWN)
    polling = leave(session, *words, "poll", "--wait", WAITED_S="121").await_watch()
    if reader in ("turn ended", "service"):
        session.end_turn()
    desk.send("guard" if service else FIRST, "news")
    assert "news" in polling.finish()
    stays_unread = reader in ("turn ended", "in the background")
    assert ("stays unread" in polling.output) == stays_unread
    assert session.poll() == ["news"] * stays_unread


def test_the_wait_for_a_subagents_mail_ends_with_its_parent(desk, leave):
    session = working(desk)
    session.hook("subagent-start", agent_id="a1")
    waiting = leave(session, *OWN, "inbox", "--for", "a1", "--wait").await_watch()
    kill(session)
    assert "has ended" in waiting.finish()


@pytest.mark.parametrize("ends", ["subagent", "parent's turn"])
@pytest.mark.slow_variants
def test_a_subagent_listens_until_its_own_turn_ends(desk, leave, ends):
    session = working(desk)
    session.hook("subagent-start", agent_id="a1")
    line = f"{processes.SUBAGENT_COMMENT}a1\n{shlex.join(OWN)} ask --wait 10m sender hi; :"
    asking = leave(session, "sh", "-c", line)
    question = take_question(desk)
    if ends == "subagent":
        session.hook("subagent-end", agent_id="a1")
    else:
        session.end_turn(background_tasks=[{"id": "a1"}])
    reply(desk, question)
    assert "the answer" in asking.finish()
    assert "the answer" not in session.run("inbox", "--for", "a1")[1]
    assert ("the answer" in session.run("poll")[1]) == (ends == "subagent")  # its parent then gets its mail


# ask, to one and to many

ASKS = pytest.mark.parametrize("target", ["sender", "--all"])


@ASKS
@GONE
@pytest.mark.slow_variants
def test_ask_ends_with_its_agent(desk, leave, target, harness, go):
    session = working(desk, harness)
    asking = leave(session, *OWN, "ask", "--wait", "10m", target, "may I?")
    take_question(desk)
    go(session)
    output = asking.finish()
    if target == "sender":  # with many, the node's refusal of each wait may come first
        assert "has ended" in output


@ASKS
@pytest.mark.slow_variants
def test_ask_of_a_killed_agent_leaves_a_reply_that_comes_at_once(desk, leave, target):
    session = working(desk)
    asking = leave(session, *OWN, "ask", "--wait", "10m", target, "may I?")
    question = take_question(desk)
    asking.process.suspend()
    resumed = kill(session)
    reply(desk, question)
    asking.process.resume()
    asking.finish()
    assert resumed.poll() == ["the answer"]


@ASKS
@pytest.mark.parametrize("has_moved_on", [False, True])
@pytest.mark.slow_variants
def test_ask_leaves_the_reply_unread_after_its_turn(desk, leave, target, has_moved_on):
    session = working(desk)
    asking = leave(session, *OWN, "ask", "--wait", "10m", target, "may I?")
    question = take_question(desk)
    if has_moved_on:
        session.end_turn()
    reply(desk, question)
    assert "the answer" in asking.finish()
    assert session.poll() == ["the answer"] * has_moved_on


@pytest.mark.parametrize(
    ("harness", "waited_s", "is_seen"), [("claude", 60, True), ("claude", 119.5, False), ("codex", 9.5, False)]
)
@pytest.mark.slow_variants
def test_ask_leaves_the_reply_unread_once_it_may_be_in_the_background(desk, leave, harness, waited_s, is_seen):
    session = working(desk, harness)
    words = (sys.executable, "-c", SLOWED, OWN[1], "ask", "--wait", "10m", "sender", "may I?")
    asking = leave(session, *words, WAITED_S=str(waited_s))
    reply(desk, take_question(desk))
    assert "the answer" in asking.finish()
    assert unread(session) == (not is_seen)


def test_an_anonymous_ask_outlives_the_agent_that_started_it(desk, leave):
    session = working(desk)
    asking = leave(session, *OWN, "ask", "--from", "nightly", "--wait", "10m", "sender", "may I?")
    question = take_question(desk)
    kill(session)
    reply(desk, question)
    assert "the answer" in asking.finish()


def test_a_process_that_cannot_be_seen_has_not_exited(monkeypatch):
    def hide(*_):
        raise PermissionError

    start = int(processes.start_ticks(os.getpid()))
    assert [processes.has_exited(os.getpid(), start + later) for later in (0, 1)] == [False, True]
    monkeypatch.setattr(processes, "stat_fields", hide)
    assert not processes.has_exited(os.getpid(), start + 1)


# watch


@pytest.mark.parametrize(("harness", "go"), [("claude", kill), ("codex", kill), ("codex", close)])
@pytest.mark.slow_variants
def test_watch_ends_with_its_agent_and_shows_nothing_of_the_next(desk, leave, harness, go):
    session = working(desk, harness)
    watching = leave(session, *OWN, "watch").await_watch()
    watching.process.suspend()
    following = go(session)
    desk.send(f"@{HANDLE}", "for the next")
    watching.process.resume()
    assert "for the next" not in watching.finish()
    assert following.poll() == ["for the next"]


# The MCP tools


@pytest.mark.slow_variants
@pytest.mark.parametrize("to", [FIRST, f"@{HANDLE}"])
def test_a_cancellation_that_crosses_the_response_of_inbox_leaves_its_mail_unread(desk, connect, to):
    session = working(desk)
    client = connect(session)
    desk.send(to, "seen")
    assert client.inbox() == ["seen"]
    desk.send(to, "dropped")
    request_id = client.start_tool("inbox")
    client.await_marks(request_id)
    client.cancel(request_id)
    assert [client.inbox(), client.inbox()] == [["dropped"], []]


@pytest.mark.slow
def test_inbox_loses_nothing_whenever_it_is_cancelled(desk, connect):
    client = connect(working(desk))
    for pings in range(8):
        desk.send(FIRST, str(pings))
        request_id = client.start_tool("inbox")
        for _ in range(pings):
            client.start("ping")
            client.read()
        client.cancel(request_id)
        assert client.inbox() == [str(pings)]


@pytest.mark.slow
def test_the_mail_of_a_cancelled_inbox_wakes_the_agent_again(desk, connect):
    session = desk.claude(FIRST)
    client = connect(session)
    desk.send(FIRST, "dropped")
    session.expect_wake()
    session.begin_turn()
    request_id = client.start_tool("inbox")
    client.await_marks(request_id)
    client.cancel(request_id)
    until(lambda: unread(session))
    session.hook("turn-abort")
    session.show(busy=False)
    session.expect_wake()


@pytest.mark.slow
def test_a_cancelled_part_of_a_long_message_is_not_skipped(desk, connect):
    client = connect(working(desk))
    desk.send(FIRST, "start " + "x" * 100_000)
    request_id = client.start_tool("inbox")
    client.await_marks(request_id)
    client.cancel(request_id)
    assert client.inbox()[0].startswith("start ")


@pytest.mark.parametrize(
    ("harness", "crossing_s", "is_undone"),
    [("claude", WAIT_S, True), ("claude", -1, False), ("opencode", WAIT_S, False)],
)
def test_a_late_or_routine_cancellation_is_ignored(world, monkeypatch, harness, crossing_s, is_undone):
    monkeypatch.setattr(handover, "CROSSING_S", crossing_s)
    client = world.client("b")
    join(client, name="b")
    cursor = Path(client.folder.cursor("b"))
    call = ToolCall(client, {}, on_written=[lambda: cursor.write_text("1")])
    handed = handover.Handover(call)
    assert handed.mark_read()
    client.session.harness = harness
    handed.cancel()
    assert cursor.exists() != is_undone


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["listening", "cancelled", "turn ended", "cleared"])
def test_the_tool_ask_marks_only_a_reply_that_its_caller_gets(desk, connect, reader):
    session = working(desk)
    client = connect(session)
    request_id = client.start_tool("ask", to="sender", text="may I?", wait="10m")
    question = take_question(desk)
    if reader == "turn ended":
        session.end_turn()
    elif reader == "cleared":
        clear(session)
    reply(desk, question)
    assert client.result(request_id)["reply"]["text"] == "the answer"
    if reader == "cancelled":
        client.cancel(request_id)
    client.close()
    session.clear(FIRST)
    assert session.poll() == ["the answer"] * (reader != "listening")


SLOW_SERVER = """\
import json, pathlib, sys, time
for line in sys.stdin:
    if (request_id := json.loads(line).get("id")) == 2:
        while not pathlib.Path(sys.argv[1]).exists():
            time.sleep(0.01)
    if request_id:
        print(json.dumps({"id": request_id, "result": {"mail": "news"}}), flush=True)
pathlib.Path(sys.argv[2]).touch()
"""


def test_hermes_gets_a_response_that_crosses_its_interrupt(tmp_path):
    interrupted, answered = tmp_path / "interrupted", tmp_path / "answered"

    def is_cancelled():
        interrupted.touch()
        return until(answered.exists)

    server = [sys.executable, "-c", SLOW_SERVER, str(interrupted), str(answered)]
    assert hermes_client.request(server, "tools/call", {}, is_cancelled=is_cancelled) == {"mail": "news"}


# The Python API below an agent

PROGRAM = """\
import sotbus, trio
async def main():
    async with sotbus.open_bus() as bus:
        async for message in bus.messages():
            print(message.text, flush=True)
trio.run(main)
"""


@pytest.mark.slow
@GONE
def test_a_program_takes_no_mail_of_an_agent_that_has_gone(desk, leave, harness, go):
    session = working(desk, harness)
    program = leave(session, sys.executable, "-c", PROGRAM).await_watch()
    following = go(session)
    desk.send(f"@{HANDLE}", "for the next")
    assert "NotJoined" in program.finish()
    assert following.poll() == ["for the next"]


@pytest.mark.parametrize("redirection", [">/dev/full", ">&-"])
@pytest.mark.slow_variants
def test_the_persons_mail_stays_unread_if_it_cannot_be_printed(desk, redirection):
    assert desk.send("human", "the result") == "delivered"
    words = ["sh", "-c", f'"$@" {redirection}', "sh", *OWN, "human"]
    failed = subprocess.run(words, env=desk.nodes.environ(), cwd=desk.nodes.base, capture_output=True, timeout=WAIT_S)
    assert failed.returncode != 0
    assert "the result" in desk.nodes.command("human").stdout
    assert "the result" not in desk.nodes.command("human").stdout
