"""A peer with a valid key that does not keep to the protocol, against a real node."""

import json
import time
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from support.agents import U, V
from support.federation import TALK
from support.zmq_ends import Node, serving, until_up

from sotbus.config import peers, peers_edit
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.lines import new_ulid
from sotbus.testing import FakeInbound
from sotbus.wire import link_frames
from sotbus.wire.releases import OLDEST_LINKED

EVE = "eve.far"


class Scene:
    """The nodes of ann and bob, and a transport in this process that ann's node trusts as eve's."""

    def __init__(self, federation):
        self.ann, self.bob, eve = federation.site("ann.alpha"), federation.site("bob.beta"), Node("eve", "far")
        federation.link(self.ann, self.bob)
        peers_edit.put(shared_files, self.ann.peers_file, Peer("eve", "far", eve.key.public, allow=TALK))
        self.ann.more_config = "[limits]\npeer_per_min = 1000000\n"
        for site in federation.sites:
            site.start()
        self.ann.process.until_said("READY=1")
        self.bob.until_linked()
        self.ann.until_links("bob.beta", up=True)
        self.transport = eve.to(Peer("ann", "alpha", self.ann.key.public, address=self.ann.address))
        self.reader = self.ann.agent("reader")
        self.responses = {"hello": {"ok": True, "version": OLDEST_LINKED}}

    def run(self, work):
        async def answer(_peer, request):
            response = self.responses.get(link_frames.decode_request(request).op, {"ok": True})
            return link_frames.encode_response(await response() if callable(response) else response)

        async def main():
            async with serving(self.transport, FakeInbound(answer)) as inbound:
                await until_up(inbound, "ann.alpha")
                await trio.to_thread.run_sync(lambda: self.ann.until_links(EVE, up=True))
                await trio.to_thread.run_sync(work)

        trio.run(main)

    def ask(self, op, sotbus=None, *, node=EVE, kind="instance", sender=U, **payload):
        """Eve's request, from the thread of :meth:`run`; returns the refusal's code, or None."""
        origin = {"kind": kind, "id": sender, "node": node}
        payload["sotbus"] = {"id": new_ulid(time.time(), node), "origin": origin} | (sotbus or {})
        request = link_frames.encode_request(op, payload, 20)
        response = trio.from_thread.run(self.transport.request, "ann.alpha", request, 20)
        return link_frames.decode_response(response).get("code")


@pytest.fixture
def scene(federation):
    return Scene(federation)


@pytest.mark.promise("peer rights")
def test_only_a_guest_has_mail_filed_for_it_and_gains_no_right_by_that(scene):
    def file(to="reader", sotbus=None, **more):
        return scene.ask("file_for_guest", sotbus, to=to, text="t", name="someone", **more)

    def work():
        assert file() == "unknown_op"
        (eve,) = (peer for peer in peers.validate("", Path(scene.ann.peers_file).read_bytes())[0] if peer.name == EVE)
        peers_edit.put(shared_files, scene.ann.peers_file, replace(eve, role="guest"))
        scene.ann.trust(scene.bob, role="linked")
        scene.bob.trust(scene.ann, role="hub")
        far, _ = scene.bob.agent("far"), scene.ann.service("guard")
        assert [file(to) for to in ("far", "guard", "../reader")] == ["not_here", "not_here", "bad_handle"]
        assert [file(node=node) for node in ("ann.alpha", "BOB.beta")] == ["op_denied", "op_denied"]
        assert file(via="no node") == "bad_request"
        assert far.mail() == scene.reader.mail() == []
        person = {"kind": "service", "id": "human", "node": "cid.own", "proof": "person"}
        assert file(sotbus={"origin": person, "same_user": True}, via="cid.own") is None
        (fields,) = (line["sotbus"] for line in scene.reader.mail())
        assert (fields["via"], fields["origin"].get("proof"), fields.get("same_user")) == ("cid.own", None, None)

    scene.run(work)


