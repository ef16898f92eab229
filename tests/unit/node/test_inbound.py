"""What a node answers to other nodes, and a guest's way to its hub: over the fake transport, on a real folder."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from support.told_view import pipeline_of, response_of, service_of
from support.world import EXT4, World

from sotbus.client.session.client import Client
from sotbus.config.peers import Peer
from sotbus.core.send.admission import Rates
from sotbus.errors import FilingFailed
from sotbus.folder.lock import manager_record
from sotbus.folder.settings import Topology
from sotbus.links.links import Links
from sotbus.node.handlers.inbound import MAX_IN_FLIGHT, NodeInbound
from sotbus.node.handlers.table import OPERATIONS, PEER_OPERATIONS
from sotbus.plugin.link_delivery import LinkDelivery
from sotbus.protocols import Filing
from sotbus.state import config
from sotbus.state.sessions.registry_view import FolderView
from sotbus.state.standstill import DRAIN_S, Standstill
from sotbus.testing import FakeInbound, FakeTransport
from sotbus.wire import frames, message
from sotbus.wire.link_frames import decode_request, decode_response, encode_request, encode_response
from sotbus.wire.operations import FileRequest

NFS3 = "nfs filer.example:/export rw,vers=3,local_lock=none"
OTHER_NFS = f"nfs4 filer.example:/export\n{'f' * 32}\n"
MESSAGE = {"from": "a", "to": "b", "text": "t", "broadcast": False}


class Near:
    """A node's pipeline, its inbound side, what it appended, and the node ``far`` that it may be linked to."""

    def __init__(self, client: Client, roles: dict[str, str]) -> None:
        self.client = client
        self.transport, self.far_end = FakeTransport.pair("near", "u.far")
        peers = [Peer("u", node.removeprefix("u."), "", role) for node, role in roles.items()]
        self.links = Links({"link": LinkDelivery(self.transport)}, peers)
        self.pipeline = pipeline_of(FolderView(client, trio.CapacityLimiter(4)), self.links, self)  # type: ignore[arg-type]
        self.reported: list[tuple[str, dict[str, Any]]] = []
        self.service = service_of(self.pipeline)
        self.inbound = NodeInbound(self.service, lambda event, **fields: self.reported.append((event, fields)))
        self.appended: list[Filing] = []
        self.gate: trio.Event | None = None
        self.error: FilingFailed | None = None

    async def write(self, filing: Filing, bound_s: float, **_options) -> None:
        await trio.lowlevel.checkpoint()
        if self.gate is not None:
            await self.gate.wait()
        if self.error is not None:
            raise self.error
        self.appended.append(filing)

    async def was_filed(self, filing: Filing) -> bool:
        await trio.lowlevel.checkpoint()
        return False

    async def ask(self, peer: str, request: bytes | dict[str, Any], op: str = "comm.file") -> dict[str, Any]:
        data = request if isinstance(request, bytes) else encode_request(op, request)
        return decode_response(await self.inbound.answer(peer, data))


def client_of(world: World, *, hub: str | None = None) -> Client:
    """The client of a node's folder that lists @b, and @h0, @h1, ... for as many requests as a node may have."""
    plain = world.client("node")
    plain.ensure()
    entry = {"host": "vm", "root": "/x", "last_seen": message.stamp()}

    def change(document: dict[str, Any]) -> bool:
        document["agents"].update({"b": entry} | {f"h{number}": entry for number in range(MAX_IN_FLIGHT)})
        return True

    plain.registry.update(change, 1.0)
    topology = Topology(hub)
    return Client(world.folder, plain.box, {}, plain.settings, notify=world.notes.append, topology=topology)


async def test_each_node_has_the_rights_of_its_role(world: World) -> None:
    client = client_of(world)
    config.claim_record(client)
    roles = {"u.hub": "hub", "u.linked": "linked", "u.guest": "guest", "u.peer": "peer"}
    near = Near(client, roles)
    for node in ("u.hub", "u.linked", "u.guest"):
        assert await near.ask(node, MESSAGE) == {"ok": True}, node
    stranger = await near.ask("u.stranger", MESSAGE)
    assert (stranger["code"], stranger["error"]) == ("peer_rejected", "u.stranger is not a peer of this node")
    assert (await near.ask("u.peer", MESSAGE))["code"] == "op_denied"
    assert len(near.appended) == 3
    assert near.appended[0] == Filing("a", "b", "daemon", "t", node="u.vm", via="u.hub")
    assert near.inbound.counts == {"requests": 5, "malformed": 0, "refused": 2, "busy": 0}
    near.links.replace([])
    assert (await near.ask("u.hub", MESSAGE))["code"] == "peer_rejected", "the peers as they are now"


