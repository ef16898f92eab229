"""Sends, polls, replies, acknowledgements, turns and restarts in any order: each receipt is what a small model says."""

from __future__ import annotations

import shutil
import tempfile
from dataclasses import dataclass, field

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from support.address_node import AddressNode

from sotbus.comm import Box
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.state.values import Indexed
from sotbus.wire.address import Instance

pytestmark = pytest.mark.never_rerun

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
CHILD = f"{V}/a1"

SESSIONS = st.sampled_from([U, V])


@dataclass
class Letter:
    """What should be known of a message: whose mailbox it is in, and what became of it."""

    sender: str
    mailbox: str
    thread: str
    states: list[str] = field(default_factory=lambda: ["filed"])

    def add(self, state: str) -> None:
        """A state, in the order of a receipt. Each reply is one of its own."""
        order = ["filed", "handed over", "shown", "acked", "replied"]
        if state not in self.states or state == "replied":
            self.states = sorted([*self.states, state], key=order.index)


class MailMachine(RuleBasedStateMachine):
    """Two sessions at one node; the second has a subagent."""

    def __init__(self) -> None:
        super().__init__()
        self.base = tempfile.mkdtemp(prefix="sotbus-mail-")
        self.letters: dict[str, Letter] = {}
        self.active = False

    @initialize()
    def start(self) -> None:
        self.node = AddressNode(self.base, Box.here({}), max_unread=10_000)
        self.node.register(U)
        self.node.register(V)

    def teardown(self) -> None:
        if hasattr(self, "node"):
            self.node.receipts.index.close()
            self.node.close()
        shutil.rmtree(self.base)

    def sent(self, sender: str, mailbox: str, message_id: str, thread: str = "") -> None:
        self.letters[message_id] = Letter(sender, mailbox, thread or message_id)

    def found(self, message_id: str) -> Indexed:
        found = self.node.receipts.index.find(message_id)
        assert found is not None
        return found

    @rule(sender=SESSIONS, to=st.sampled_from([U, V, CHILD]), again=st.booleans())
    def send(self, sender: str, to: str, again: bool) -> None:
        mailbox = V if to == CHILD and not self.active else to
        if to == CHILD and not self.node.children.get(Instance(V)):
            return  # nobody knows it before its first turn
        key = f"k{len(self.letters)}"
        message_id = self.node.send(sender, to, "x", key=key).message_id
        if again:
            assert self.node.send(sender, to, "x", key=key).message_id == message_id
        self.sent(sender, mailbox, message_id)

    @rule(reader=st.sampled_from([U, V, CHILD]))
    def poll(self, reader: str) -> None:
        client = self.node.receipts.index.clients["subagent" if reader == CHILD else "instance"]
        seen = look_at(client, reader, print)
        new = [letter for letter in self.letters.values() if letter.mailbox == reader and "shown" not in letter.states]
        assert len(seen.lines) == len(new)
        advance(client, reader, seen)
        for letter in new:
            letter.add("shown")

    @precondition(lambda self: self.letters)
    @rule(data=st.data())
    def acknowledge(self, data: st.DataObject) -> None:
        message_id = data.draw(st.sampled_from(sorted(self.letters)))
        self.node.receipts.ack([message_id], "")
        self.letters[message_id].add("acked")

    @precondition(lambda self: self.letters)
    @rule(data=st.data())
    def reply(self, data: st.DataObject) -> None:
        message_id = data.draw(st.sampled_from(sorted(self.letters)))
        letter = self.letters[message_id]
        responder = letter.mailbox.partition("/")[0]
        self.found(message_id)
        reply = self.node.send(responder, "", "y", re=message_id).message_id
        letter.add("replied")
        self.sent(responder, letter.sender, reply, letter.thread)

    @rule()
    def begin_turn(self) -> None:
        session = next(one for one in self.node.instances if str(one.instance) == V)
        self.node.children.begin(session, "a1", "reviewer")
        self.active = True
        self.sent(U, CHILD, self.node.send(U, CHILD).message_id)

    @precondition(lambda self: self.active)
    @rule()
    def end_turn(self) -> None:
        self.node.children.end(Instance(V), "a1")
        self.node.hand_over.run(CHILD)
        self.active = False
        for letter in self.letters.values():
            if letter.mailbox == CHILD and "shown" not in letter.states:
                letter.mailbox = V
                letter.add("handed over")

    @rule()
    def restart(self) -> None:
        self.node.receipts.index.close()
        self.node.close()
        self.start()

    @invariant()
    def receipts_and_threads_are_true(self) -> None:
        if not self.letters:
            return
        self.node.receipts.index.update()
        for message_id, letter in self.letters.items():
            assert [fact.state for fact in self.node.receipts.of(self.found(message_id))] == letter.states
            together = {one for one, other in self.letters.items() if other.thread == letter.thread}
            assert {one.message_id for one in self.node.receipts.index.thread(letter.thread)} == together


TestMail = MailMachine.TestCase
TestMail.settings = settings(
    max_examples=15, stateful_step_count=20, deadline=None, suppress_health_check=list(HealthCheck)
)
