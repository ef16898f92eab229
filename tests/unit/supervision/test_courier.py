"""Held mail for a scripted peer, with a mock clock: its order, its return, and attempts that get no answer."""

import json
import time
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from support.address_node import AddressNode, outgoing
from support.agents import U

from sotbus.config.peers import Peer
from sotbus.core.send.held import HeldMail, HoldFull
from sotbus.links.links import Links
from sotbus.machine.times import DAY_S
from sotbus.plugin.link_delivery import LinkDelivery
from sotbus.protocols import NotSentError
from sotbus.state.messages.askers import Askers
from sotbus.state.sessions.successors import Successors
from sotbus.state.tasks import TaskFailures
from sotbus.supervision.held.courier import RETRY_MAX_S, Courier
from sotbus.supervision.held.returns import Returns
from sotbus.supervision.notices import Notices
from sotbus.wire import link_frames
from sotbus.wire.operations import SendRequest

pytestmark = pytest.mark.never_rerun

HOLD_DAYS = 7
MAX_HELD = 3

WAIT_ID = "0" * 32

FULL, CUT = "the mailbox is full", "the message is filed, and the link is cut before the response"


class Laptop:
    """A transport to a peer that remembers no message ID. Each send meets the next of ``faults``, if any is left."""

    def __init__(self):
        self.is_up = False
        self.faults = []
        self.filed = []

    def reaches(self, node):
        return True

    async def request(self, node, request, deadline_s):
        if not self.is_up:
            raise NotSentError("down")
        op, payload, *_ = link_frames.decode_request(request)
        if op == "send":
            return link_frames.encode_response(await self._file(payload))
        if op == "message" and payload.get("withdraw"):
            self.filed.append("a withdrawal")
            facts = [{"state": state, "at": "", "by": ""} for state in ("filed", "will not run")]
            receipt = {"id": payload["sotbus"]["id"], "state": "will not run", "address": "api@u.laptop"}
            return link_frames.encode_response({"ok": True, **receipt, "facts": facts})
        if op == "message":
            return link_frames.encode_response({"error": "unknown message", "code": "not_found"})
        return link_frames.encode_response({"ok": True})

    async def _file(self, payload):
        fault = self.faults.pop(0) if self.faults else None
        if fault == FULL:
            return {"error": FULL, "code": "mailbox_full"}
        self.filed.append(payload["text"])
        if fault == CUT:
            self.is_up = False
            await trio.sleep_forever()
        to = {"kind": "service", "address": f"{payload['to']}@u.laptop", "label": "", "live": True}
        return {"ok": True, "outcome": "delivered", "id": payload["sotbus"]["id"], "to": to}


class Desk(AddressNode):
    """A node that holds mail for the laptop."""

    def __init__(self, world, laptop):
        super().__init__(str(world.base / "state"), world.box())
        self.store.clock = time.time
        peer = Peer("u", "laptop", allow=(), hold=f"{HOLD_DAYS}d")
        self.pipeline = pipeline = self.build_pipeline(Links({"fake": LinkDelivery(laptop)}, [peer]), {})
        held = HeldMail(pipeline.router, pipeline.deliveries.remote, self.receipts, MAX_HELD, 1 << 20)
        pipeline.dispatcher.held = held
        self.askers = Askers(self.store, self.instances.processes, str(world.base / "state"), "u.desk")
        pipeline.dispatcher.askers = self.askers
        notices = Notices(self.store, self.receipts, Successors(self.instances, self.store), 1 << 16)
        log = SimpleNamespace(warning=lambda *_, **__: None)
        returns = Returns(self.store, self.receipts.held, notices, self.recipients.person, log, print)
        self.courier = Courier(held, pipeline, self.receipts, self.store, returns, self.askers)

    async def post(self, text, to="api", **options):
        sent = await self.pipeline.send(outgoing(U, SendRequest(f"{to}@u.laptop", text, hold=True, **options)))
        return sent.message_id

    async def deliver(self):
        """Run the courier for several rounds."""
        with trio.move_on_after(RETRY_MAX_S):
            await self.courier.run()

    def returned(self):
        """Return the message ID and the reason of each notice for the sender."""
        rows = self.store.read("SELECT fields FROM notices WHERE recipient = ? ORDER BY id", [U])
        notices = [json.loads(fields) for (fields,) in rows]
        return [(notice["message"], notice["reason"]) for notice in notices]