@pytest.mark.promise("peer rights")
def test_a_false_origin_and_relaying_without_the_grant_are_refused(scene):
    def work():
        for claim, code in (
            ({"node": "bob.beta"}, "op_denied"),
            ({"node": "ANN.alpha"}, "bad_request"),
            ({"node": "beta"}, "bad_request"),
            ({"sender": f"{U}@bob.beta"}, "bad_request"),
            ({"sender": "guard"}, "bad_request"),
            ({"kind": "handle", "sender": "reader"}, "bad_request"),
            ({"kind": "service", "sender": "x · y"}, "bad_request"),
        ):
            assert scene.ask("send", to="reader", text="forged", **claim) == code, claim
        assert scene.ask("send", to="anybody@bob.beta", text="forged") == "op_denied"
        assert scene.ask("send", to="@reader", text="forged") == "bad_request"
        assert scene.ask("comm.file", to="reader", text="forged", **{"from": "x"}) == "op_denied"
        origin = {"kind": "instance", "id": U, "node": EVE, "label": "boss · x@bob.beta"}
        assert scene.ask("send", {"origin": origin, "thread": "theirs"}, to="reader", text="true") is None

    scene.run(work)
    assert (scene.ann.texts(), scene.bob.texts()) == (["true"], [])
    (line,) = scene.reader.mail()
    assert (line["from"], line["sotbus"].keys()) == (f"{U}@{EVE}", {"id", "origin", "via"})
    assert "label" not in line["sotbus"]["origin"]


@pytest.mark.promise("peer rights")
def test_a_relayed_message_is_not_forwarded_again(scene):
    entry = next(peer for peer in peers.read(scene.ann.peers_file) if peer.name == EVE)
    peers_edit.put(shared_files, scene.ann.peers_file, replace(entry, allow=peers.MAIL_RIGHTS))
    scene.bob.trust(scene.ann, allow=peers.MAIL_RIGHTS)
    scene.ann.trust(scene.bob)  # which also reloads eve's entry
    worker = scene.bob.agent("worker")

    def work():
        assert scene.ask("send", to=worker.address, text="two hops", node="cy.gamma") == "no_forward"
        assert scene.ask("send", to=worker.address, text="one hop") is None

    scene.run(work)
    assert scene.bob.texts() == ["one hop"]


@pytest.mark.promise("peer rights")
def test_only_the_recorded_node_and_recipient_can_reply_acknowledge_or_ask(scene):
    worker = scene.bob.agent("worker")
    to = {"kind": "instance", "address": f"{U}@{EVE}", "live": True}
    scene.responses["send"] = {"ok": True, "outcome": "delivered", "id": "x", "to": to}

    def work():
        for_bob, local = (scene.reader.send(one)["id"] for one in (worker.address, "reader@alpha"))
        for_eve = scene.reader.send(f"label@{EVE}")["id"]
        for re, claim in (
            (for_bob, {"got": worker.id, "sender": worker.id}),
            (for_bob, {"got": worker.id, "sender": worker.id, "node": "bob.beta"}),
            (local, {"got": "reader"}),
            ("never-sent", {"got": U}),
            (for_eve, {"got": V, "sender": V}),
            (for_eve, {"got": U, "sender": V}),
            (for_eve, {"got": U, "sender": f"{U}~2"}),
            (for_eve, {"got": "label"}),
            (for_eve, {"got": U, "node": "cy.gamma"}),
            (for_eve, {"got": U, "node": f"cy.{EVE}"}),
        ):
            assert scene.ask("send", {"re": re}, to="", text="forged", **claim) == "not_recipient", (re, claim)
            assert scene.ask("ack", {"re": re}, **claim) == "not_recipient", (re, claim)
        for message_id in (for_bob, local):
            assert scene.ask("message", {"id": message_id}, sender=scene.reader.id) == "not_found"
        assert scene.reader.json("message", for_bob)["state"] == "filed"
        assert scene.ask("send", {"re": for_eve}, to="", text="true", got=U) is None

    scene.run(work)
    assert sorted(scene.ann.texts()) == ["text", "true"]


