"""Links whose two nodes disagree on their names, or whose releases are too far apart."""

import json

import pytest
import trio

from sotbus.config.peers import Peer
from sotbus.links.links import Links
from sotbus.links.status import LinkReports, contact_peers, link_statuses
from sotbus.node.handlers.inbound import NodeInbound
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.wire.link_frames import decode_response, encode_request
from sotbus.wire.operations import FileRequest
from sotbus.wire.releases import OLDEST_LINKED

MAIL = FileRequest("a", "b", "text")
RIGHT = {"ok": True, "role": "linked", "version": "1", "node": "u.GPU", "caller": "u.desk", "allow": []}
OLD = RIGHT | {"version": "0.6.0"}


class Far:
    """A delivery plugin whose peer answers ``hello`` as told."""

    def __init__(self, hello, allow=("send",)):
        self.hello, self.asked = hello, []
        self.links = Links({"far": self}, [Peer("u", "gpu", role="hub", allow=allow)], "u.desk")

    def reaches(self, _destination):
        return True

    async def ask(self, _node, op, _payload, _bound_s):
        self.asked.append(op)
        await trio.lowlevel.checkpoint()
        if isinstance(self.hello, Exception):
            raise self.hello
        return self.hello if op == "hello" else {"ok": True}


@pytest.mark.parametrize("hello", [RIGHT, {"ok": True, "role": "linked", "version": OLDEST_LINKED}])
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
    [link], [peer] = link_statuses(far.links, LinkReports(far.links)), await contact_peers(far.links, "")
    assert (link.up, link.misnamed, link.answers_as) == (False, True, wrong.get("node", ""))
    assert (peer.state, peer.detail, set(far.asked)) == ("down", link.why, {"hello"})

    far.hello = RIGHT
    assert (await far.links.ask("u.gpu", MAIL)).ok
    assert link_statuses(far.links, LinkReports(far.links))[0].up


async def test_a_fault_of_the_whole_transport_is_why_its_peers_are_down():
    far = Far(NotSentError("u.gpu is not connected"))
    far.statistics = lambda: {"transport": {"fault": "cannot reach the broker"}}
    [link] = link_statuses(far.links, LinkReports(far.links))
    [peer] = await contact_peers(far.links, "")
    assert link.why == peer.detail == "cannot reach the broker"


async def test_a_lost_greeting_leaves_no_doubt_about_the_mail():
    with pytest.raises(NotSentError):
        await Far(OutcomeUnknownError("lost")).links.ask("u.gpu", MAIL)


class Receiver:
    """This node's handler for the requests of a :class:`Far`. It records what it performs and whom it greets later."""

    name = "u.desk"
    draining = False

    def __init__(self, far):
        self.links, self.under_way = far.links, 0
        self.performed, self.greeted = [], []
        self.inbound = NodeInbound(self, lambda *_, **__: None, greet=self.greeted.append)

    async def perform(self, op, *_):
        self.performed.append(op)
        return {}

    async def take(self, op, **stated):
        request = json.dumps({"v": 1, "op": op, "payload": {}, **stated}).encode()
        return decode_response(await self.inbound.answer("u.gpu", request))


async def test_a_new_connection_is_checked_again():
    far = Far(RIGHT)
    await far.links.ask("u.gpu", MAIL)
    Receiver(far).inbound.down("u.gpu")
    far.hello = RIGHT | {"node": "u.tpu"}
    with pytest.raises(NotSentError):
        await far.links.ask("u.gpu", MAIL)


@pytest.mark.parametrize("allow", [("send",), None], ids=["addresses", "only handles"])
@pytest.mark.parametrize("hello", [OLD, {"ok": True, "role": "linked"}, {"error": "unknown", "code": "unknown_op"}])
async def test_a_link_with_an_older_node_is_down_until_that_is_upgraded(hello, allow):
    far = Far(hello, allow)
    far.links.up["u.gpu"] = {"far": 0.0}
    with pytest.raises(NotSentError, match=r"upgraded on u\.gpu"):
        await far.links.ask("u.gpu", MAIL)
    [link], [peer] = link_statuses(far.links, LinkReports(far.links)), await contact_peers(far.links, "")
    assert (link.up, link.cause, link.misnamed) == (False, "outdated", False)
    assert (peer.state, peer.detail, set(far.asked)) == ("down", link.why, {"hello"})
    assert "upgrade sotbus on u.gpu" in peer.hint

    far.hello = RIGHT
    assert (await far.links.ask("u.gpu", MAIL)).ok
    assert link_statuses(far.links, LinkReports(far.links))[0].up


@pytest.mark.parametrize("stated", [{}, {"release": "0.6.9"}])
@pytest.mark.parametrize("op", ["hello", "send", "comm.file"])
async def test_the_first_request_of_an_older_node_is_answered_with_busy(op, stated):
    here = Receiver(Far(OLD))
    response = await here.take(op, **stated)
    assert (response["code"], response["subcode"], here.performed) == ("busy", "outdated", [])
    assert "upgraded on u.gpu" in response["error"]


async def test_a_peer_that_states_its_release_waits_for_no_greeting():
    far = Far(OutcomeUnknownError("lost"))
    response = await Receiver(far).inbound.answer("u.gpu", encode_request("send", {}))
    assert (decode_response(response), far.asked) == ({"ok": True}, [])


async def test_a_restart_with_another_release_is_noticed_although_the_transport_reports_none():
    far = Far(RIGHT)
    here = Receiver(far)
    await far.links.greet("u.gpu")
    far.hello = OLD
    assert [(await here.take(op))["code"] for op in ("hello", "send")] == ["busy", "busy"]
    with pytest.raises(NotSentError, match=r"upgraded on u\.gpu: it runs 0\.6\.0"):
        await far.links.ask("u.gpu", MAIL)
    far.hello = RIGHT
    await here.take("hello", release=OLDEST_LINKED)
    assert (here.performed, here.greeted) == (["hello"], ["u.gpu"])  # that greeting also sends the held mail


async def test_a_later_release_can_tell_this_node_to_upgrade():
    far = Far({"error": "sotbus must be upgraded on u.desk", "code": "busy", "subcode": "outdated"})
    [peer] = await contact_peers(far.links, "")
    assert (peer.state, peer.cause, peer.detail) == ("down", "outdated", far.hello["error"])
    here = Receiver(far)
    await here.take("hello", release="9")
    assert here.greeted == []  # or the two would greet each other for ever
