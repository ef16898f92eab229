"""A session reads, is woken for, and may answer the mail of the same mailboxes, and of no others.

``SOTBUS_SEEDS=100`` runs more histories.
"""

import json
import os
import random
import shlex
import signal
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest
from support.agent_world import conversation, kill
from support.agents import OWN

from sotbus.comm import advance, look_at
from sotbus.errors import NotJoined

STEPS = ("join", "join", "rename", "cd", "clear", "service", "service", "take_over", "leave", "unlist", "crash")


@contextmanager
def inside(session, folder):
    before, session.cwd = session.cwd, session.home.parent / folder
    session.cwd.mkdir(exist_ok=True)
    yield
    session.cwd = before


def send(desk, to, *options):
    """Send a message that has an ID even if it is for a handle, and return the ID."""
    return json.loads(desk.sender.run("send", "--json", "--expires", "1h", *options, to, "question")[1])["id"]


def shown_ids(session):
    """A session that has lost its handle gets an error in place of an empty result."""
    shown = map(json.loads, session.run("poll", "--json")[1].splitlines())
    return [message["sotbus"]["id"] for message in shown if message.get("error") != NotJoined.code]


class History:
    """``owners`` is the expected reader of each target."""

    def __init__(self, desk, seed):
        self.desk, self.random, self.numbers = desk, random.Random(seed), count(1)
        self.daemon = desk.agent("codex")
        self.sessions, self.owners, self.handles = [], {}, {}
        for harness in ("claude", "codex", "codex"):
            self.start(harness)

    def start(self, harness):
        named = conversation(next(self.numbers))
        session = self.desk.claude(named) if harness == "claude" else self.desk.codex(named, self.daemon)
        self.sessions.append(session)
        self.owners[named] = session
        self.joined(session, "project", session.whoami()["handle"])

    def joined(self, session, folder, handle):
        self.owners.pop(f"@{self.handles.get((session, folder))}", None)
        self.handles = {place: held for place, held in self.handles.items() if held != handle}
        self.handles[session, folder], self.owners[f"@{handle}"] = handle, session

    def pick(self):
        return self.random.choice(self.sessions)

    def pick_handle(self):
        if not self.handles:
            self.join()
        return self.random.choice(list(self.handles.items()))

    def join(self, session=None, folder=None, handle=None):
        session, folder = session or self.pick(), folder or self.random.choice(["api", "lib"])
        handle = handle or f"h{next(self.numbers)}"
        with inside(session, folder):
            assert session.run("join", "--name", handle, "--repin")[0] == 0
        self.joined(session, folder, handle)

    def rename(self):
        self.join(*self.pick_handle()[0])

    def take_over(self):
        (loser, _), handle = self.pick_handle()
        self.join(self.random.choice([other for other in self.sessions if other is not loser]), None, handle)

    def cd(self):
        session = self.pick()
        session.cwd = session.home.parent / self.random.choice(["api", "lib", "elsewhere"])
        session.cwd.mkdir(exist_ok=True)

    def clear(self):
        session = next(session for session in self.sessions if session.harness == "claude")
        del self.owners[session.conversation]
        session.clear(conversation(next(self.numbers)))
        self.owners[session.conversation] = session
        with inside(session, "project"):  # the start hook joins again if the handle was lost
            if handle := session.whoami()["handle"]:
                self.joined(session, self.desk.nodes.registry()["agents"][handle]["repo"], handle)

    def service(self):
        session, name = self.pick(), f"s{next(self.numbers)}"
        assert session.run("service", "register", name)[0] == 0
        self.owners[name] = session

    def leave(self):
        (session, folder), handle = self.pick_handle()
        unread = send(self.desk, f"@{handle}", "--quiet")
        with inside(session, folder):
            assert session.run("leave")[0] == 0
        del self.handles[session, folder], self.owners[f"@{handle}"]
        assert unread not in shown_ids(session)
        assert session.run("ack", unread)[0] == 1
        self.discard(handle)

    def discard(self, handle):
        client = self.desk.nodes.client("cleaner")
        advance(client, handle, look_at(client, handle, print))

    def unlist(self):
        """Another session removes the entry, as a prune does, while mail is unread."""
        (session, folder), handle = self.pick_handle()
        session.begin_turn()
        unread = send(self.desk, f"@{handle}")
        assert self.desk.sender.run("leave", "--name", handle)[0] == 0
        session.show(busy=False)
        self.check_mail(session, unread)
        self.join(session, folder, handle)

    def crash(self):
        """A session takes a handle over and dies. Its mail does not go back to the previous holder."""
        (loser, folder), handle = self.pick_handle()
        taker = self.desk.claude(conversation(next(self.numbers)), "taker")
        with inside(taker, folder):
            assert taker.run("join", "--name", handle, "--repin")[0] == 0
        kill(taker.agent)
        unread = send(self.desk, f"@{handle}", "--quiet")
        with inside(loser, folder):
            assert unread not in shown_ids(loser)
            assert loser.run("ack", unread)[0] == 1
        self.discard(handle)
        self.join(loser, folder, handle)

    def check_mail(self, session, first, targets=()):
        """The message ``first`` has to wake the session by itself."""
        session.expect_wake()
        session.begin_turn()
        ids = [first, *(send(self.desk, target) for target in targets)]
        print(session, "in", session.cwd.name, "gets mail for", targets)
        assert json.loads(session.run("unread", "--json")[1])["unread"] == len(ids)
        for other in (other for other in self.sessions if other is not session):
            assert shown_ids(other) == []
            assert "not its recipient" in other.run("ack", self.random.choice(ids))[2]
        assert sorted(shown_ids(session)) == sorted(ids)
        for message_id in ids:
            assert session.run("reply", message_id, "answer")[0] == 0
        assert session.run("ack", first)[0] == 0
        session.show(busy=False)

    def step(self, name):
        before = dict(self.owners)
        print(name, before)
        getattr(self, name)()
        if self.random.random() < 0.15:
            self.desk.node.end(signal.SIGKILL)
            self.desk.serve()
        changed = {owner for _, owner in before.items() ^ self.owners.items()}
        for session in [session for session in self.sessions if session in changed] or [self.pick()]:
            targets = [target for target, owner in self.owners.items() if owner is session]
            self.random.shuffle(targets)
            self.check_mail(session, send(self.desk, targets[0]), targets[1:])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("SOTBUS_SEEDS", 2))))
