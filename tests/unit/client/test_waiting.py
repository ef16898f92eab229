"""The wait for a reply, with a node that fails after the question was filed."""

import json

import pytest
import trio

from sotbus.client import waiting
from sotbus.client.connection import NoDaemonError
from sotbus.client.kept import ReplyWaits
from sotbus.client.node import NodeClient
from sotbus.errors import Busy, NeedsNode, Refused
from sotbus.wire.operations import MessageRequest, SendRequest
from sotbus.wire.results import Fact, ReceiptReport, Thread

REPLY = json.dumps({"from": "b", "to": "a", "msg": "yes", "sotbus": {"id": "r1"}})


class FailingNode(NodeClient):
    """A node that fails every long poll, and the first two of each other request."""

    def __init__(self, make_error):
        self.make_error, self.asked = make_error, []

    def connect(self, *_):
        raise NoDaemonError("no kept connection")

    def call(self, request, timeout_s=None):
        self.asked.append(request.op)
        if request.op not in ("message", "thread") or self.asked.count(request.op) <= 2:
            raise self.make_error()
        if request.op == "thread":
            return Thread(thread="m1", lines=[REPLY], more=False)
        fact = Fact(state="replied", at="", by="r1, stored on this node: the sender is gone", reply="r1")
        return ReceiptReport(id="m1", state="replied", address="b", facts=[fact])


@pytest.fixture(params=["blocking", "trio"])
def reply_to(request, monkeypatch):
    monkeypatch.setattr(waiting, "POLL_S", 0)
    if request.param == "blocking":
        return lambda node: waiting.reply_to(node, waiting.Awaited("m1"), 60).line
    return lambda node: trio.run(ReplyWaits(node, trio.to_thread.run_sync).first, waiting.Awaited("m1"), 60).line


@pytest.mark.parametrize(
    "make_error",
    [
        lambda: Busy("request expired: it may be 40s old"),
        lambda: NeedsNode("this request needs the node, which is not running"),
    ],
    ids=["stopped", "down"],
)
def test_the_wait_outlasts_a_temporary_failure(reply_to, make_error):
    assert reply_to(FailingNode(make_error)) == REPLY


def test_a_lasting_failure_says_that_the_message_was_sent(reply_to):
    with pytest.raises(Refused) as caught:
        reply_to(FailingNode(lambda: Refused("not for you; nothing was sent", "op_denied")))
    assert (caught.value.code, caught.value.outcome_unknown) == ("op_denied", True)
    assert "m1 was sent" in str(caught.value)
    assert "nothing" not in str(caught.value)


@pytest.mark.parametrize("asked", [SendRequest("a", "text"), MessageRequest("m1")], ids=lambda asked: asked.op)
def test_without_a_node_only_a_send_says_that_nothing_was_sent(tmp_path, asked):
    with pytest.raises(NeedsNode) as caught:
        NodeClient({}, "vm", socket=str(tmp_path / "sotbus.sock")).call(asked)
    assert ("nothing was sent" in str(caught.value)) == asked.is_mail