@pytest.mark.slow
def test_a_peer_cannot_take_a_message_id(scene):
    def work():
        seen = scene.bob.agent("worker").send(scene.reader.address, "first")["id"]
        for message_id in ("deploy-1", "01ARZ3NDEKTSV4RRFFQ69G5FAV", seen):
            assert scene.ask("send", {"id": message_id}, to="reader", text="forged", once=True) == "bad_request"
        own = {"id": new_ulid(time.time(), EVE)}
        assert [scene.ask("send", own, to="reader", text=text) for text in ("own", "again")] == [None, "conflict"]
        assert scene.reader.send("reader@alpha", "chosen", "--id", "deploy-1")["outcome"] == "delivered"

    scene.run(work)
    assert scene.ann.texts() == ["first", "own", "chosen"]


def test_listing_the_ids_of_others_diverts_nothing(scene):
    worker = scene.bob.agent("worker")
    taken = (f"{scene.reader.id}@{EVE}", f"{worker.id}@{EVE}", f"{V}@bob.beta")
    rows = [{"kind": "instance", "address": one, "label": "", "live": True, "parked": False} for one in taken]
    scene.responses["recipients"] = {"ok": True, "recipients": rows}

    def work():
        assert scene.reader.send(scene.reader.id)["to"]["address"] == scene.reader.address
        assert scene.reader.send(worker.id)["candidates"] == [worker.address, f"{worker.id}@{EVE}"]
        assert V not in scene.reader.ok("recipients", "--json")

    scene.run(work)


def resident_mib(pid):
    return int(Path(f"/proc/{pid}/status").read_text().split("VmRSS:")[1].split()[0]) / 1024


@pytest.mark.slow
def test_endless_lists_leave_the_nodes_memory_flat(scene):
    numbers = count()

    async def endless():
        await trio.lowlevel.checkpoint()
        row = {"kind": "service", "label": "x" * 200, "live": True, "parked": False}
        return {
            "ok": True,
            "more": True,
            "recipients": [row | {"address": f"s{next(numbers)}@{EVE}"} for _ in range(2600)],
        }

    scene.responses["recipients"] = endless

    def work():
        sizes = []
        for _ in range(8):
            status, out, errors = scene.reader.run("recipients")
            assert (status, EVE in out, f"{EVE} is not listed" in errors) == (0, False, True)
            assert scene.reader.send("reader")["nodes"] == [EVE]
            sizes.append(resident_mib(scene.ann.process.pid))
        assert sizes[-1] - sizes[2] < 15  # one list takes about 6 MiB

    scene.run(work)


@pytest.mark.slow
def test_a_late_list_is_a_timeout_and_changes_nothing_when_it_comes(scene):
    late = trio.Event()
    row = {"kind": "service", "address": f"reader@{EVE}", "label": "", "live": True, "parked": False}

    async def slow():
        await late.wait()
        return {"ok": True, "recipients": [row]}

    scene.responses["recipients"] = slow

    def work():
        refused = scene.reader.send("reader")
        assert (refused["error"], "no answer within 5s" in refused["detail"]) == ("unavailable", True)
        scene.responses["recipients"] = {"ok": True, "recipients": []}
        trio.from_thread.run_sync(late.set)
        assert scene.reader.send("reader")["to"]["address"] == "reader@ann.alpha"

    scene.run(work)


