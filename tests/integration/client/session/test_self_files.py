"""A self file is a session: one shell may have several, and several shells may share one."""

import json
import sys
import uuid

import pytest
from support.agents import Agent
from support.jobs import until_notice
from support.sot07.client import comm


class Pinned:
    """The commands that a shell runs with one self file, or with none."""

    def __init__(self, shell, **environ):
        self._shell = shell
        self._environ = environ

    def run(self, *words):
        return self._shell.run(*words, **self._environ)

    def ok(self, *words):
        status, out, errors = self.run(*words)
        assert status == 0, errors
        return out

    def mail(self):
        return [json.loads(line) for line in self.ok("poll", "--json").splitlines()]


def open_shell(bench):
    bench.agents.append(Agent(bench.nodes, "shell", "project", inside=["setsid"]))
    return bench.agents[-1]


def pin(nodes, shell, name):
    return Pinned(shell, SOT_COMM_SELF_FILE=str(nodes.base / f"{name}.session"))


@pytest.mark.parametrize("start", ["first", "later", "again"])
def test_each_call_acts_as_the_session_of_its_self_file(nodes, bench, start):
    shell = open_shell(bench)
    sessions = {"own": Pinned(shell), "alice": pin(nodes, shell, "alice"), "bob": pin(nodes, shell, "bob")}
    if start == "later":
        bench.node.end()
    for name, session in sessions.items():
        session.ok("join", name)
    if start == "again":
        bench.node.end()
    if start != "first":
        nodes.serve()

    for name in ("alice", "own"):
        sessions[name].ok("send", "bob", "hello")
    assert [line["from"] for line in sessions["bob"].mail()] == ["alice", "own"]

    job = json.loads(sessions["alice"].ok("run", "--json", "--", "true"))
    until_notice(sessions["alice"], job["id"], "unread")
    assert [len(sessions[name].mail()) for name in ("bob", "own", "alice")] == [0, 0, 1]


def test_terminal_sends_under_the_handle_of_its_project(nodes, bench):
    reader = Pinned(open_shell(bench))
    reader.ok("join", "reader")
    shell = open_shell(bench)
    for name in ("api", "web"):
        shell.folder = nodes.project(name)
        Pinned(shell).ok("join", name)
    for name in ("api", "web"):
        shell.folder = nodes.project(name)
        Pinned(shell).ok("send", "@reader", "hello")
    assert [(line["from"], line["sotbus"]["origin"]["label"]) for line in reader.mail()] == [("api",) * 2, ("web",) * 2]


def senders(reader):
    """Return the name and the ID of the sender of each new message."""
    return [(line["from"], line["sotbus"]["origin"]["id"]) for line in reader.mail()]


def open_reader(bench):
    reader = pin(bench.nodes, open_shell(bench), "reader")
    reader.ok("join", "reader")
    return reader


def find_id(nodes, handle):
    return nodes.registry()["agents"][handle]["instance"]


def test_a_command_without_the_self_file_is_not_its_session(nodes, bench):
    reader = open_reader(bench)
    Pinned(open_shell(bench)).ok("send", "reader", "hello")
    assert [instance for _, instance in senders(reader)] == ["anon"]


@pytest.mark.slow
@pytest.mark.parametrize("later", ["alone", "in a joined terminal", "below an agent"])
def test_a_muted_script_is_muted_in_its_next_shell(nodes, bench, later):
    reader, first = open_reader(bench), open_shell(bench)
    pin(nodes, first, "nightly").ok("join", "nightly")
    instance = find_id(nodes, "nightly")
    reader.ok("mute", "nightly")
    first.end()

    def open_next_shell():
        shell = bench.agent() if later == "below an agent" else open_shell(bench)
        if later == "below an agent":
            shell.hook("start", "claude", {"session_id": str(uuid.uuid4()), "cwd": str(shell.folder)})
        elif later == "in a joined terminal":
            Pinned(shell).ok("join", f"outer{len(bench.agents)}")
        return shell

    for words in (("send", "reader"), ("send", "@reader"), ("ask", "reader")):
        status, out, errors = pin(nodes, open_next_shell(), "nightly").run(*words, "hello")
        assert (status, "has muted you" in out + errors) == (1, True), words
    program = "from sotbus.sync import open_bus\nopen_bus().send('reader', 'hello')"
    self_file = str(nodes.base / "nightly.session")
    assert "has muted you" in open_next_shell().command(sys.executable, "-c", program, SOT_COMM_SELF_FILE=self_file)[2]
    assert reader.mail() == []

    reader.ok("unmute", "nightly")
    pin(nodes, open_next_shell(), "nightly").ok("send", "reader", "hello")
    assert senders(reader) == [("nightly", instance)]