async def test_the_node_refuses_every_request_that_a_transport_passes_on_from_a_stranger(world, nursery) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.linked": "linked"})  # its transport accepts u.far, which is not a peer
    nursery.start_soon(near.transport.serve, near.inbound)
    nursery.start_soon(near.far_end.serve, FakeInbound())
    await trio.testing.wait_all_tasks_blocked()
    stranger = LinkDelivery(near.far_end)
    for op in {"hello", *OPERATIONS, *PEER_OPERATIONS}:
        assert (await stranger.ask("near", op, MESSAGE, 30.0))["code"] == "peer_rejected", op
    assert near.appended == []
    near.links.replace([Peer("u", "far", "", "linked")])
    assert await stranger.ask("near", FileRequest.op, MESSAGE, 30.0) == {"ok": True}


async def test_rate_limits_apply_to_each_peer_separately(world: World) -> None:
    near = Near(client_of(world), {"u.peer": "peer", "u.guest": "guest"})
    near.inbound = NodeInbound(near.service, lambda _event, **_fields: None, rates=Rates(3, time.monotonic))
    hellos = [await near.ask("u.peer", {}, "hello") for _ in range(4)]
    assert [hello.get("code") for hello in hellos] == [None, None, None, "rate_limited"]
    assert [(await near.ask("u.guest", {}, "hello")).get("code") for _ in range(5)] == [None] * 5


async def test_only_the_senders_own_node_can_attest_it(world: World) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.linked": "linked"})
    origin = {"kind": "instance", "id": "i", "node": "u.linked", "label": "x"}
    for node in ("u.linked", "u.else"):
        given = {**MESSAGE, "sotbus": {"origin": {**origin, "node": node, "unknown": 1}}}
        assert (await near.ask("u.linked", given))["ok"]
        assert FileRequest.read(given).attested_by(None).more == {}, "a session's own word"
    assert [filing.more for filing in near.appended] == [{"origin": {**origin, "attested": True}}, {}]
    for wrong in (7, {}, {**origin, "label": 7}, {**origin, "label": "x" * 257}):
        assert (await near.ask("u.linked", {**MESSAGE, "sotbus": {"origin": wrong}}))["code"] == "bad_request"


async def test_an_unknown_op_is_reported_only_to_known_peers(world: World) -> None:
    near = Near(client_of(world), {"u.linked": "linked", "u.peer": "peer"})
    for node in ("u.linked", "u.peer"):
        refusal = await near.ask(node, {}, "x")
        assert refusal.pop("raised_by") == near.pipeline.router.recipients.node
        assert refusal == {"error": "unknown op: x", "code": "unknown_op"}
    assert (await near.ask("u.stranger", {}, "x"))["code"] == "peer_rejected"


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b'{"v":1,"op":7,"payload":{}}',
        b'{"v":2,"op":"comm.file","payload":{}}',
        b'{"v":1,"op":"comm.file","payload":{"from":"\\udfff"}}',
        b" " * ((1 << 20) + 1),
        b'{"v":1,"op":"comm.file","payload":{"from":"a","to":"b","to":"c","text":"t"}}',
        b'{"v":1,"op":"comm.file","payload":{"from":"a","to":"b","text":"t","more":1e999}}',
        b'{"v":1,"op":"comm.file","payload":{"from":"a","to":"b","text":"t"},"left_s":-1e999}',
        b'{"v":1,"op":"comm.file","payload":{"from":"a","to":"b","text":"t","more":' + b"[" * 31 + b"]" * 31 + b"}}",
    ],
    ids=range(10),
)
async def test_a_malformed_request_is_answered_counted_and_reported(world: World, data: bytes) -> None:
    near = Near(client_of(world), {"u.linked": "linked"})
    answer = await near.ask("u.linked", data)
    assert answer["code"] == "bad_request"
    assert answer["error"].startswith("invalid link request: ")
    assert near.inbound.counts["malformed"] == 1
    ((event, fields),) = near.reported
    assert (event, fields["peer"]) == ("malformed request", "u.linked")