def test_a_sessions_mail_wakes_it_and_only_it_can_answer(desk, seed):
    history = History(desk, seed)
    for name in history.random.sample(STEPS, len(STEPS)):
        history.step(name)


def test_an_agent_answers_mail_to_the_handle_of_its_first_project(desk):
    agent = desk.claude(conversation(1), "api")
    first = agent.whoami()["handle"]
    with inside(agent, "lib"):
        assert agent.run("join")[0] == 0
        asked = send(desk, first)
        assert shown_ids(agent) == [asked]
        assert agent.run("ack", asked)[0] == agent.run("reply", asked, "answer")[0] == 0
    assert "answer" in desk.sender.run("poll")[1]


@pytest.mark.slow
@pytest.mark.parametrize("event", ["exit", "leave", "unreadable registry"])
def test_a_lost_handle_stays_lost_when_its_entry_cannot_be_found(desk, event):
    loser, taker = desk.claude(conversation(1), "api"), desk.claude(conversation(2), "other")
    with inside(loser, "lib"), inside(taker, "lib"):
        assert loser.run("join", "--name", "lib")[0] == taker.run("join", "--name", "lib", "--repin")[0] == 0
        unread = send(desk, "@lib", "--quiet")
        if event == "exit":
            taker.exit()
        elif event == "leave":
            assert taker.run("leave")[0] == 0
        else:
            Path(desk.nodes.folder.registry).write_text("{")
    assert unread not in loser.run("poll")[1]
    assert loser.run("ack", unread)[0] == 1


@pytest.mark.slow
def test_a_terminal_answers_mail_in_each_of_its_projects(desk):
    terminal = desk.agent("terminal", "api")
    terminal.join("api")
    api, terminal.folder = terminal.folder, desk.agent("terminal", "lib").folder
    terminal.join("lib")
    terminal.folder = api
    asked = send(desk, "api")
    assert asked in terminal.run("poll")[1]
    assert terminal.run("reply", asked, "answer")[0] == 0


@pytest.mark.quick
def test_a_service_answers_the_mail_that_its_poll_shows(desk):
    agent = desk.claude(conversation(1))
    asked, sotbus = send(desk, agent.conversation), shlex.join(OWN)
    script = f"{sotbus} poll && {sotbus} ack {asked}"
    status, out, errors = agent.run("service", "run", "builder", "--", "sh", "-c", script)
    assert (status, errors) == (0, "")
    assert asked in out