@pytest.fixture
def laptop():
    return Laptop()


@pytest.fixture
def desk_node(world, laptop, monkeypatch, autojump_clock):
    async def inline(work, _limiter):  # a mock clock would jump while a thread works
        return work()

    for module in (
        "links.remote",
        "core.send.repeats",
        "core.send.held",
        "supervision.held.courier",
        "supervision.held.returns",
    ):
        monkeypatch.setattr(f"sotbus.{module}.run_in_thread", inline)
    began = time.time()
    monkeypatch.setattr(time, "time", lambda: began + autojump_clock.current_time())
    with closing(Desk(world, laptop)) as node:
        yield node


async def test_only_mail_for_others_overtakes_a_message_that_a_full_mailbox_refused(desk_node, laptop, autojump_clock):
    await desk_node.post("first")
    await desk_node.post("second")
    await desk_node.post("other", to="web")
    laptop.is_up = True
    laptop.faults = [FULL]
    await desk_node.deliver()
    assert laptop.filed == ["other", "first", "second"]
    assert desk_node.returned() == []


async def test_a_withdrawal_is_resent_until_it_arrives_and_goes_before_older_mail(desk_node, laptop, autojump_clock):
    laptop.is_up = True
    asked = await desk_node.post("move", wait_s=DAY_S, wait_id=WAIT_ID)
    laptop.is_up = False
    await desk_node.post("held")
    desk_node.askers.end_waits([WAIT_ID])
    [question] = await desk_node.askers.take_ended()
    assert desk_node.pipeline.held.hold_withdrawal(question, desk_node.receipts.crossings.own(asked))
    await desk_node.deliver()
    assert desk_node.askers.has(question)
    laptop.is_up = True
    await desk_node.deliver()
    assert laptop.filed == ["move", "a withdrawal", "held"]
    assert not desk_node.askers.has(question)


async def test_the_sender_is_told_when_mail_expires_after_an_unanswered_attempt(desk_node, laptop, autojump_clock):
    tried = await desk_node.post("tried")
    untried = await desk_node.post("untried")
    laptop.is_up = True
    laptop.faults = [CUT]
    await desk_node.deliver()
    assert desk_node.returned() == []
    await trio.sleep(HOLD_DAYS * DAY_S)
    await desk_node.deliver()
    assert desk_node.returned() == [(tried, "outcome unknown"), (untried, "expired")]


async def test_a_message_that_crashes_holds_up_no_other(desk_node, laptop, autojump_clock):
    bad = await desk_node.post("bad")
    desk_node.store.commit("UPDATE crossings SET line = ?", (b"{}",))
    await desk_node.post("good")
    laptop.is_up = True
    failures = TaskFailures(Mock())
    await failures.supervise("courier", desk_node.deliver)
    assert laptop.filed == ["good"]
    [work] = failures.current()
    assert bad in work.name
    assert work.is_lasting


async def test_new_mail_follows_held_mail_when_the_link_is_back(desk_node, laptop, autojump_clock):
    await desk_node.post("first")
    laptop.is_up = True
    await desk_node.post("second")
    await desk_node.deliver()
    assert laptop.filed == ["first", "second"]


async def test_an_attempt_that_the_peer_may_have_forgotten_is_not_repeated(desk_node, laptop, autojump_clock):
    tried = await desk_node.post("once")
    laptop.is_up = True
    laptop.faults = [CUT]
    await desk_node.deliver()
    await trio.sleep(DAY_S)
    laptop.is_up = True
    await desk_node.deliver()
    assert laptop.filed == ["once"]
    assert desk_node.returned() == [(tried, "outcome unknown")]


async def test_a_key_is_remembered_for_as_long_as_its_message_is_held(desk_node, laptop, autojump_clock):
    first = await desk_node.post("once", key="k")
    await trio.sleep(2 * DAY_S)
    desk_node.pipeline.repeats.expire()
    assert await desk_node.post("once", key="k") == first
    laptop.is_up = True
    await desk_node.deliver()
    assert laptop.filed == ["once"]


async def test_mail_over_the_limit_is_refused_and_never_sent(desk_node, laptop, autojump_clock):
    for _ in range(MAX_HELD):
        await desk_node.post("held")
    with pytest.raises(HoldFull):
        await desk_node.post("refused")
    laptop.is_up = True
    await desk_node.deliver()
    assert laptop.filed == ["held"] * MAX_HELD