@pytest.mark.parametrize(
    ("wrong", "code"),
    [
        ({"to": 7}, "bad_handle"),
        ({"to": "../b"}, "bad_handle"),
        ({"text": None}, "bad_request"),
        ({"from": "x" * 257}, "bad_request"),
        ({"from": "a\nb"}, "bad_request"),
        ({"from": "a\u202eb"}, "bad_request"),
        ({"broadcast": "no"}, "bad_request"),
        ({"forwarded": 1}, "bad_request"),
        ({"sotbus": {"id": 7}}, "bad_request"),
        ({"sotbus": {"id": ""}}, "bad_request"),
        ({"sotbus": "m1"}, "bad_request"),
        ({"to": "nobody"}, "not_here"),
    ],
)
async def test_a_wrong_message_is_refused_with_its_code(world: World, wrong: dict[str, Any], code: str) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.linked": "linked"})
    assert (await near.ask("u.linked", MESSAGE | wrong))["code"] == code
    assert near.appended == []


@pytest.mark.parametrize(
    "words", ["x" * (2 << 20), "the folder /home/\udcff cannot be read"], ids=["too long for a frame", "no Unicode"]
)
async def test_a_refusal_can_always_be_sent_and_keeps_its_code_and_outcome(world: World, words: str) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.linked": "linked"})

    near.error = FilingFailed(words, hint=words, outcome_unknown=True)
    answer = await near.ask("u.linked", MESSAGE)
    assert (answer["code"], answer["outcome_unknown"]) == ("file_failed", True)
    assert answer["error"][:16] == words[:16]
    assert len(frames.encode(1, "res", "comm.file", answer)) < 10_000


async def test_the_concurrency_limit_applies_to_each_peer_separately(world: World) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.one": "linked", "u.two": "linked"})
    near.gate = trio.Event()
    answers: list[dict[str, Any]] = []

    async def ask(node: str, to: str = "b") -> None:
        answers.append(await near.ask(node, MESSAGE | {"to": to}))

    async with trio.open_nursery() as nursery:
        for number in range(MAX_IN_FLIGHT):
            nursery.start_soon(ask, "u.one", f"h{number}")
        nursery.start_soon(ask, "u.two")
        await trio.testing.wait_all_tasks_blocked(0.05)
        busy = await near.ask("u.one", MESSAGE)
        assert busy["code"] == "busy"
        assert near.service.under_way == MAX_IN_FLIGHT + 1
        near.gate.set()
    assert answers == [{"ok": True}] * (MAX_IN_FLIGHT + 1)
    assert (near.inbound.counts["busy"], near.service.under_way) == (1, 0)
    assert await near.ask("u.one", MESSAGE) == {"ok": True}


async def test_hung_mailboxes_do_not_exhaust_the_link(world: World) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.one": "linked"})
    near.gate = stuck = trio.Event()
    answers: list[dict[str, Any]] = []

    async def ask(to: str) -> None:
        answers.append(await near.ask("u.one", MESSAGE | {"to": to}))

    async with trio.open_nursery() as nursery:
        for to, room in (("b", 64), ("h0", 32), ("h1", 16)):
            answers.clear()
            for _ in range(MAX_IN_FLIGHT):
                nursery.start_soon(ask, to)
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert {answer["code"] for answer in answers} == {"busy"}
            assert len(answers) == MAX_IN_FLIGHT - room
        near.gate = None
        assert await near.ask("u.one", MESSAGE | {"to": "h2"}) == {"ok": True}
        stuck.set()
    assert await near.ask("u.one", MESSAGE) == {"ok": True}


async def test_link_state_follows_up_and_down_calls(world: World) -> None:
    near = Near(client_of(world), {"u.one": "linked"})
    near.inbound.up("u.one")
    assert set(near.links.up) == {"u.one"}
    near.inbound.down("u.one")
    near.inbound.down("u.one")  # twice is no error
    assert near.links.up == {}
    assert [event for event, _ in near.reported] == ["link up", "link down", "link down"]
    assert all(fields["role"] == "linked" for _, fields in near.reported)


# ---- a guest


