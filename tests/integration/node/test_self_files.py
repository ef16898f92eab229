"""One shell that has joined with several self files is several sessions."""

import json

import pytest
from support.agents import Agent
from support.jobs import until_notice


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


def test_self_file_of_another_shell_gives_no_session(nodes, bench):
    alice = pin(nodes, open_shell(bench), "alice")
    alice.ok("join", "alice")
    other = open_shell(bench)
    pin(nodes, other, "bob").ok("join", "bob")
    for stranger in (pin(nodes, other, "alice"), Pinned(other)):
        stranger.ok("send", "alice", "hello")
    assert [line["sotbus"]["origin"]["id"] for line in alice.mail()] == ["anon", "anon"]
