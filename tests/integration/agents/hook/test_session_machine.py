"""Random histories of sessions, with lost hooks and node restarts.

Two invariants hold after every step: mail is shown only to its recipient, and an idle session with mail is woken.
``SOTBUS_SEEDS=100`` runs more histories.
"""

import os
import random
import signal
from collections import defaultdict
from itertools import count

import pytest
from support.agent_world import conversation, kill

STEPS = ("start_claude", "start_codex", "crash", "exit", "resume", "resume", "clear", "fork", "cd", "interrupt")


class Machine:
    def __init__(self, desk, seed):
        self.desk, self.random, self.numbers = desk, random.Random(seed), count(1)
        self.daemon = desk.agent("codex")
        self.live = {}  # session -> (ID, handle)
        self.parked = {}  # conversation -> (harness, handle)
        self.unread = defaultdict(list)  # by ID or handle

    def lost(self, *events):
        return {event for event in events if self.random.random() < 0.3}

    def pick(self, harness=None):
        found = [one for one in self.live if harness in (None, one.harness)]
        return self.random.choice(found) if found else self.open("claude", conversation(next(self.numbers)))

    def open(self, harness, named):
        lost = self.lost("start", "wait")
        if harness == "claude":
            return self.arrived(self.desk.claude(named, lost=lost))
        return self.arrived(self.desk.codex(named, self.daemon, lost=lost))

    def arrived(self, session):
        """Any later hook makes up for the lost ones."""
        if session.lost & {"start", "wait"}:
            session.lost = set()
            session.begin_turn()
            session.show(busy=False)
        session.lost = set()
        me = session.whoami()
        taken = {name for names in self.live.values() for name in names}
        assert {me["id"], me["handle"]}.isdisjoint(taken | {None})
        assert me["id"] == session.conversation or session.conversation in taken
        self.live[session] = me["id"], me["handle"]
        self.parked.pop(me["id"], None)
        return session

    def left(self, session):
        instance, handle = self.live.pop(session)
        if instance == session.conversation:
            self.parked[instance] = session.harness, handle

    def start_claude(self):
        self.open("claude", conversation(next(self.numbers)))

    def start_codex(self):
        self.open("codex", conversation(next(self.numbers)))

    def crash(self):
        agent = self.pick().agent
        kill(agent)
        for session in [one for one in self.live if one.agent is agent]:
            self.left(session)
        if agent is self.daemon:
            self.daemon = self.desk.agent("codex")

    def exit(self):
        session = self.pick()
        session.exit()
        self.left(session)

    def resume(self):
        while not self.parked:
            self.exit()
        named = self.random.choice(sorted(self.parked))
        harness, handle = self.parked[named]
        is_free = all(handle != held for _, held in self.live.values())
        session = self.open(harness, named)
        assert (self.live[session][1] == handle) == is_free

    def clear(self):
        session = self.pick("claude")
        handle = self.live[session][1]
        self.left(session)
        session.lost = self.lost("end", "start", "wait")
        session.clear(conversation(next(self.numbers)))
        assert self.live[self.arrived(session)][1] == handle

    def fork(self):
        self.open("claude", self.pick("claude").conversation)

    def cd(self):
        session = self.pick()
        session.cwd = self.random.choice([session.home / "src", session.home.parent / "sender"])
        session.cwd.mkdir(exist_ok=True)

    def interrupt(self):
        session = self.pick()
        session.begin_turn()
        session.run("status", "working", "on it")
        session.show(busy=False)

    def send(self, to, outcome):
        text = f"message {next(self.numbers)}"
        assert self.desk.send(to, text) == outcome
        self.unread[to].append(text)

    def step(self, name):
        is_down = self.random.random() < 0.25
        print(name, "without a node" * is_down, self.live)
        if is_down:
            self.desk.node.end(signal.SIGKILL)
        getattr(self, name)()
        if is_down:
            self.desk.serve()
        self.read_all()
        forked = {one.conversation for one in self.live}
        if waiting := sorted(self.parked.keys() - forked):
            self.send(self.random.choice(waiting), "queued")
        session = self.pick()
        session.take_wake()
        self.send(self.random.choice(self.live[session]), "delivered")
        bystander = self.pick()
        assert bystander is session or bystander.poll() == []
        self.read_all()

    def read_all(self):
        for session, names in self.live.items():
            if expected := [text for name in names for text in self.unread.pop(name, ())]:
                session.expect_wake()
                session.lost = self.lost("prompt", "turn-end")
                session.begin_turn()
                assert sorted(session.poll()) == sorted(expected)
                assert session.end_turn() == ""
                session.lost = set()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("SOTBUS_SEEDS", 3))))
def test_mail_reaches_only_its_recipient_and_wakes_it(desk, seed):
    machine = Machine(desk, seed)
    for name in machine.random.sample(STEPS, len(STEPS)):
        machine.step(name)