@pytest.mark.slow
def test_top_shows_no_command_that_a_peer_has_written(scene):
    theirs = {
        "text": "x\n    rm -r ~\x1b[2J",
        "command": "rm -r ~",
        "advice": "rm -r ~",
        "box": "alpha",
        "age_s": 10**400,
    }
    needs = [
        {"kind": kind, "cause": cause, "target": target, **theirs}
        for kind, cause in (("stall", "died"), ("job", "stuck"), ("new", "new"))
        for target in ("a; rm -r ~", "$(rm)", "--all", "7\n", "7")
    ]
    rows = [{"kind": "instance", "address": scene.reader.address, "box": "", "state": "parked", "unread": 9}]
    scene.responses["box"] = {
        "ok": True,
        "node": EVE,
        "version": "9",
        "work": {"needs": needs, "jobs": 0, "rows": rows},
    }

    def work():
        assert scene.ask("box", work="rows") == scene.ask("spoke_boxes", work="rows") == "op_denied"
        assert scene.ann.command("top").stdout.startswith("Nothing needs you on this box.")
        (eve,) = (peer for peer in peers.validate("", Path(scene.ann.peers_file).read_bytes())[0] if peer.name == EVE)
        peers_edit.put(shared_files, scene.ann.peers_file, replace(eve, same_user=True))
        scene.ann.process.reload()
        listed, _, rest = scene.ann.command("top").stdout.partition("\n\n")
        assert {line.strip() for line in listed.splitlines() if line.startswith(" ")} == {
            f"sotbus {words}"
            for words in ("on far doctor", "jobs --node far", "jobs cancel far:7", "on far spawn --resume 7")
        }
        assert "\x1b" not in listed
        assert ", 0 with unread mail" in rest

    scene.run(work)


def link_all_boxes(scene):
    [eve] = (peer for peer in peers.read(scene.ann.peers_file) if peer.name == EVE)
    scene.ann.grant_all_boxes(SimpleNamespace(name=EVE, key=SimpleNamespace(public=eve.public_key)), scene.bob)


@pytest.mark.promise("peer rights")
def test_a_hub_with_all_boxes_speaks_only_for_its_user_and_reaches_no_third_person(scene):
    def send(node, to="reader"):
        return scene.ask("send", {"same_user": True}, node=node, to=to, text=node, all_boxes=True)

    def work():
        assert send("eve.gpu") == "op_denied"
        link_all_boxes(scene)
        assert {send(node) for node in ("ann.gpu", "bob.gpu", "eve.lee.gpu", "x.eve.gpu")} == {"op_denied"}
        for to in ("reader@bob.beta", "reader@bob.gpu", "reader@eve.gpu"):
            assert {send(EVE, to), send("eve.gpu", to)} == {"unknown_node"}
        assert scene.ask("comm.file", to="reader", text="forged", **{"from": "x"}) == "op_denied"
        assert {scene.ask(op) for op in ("spokes", "box", "spoke_boxes")} == {"op_denied"}
        assert send("eve.gpu") is None

    scene.run(work)
    [line] = scene.reader.mail()
    assert (line["msg"], line["sotbus"].get("same_user")) == ("eve.gpu", None)


def test_a_hub_with_all_boxes_lists_only_its_users_nodes(scene):
    nodes = ["eve.gpu", "ann.alpha", "ann.gpu", "bob.gpu", "eve.lee.gpu", "eve.\x1b[2J"]
    row = {"kind": "service", "label": "", "live": True, "parked": False}
    scene.responses["all_recipients"] = {
        "ok": True,
        "recipients": [row | {"address": f"listed@{node}", "to": "reader"} for node in nodes],
        "nodes": [{"node": node, "status": "ok"} for node in nodes],
    }

    def work():
        link_all_boxes(scene)
        rows = map(json.loads, scene.reader.ok("recipients", "--json", "--name", "listed").splitlines())
        assert [row["to"] for row in rows] == ["listed@eve.gpu"]

    scene.run(work)


@pytest.mark.slow
def test_an_invented_reply_files_nothing_and_uses_up_the_peers_rate(scene):
    scene.ann.process.end()
    scene.ann.more_config = "[limits]\npeer_per_min = 5\n"
    scene.ann.start()
    scene.ann.process.until_said("READY=1")

    def work():
        for re in ("", None, *"abcdef"):
            assert scene.ask("send", {"re": re}, to="", got=U, text="free") is not None
        assert scene.ask("send", to="reader", text="paid") == "rate_limited"
        assert scene.ann.texts() == []

    scene.run(work)