@pytest.mark.slow
@pytest.mark.parametrize("joins_again", [False, True])
@pytest.mark.parametrize("survivor", [0, 1])
def test_living_scripts_that_share_a_self_file_are_one_session(nodes, bench, joins_again, survivor):
    reader, shells = open_reader(bench), [open_shell(bench), open_shell(bench)]
    scripts = [pin(nodes, shell, "nightly") for shell in shells]
    scripts[0].ok("join", "nightly")
    instance = find_id(nodes, "nightly")
    if joins_again:
        scripts[1].ok("join", "nightly")
    for script in (*scripts, *scripts):
        script.ok("send", "reader", "hello")
    assert senders(reader) == [("nightly", instance)] * 4

    shells[1 - survivor].end()
    for to in (instance, "nightly"):
        assert reader.ok("send", to, "still there?").startswith("delivered")
    assert len(scripts[survivor].mail()) == 2
    bench.node.end()
    nodes.serve()
    scripts[survivor].ok("send", "reader", "hello")
    assert senders(reader) == [("nightly", instance)]


def test_a_reply_waits_for_the_next_shell_of_a_script(nodes, bench):
    reader, first = open_reader(bench), open_shell(bench)
    script = pin(nodes, first, "nightly")
    script.ok("join", "nightly")
    question = json.loads(script.ok("send", "--json", "reader", "which build?"))
    first.end()
    assert reader.ok("reply", question["id"], "build 7").startswith("queued")
    assert [line["msg"] for line in pin(nodes, open_shell(bench), "nightly").mail()] == ["build 7"]


def test_a_script_that_has_released_its_id_does_not_get_it_back_by_sending(nodes, bench):
    reader, script = open_reader(bench), pin(nodes, open_shell(bench), "nightly")
    script.ok("join", "nightly")
    script.ok("release")
    script.ok("send", "reader", "hello")
    assert [instance for _, instance in senders(reader)] == ["anon"]


def test_a_shell_with_the_self_file_of_an_agent_takes_nothing_from_it(nodes, bench):
    reader, agent = open_reader(bench), pin(nodes, bench.agent(), "api")
    agent.ok("join", "api")
    instance = find_id(nodes, "api")
    for sender in (pin(nodes, open_shell(bench), "api"), agent):
        sender.ok("send", "reader", "hello")
    assert [instance for _, instance in senders(reader)] == ["anon", instance]


@pytest.mark.slow
@pytest.mark.parametrize("environ", [{}, {"SOT_WORKSPACE_ID": "ws-web-1"}], ids=["outside a row", "in a row"])
def test_a_terminal_that_joined_through_sot_comm_sends_from_its_handle(nodes, bench, environ):
    reader, shell = open_reader(bench), open_shell(bench)
    terminal = Pinned(shell, **environ)

    def join(name):
        joined = comm(nodes.environ(environ), shell.folder, "join", "--name", name)
        assert joined.status == 0, joined.err

    for name in ("web", "web", "renamed"):  # each join replaces the entry
        join(name)
        question = json.loads(terminal.ok("send", "--json", "reader", "hello"))
        assert senders(reader) == [(name, find_id(nodes, name))]
        reader.ok("reply", question["id"], "hello yourself")
        assert [line["msg"] for line in terminal.mail()] == ["hello yourself"]

    reader.ok("mute", "renamed")
    for sender in (terminal, Pinned(open_shell(bench), **environ)):
        assert "has muted you" in sender.run("send", "reader", "hello")[1]


@pytest.mark.slow
def test_a_sot_comm_handle_does_not_end_with_a_shell_that_has_sent_from_it(nodes, bench):
    reader, shell = open_reader(bench), open_shell(bench)
    assert comm(nodes.environ(), shell.folder, "join", "--name", "web").status == 0
    Pinned(shell).ok("send", "reader", "hello")
    shell.end()
    assert reader.ok("send", "web", "hello").startswith("delivered")
    assert reader.ok("show", "web").split()[1] == "idle"
