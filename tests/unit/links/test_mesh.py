"""Nodes that all take each other for linked boxes, without a hub: one request never becomes more than one a box."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing
from support.told_view import View, entry, pipeline_of, response_of, service_of
from support.world import World

from sotbus.config.peers import Peer
from sotbus.core.send.pipeline import Pipeline
from sotbus.links.links import Links
from sotbus.node.handlers.inbound import NodeInbound
from sotbus.plugin.link_delivery import LinkDelivery
from sotbus.protocols import Filing, NotSentError
from sotbus.testing import FakeTransport
from sotbus.wire.link_frames import decode_response, encode_request
from sotbus.wire.operations import FileRequest

HOP_S = 0.001
"""A round trip takes a while, so that what is asked at one time overlaps."""


class Mesh:
    """Nodes ``u.b0``, ``u.b1``, ...: each lists the session ``s<its number>``, and all others are its linked boxes.

    ``asked`` counts the requests between them. One of another release does not know the mark of an offer.
    """

    def __init__(self, world: World, size: int, *, old: int = 0) -> None:
        self.asked = 0
        self.nodes: dict[str, NodeInbound] = {}
        self.pipelines: list[Pipeline] = []
        self.filed: list[tuple[str, str]] = []
        self.old = {f"u.b{at}" for at in range(old)}
        peers = [Peer("u", f"b{at}", "", "linked") for at in range(size)]
        for at, own in enumerate(peers):
            links = Links({"link": LinkDelivery(Side(self, own.name))}, [peer for peer in peers if peer is not own])
            view = View(world, {f"s{at}": entry()})

            self.pipelines.append(pipeline_of(view, links, Mailboxes(own.name, self.filed)))  # type: ignore[arg-type]
            self.nodes[own.name] = NodeInbound(service_of(self.pipelines[-1]), lambda _event, **_fields: None)

    async def send(self, at: int, to: str) -> dict[str, Any]:
        """A session of a box sends."""
        return await response_of(self.pipelines[at], FileRequest(f"s{at}", to, "t"), bound_s=4.5)


class Mailboxes:
    """A node's own mailboxes."""

    def __init__(self, node: str, filed: list[tuple[str, str]]) -> None:
        self.node = node
        self.filed = filed

    async def write(self, filing: Filing, _deadline_s: float, **_options) -> None:
        await trio.lowlevel.checkpoint()
        self.filed.append((self.node, filing.to))

    async def was_filed(self, _filing: Filing) -> bool:
        await trio.lowlevel.checkpoint()
        return False


class Side(FakeTransport):
    """One node's transport to all others."""

    def __init__(self, mesh: Mesh, name: str) -> None:
        super().__init__(name)
        self.mesh = mesh

    def reaches(self, node: str) -> bool:
        return node in self.mesh.nodes

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        self.mesh.asked += 1
        if self.mesh.asked > 2000:
            raise NotSentError("a storm")
        await trio.sleep(HOP_S)
        if node in self.mesh.old:
            request = request.replace(b',"offer":true', b"")
        return await self.mesh.nodes[node].answer(self.name, request)


@pytest.mark.parametrize("size", range(2, 9))
async def test_a_mistyped_handle_asks_each_box_of_a_full_mesh_once(
    world: World, size: int, autojump_clock: trio.testing.MockClock
) -> None:
    mesh = Mesh(world, size)
    assert await mesh.send(0, "typo") == {"error": "no box knows that handle: typo", "code": "not_here"}
    await trio.sleep(60)
    assert mesh.asked == size - 1


@pytest.mark.parametrize("size", [3, 8])
async def test_good_mail_is_filed_while_every_box_of_a_full_mesh_sends_to_mistyped_handles(
    world: World, size: int, autojump_clock: trio.testing.MockClock
) -> None:
    mesh = Mesh(world, size)
    answers: list[dict[str, Any]] = []

    async def send(at: int, to: str) -> None:
        answer = await mesh.send(at, to)
        if to != "typo":
            answers.append(answer)

    async with trio.open_nursery() as nursery:
        for at in range(size):
            for _ in range(4):
                nursery.start_soon(send, at, "typo")
                nursery.start_soon(send, at, f"s{(at + 1) % size}")
    assert answers == [{"ok": True}] * 4 * size
    assert len(mesh.filed) == 4 * size
    assert mesh.asked == 8 * size * (size - 1)


async def test_a_box_that_ignores_the_offer_mark_causes_only_one_extra_round(
    world: World, autojump_clock: trio.testing.MockClock
) -> None:
    mesh = Mesh(world, 4, old=1)
    assert (await mesh.send(1, "typo"))["code"] == "not_here"
    await trio.sleep(60)
    assert mesh.asked <= 3 + 2 * (1 + 2), "the three offers; the old box's to two boxes; theirs, marked"


async def test_an_offer_is_answered_from_the_own_registry_whatever_links_the_box_has(world: World) -> None:
    mesh = Mesh(world, 3)
    unknown = {"error": "no box knows that handle: s2", "code": "not_here"}

    async def offer(to: str, mark: object) -> dict[str, Any]:
        payload: dict[str, Any] = {"from": "a", "to": to, "text": "t", "forwarded": True, "offer": mark}
        return decode_response(await mesh.nodes["u.b1"].answer("u.b0", encode_request("comm.file", payload)))

    assert await offer("s1", True) == {"ok": True}
    assert (await offer("s2", True)).items() >= unknown.items()
    assert (await offer("s1", "yes"))["code"] == "bad_request"
    assert mesh.asked == 0
