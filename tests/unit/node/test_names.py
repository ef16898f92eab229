"""Links whose two nodes disagree on their names."""

from types import SimpleNamespace

import pytest
import trio
from support.told_view import View, pipeline_of, service_of

from sotbus.config.peers import Peer
from sotbus.node.handlers.inbound import NodeInbound
from sotbus.node.peers.links import Links
from sotbus.node.peers.status import contact_peers, link_statuses
from sotbus.plugin.protocols import NotSentError, OutcomeUnknownError
from sotbus.wire.link_frames import decode_response, encode_request
from sotbus.wire.operations import FileRequest

MAIL = FileRequest("a", "b", "text")
RIGHT = {"ok": True, "role": "linked", "version": "1", "node": "u.GPU", "caller": "u.desk", "allow": []}


class Far:
    """A delivery plugin whose peer answers ``hello`` as told."""

    def __init__(self, hello):
        self.hello, self.asked = hello, []
        self.links = Links({"far": self}, [Peer("u", "gpu", role="hub", allow=("send",))], "u.desk")

    def reaches(self, _destination):
        return True

    async def ask(self, _node, op, _payload, _bound_s):
        self.asked.append(op)
        await trio.lowlevel.checkpoint()
        if isinstance(self.hello, Exception):
            raise self.hello
        return self.hello if op == "hello" else {"ok": True}


@pytest.mark.parametrize("hello", [RIGHT, {"ok": True, "role": "linked"}, {"error": "unknown", "code": "unknown_op"}])
async def test_a_peer_with_the_right_names_or_none_is_greeted_once(hello):
    far = Far(hello)
    for _ in range(2):
        await far.links.ask("u.gpu", MAIL)
    assert far.asked == ["hello", MAIL.op, MAIL.op]


@pytest.mark.parametrize("wrong", [{"node": "u.tpu"}, {"caller": "u.tpu"}])
async def test_nothing_is_sent_until_the_names_agree(wrong):
    far = Far(RIGHT | wrong)
    far.links.up["u.gpu"] = {"far": 0.0}
    with pytest.raises(NotSentError, match=r"u\.tpu.*sotbus link"):
        await far.links.ask("u.gpu", MAIL)
    [link], [peer] = link_statuses(far.links), await contact_peers(far.links, "")
    assert (link.up, link.misnamed, link.answers_as) == (False, True, wrong.get("node", ""))
    assert (peer.state, peer.detail, set(far.asked)) == ("down", link.why, {"hello"})

    far.hello = RIGHT
    assert (await far.links.ask("u.gpu", MAIL)).ok
    assert link_statuses(far.links)[0].up


async def test_a_fault_of_the_whole_transport_is_why_its_peers_are_down():
    far = Far(NotSentError("u.gpu is not connected"))
    far.statistics = lambda: {"transport": {"fault": "cannot reach the broker"}}
    [link] = link_statuses(far.links)
    [peer] = await contact_peers(far.links, "")
    assert link.why == peer.detail == "cannot reach the broker"


async def test_a_lost_greeting_leaves_no_doubt_about_the_mail():
    with pytest.raises(NotSentError):
        await Far(OutcomeUnknownError("lost")).links.ask("u.gpu", MAIL)


async def test_a_misnamed_peer_that_does_not_check_is_refused_and_a_new_connection_is_checked_again(world):
    far = Far(RIGHT)
    inbound = NodeInbound(service_of(pipeline_of(View(world, {}), far.links, SimpleNamespace())), lambda *_, **__: None)
    await far.links.ask("u.gpu", MAIL)
    inbound.down("u.gpu")
    far.hello = RIGHT | {"node": "u.tpu"}
    with pytest.raises(NotSentError):
        await far.links.ask("u.gpu", MAIL)
    response = decode_response(await inbound.answer("u.gpu", encode_request(MAIL.op, MAIL.payload())))
    assert response["code"] == "peer_rejected"