@pytest.mark.never_rerun
@pytest.mark.spec("S64", "S67")
@pytest.mark.parametrize("record", [None, OTHER_NFS], ids=["no record", "the hub's record"])
async def test_a_guest_never_writes_the_record_and_forwards_once_what_it_cannot_file(
    world: World, record: str | None
) -> None:
    client = client_of(world, hub="far")
    world.mountinfo.write_text(EXT4 + f"22 21 0:50 / {world.home} rw,relatime - {NFS3}\n")
    path = Path(world.folder.manager_record)
    if record is not None:
        path.write_text(record)
    config.claim_record(client)

    def unchanged() -> bool:
        return manager_record.read(world.folder) is None if record is None else path.read_text() == record

    assert unchanged(), "never written at the start"
    near = Near(client, {"u.far": "hub", "u.box": "guest"})
    verbatim = {"error": "no live session holds @q", "code": "no_live_session", "raised_by": "u.far"}

    async def answer(_peer: str, request: bytes) -> bytes:
        await trio.lowlevel.checkpoint()
        return encode_response({"ok": True} if decode_request(request)[1]["to"] != "q" else verbatim)

    far = FakeInbound(answer)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(near.far_end.serve, far)
        await trio.testing.wait_all_tasks_blocked()

        async def file(to: str, forwarded: bool = False) -> dict[str, Any]:
            return await response_of(near.pipeline, FileRequest("a", to, "t", forwarded=forwarded))

        assert await file("b") == {"ok": True}
        assert await file("unlisted here") != {"ok": True}
        assert await file("unlisted") == {"ok": True}, "a guest does not look at its own registry"
        assert await file("q") == verbatim
        again = await file("b", forwarded=True)
        assert again["code"] == "file_failed"
        assert "not its folder's hub (vm)" in again["error"]
        assert (await near.ask("u.box", MESSAGE | {"forwarded": True}))["code"] == "file_failed"
        nursery.cancel_scope.cancel()
    asked = [decode_request(request)[1] for _, request in far.requests]
    assert [(one["to"], one["forwarded"]) for one in asked] == [("b", True), ("unlisted", True), ("q", True)]
    assert near.appended == []
    assert unchanged(), "never written by a filing"
    assert (await near.ask("u.box", MESSAGE))["code"] == "file_failed", "the hub cannot be reached any more"


def of_links(world: World, clock: Callable[[], float]) -> tuple[Near, list[float]]:
    """A node with a linked box, and the bounds of what it files."""
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.box": "linked"})
    near.inbound = NodeInbound(near.service, lambda _event, **_fields: None, Standstill(clock))
    bounds: list[float] = []
    real = near.pipeline.send

    async def send(new):
        bounds.append(new.deadline - trio.current_time())
        await real(new)

    near.pipeline.send = send
    return near, bounds


@pytest.mark.parametrize("left_s", [7.0, None], ids=["the sender says how long it waits", "it does not"])
async def test_a_link_refuses_requests_sent_while_the_node_was_suspended(world: World, left_s: float | None) -> None:
    now = 1000.0
    near, _ = of_links(world, lambda: now)
    stale = encode_request("comm.file", MESSAGE, left_s)
    now += 40.0
    refused = await near.ask("u.box", stale)
    assert refused["code"] == "file_failed"
    assert "request expired" in refused["error"]
    assert "outcome_unknown" not in refused
    assert near.appended == []
    now += DRAIN_S + 0.1
    assert await near.ask("u.box", stale) == {"ok": True}


async def test_a_link_answers_before_its_sender_gives_up(world: World, mock_clock) -> None:
    near, bounds = of_links(world, lambda: 1000.0)
    for left_s in (3.0, 0.1, 60.0, None):
        assert await near.ask("u.box", encode_request("comm.file", MESSAGE, left_s)) == {"ok": True}
    assert bounds == [2.75, 0.05, 10.0, 4.0], "without left_s, the client is taken to wait 5 s in all"
    for wrong in (b"true", b'"3"', b"[]"):
        data = encode_request("comm.file", MESSAGE, 3).replace(b'"left_s":3', b'"left_s":' + wrong)
        assert (await near.ask("u.box", data))["code"] == "bad_request"


@pytest.mark.parametrize("reloads", [1, 2])
async def test_a_removal_is_complete_when_the_requests_that_it_overtook_have_ended(world: World, reloads: int) -> None:
    client = client_of(world)
    config.claim_record(client)
    near = Near(client, {"u.far": "linked"})
    near.gate = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(near.ask, "u.far", MESSAGE)
        while not near.links.in_progress.count_for("u.far").value:
            await trio.lowlevel.checkpoint()
        for _ in range(reloads - 1):
            near.links.replace([*near.links.peers.values()])
            await near.links.in_progress.wait_for_outdated()  # an entry that stays as it is delays nobody
        near.links.replace([])
        with trio.move_on_after(0.1) as waiting:
            await near.links.in_progress.wait_for_outdated()
        assert waiting.cancelled_caught
        near.gate.set()
        await near.links.in_progress.wait_for_outdated()
        assert near.service.under_way == 0
