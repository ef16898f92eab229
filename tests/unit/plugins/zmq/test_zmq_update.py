"""Another list of peers, another key, while links stand (SIGHUP): whole or not at all."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from sotbus_zmq.listener import Listener
from sotbus_zmq.serving import Serving
from sotbus_zmq.settings import ZmqSettings
from sotbus_zmq.transport import ZmqTransport
from sotbus_zmq.zap import Zap
from support.zmq_ends import PATIENT, PATIENT_S, Node, eventually, reserved, serving, until_down, until_up

from sotbus.api import BadRequest, BoxFacts, NotSentError, OutcomeUnknownError
from sotbus.config.key_file import KeyPair, create
from sotbus.config.peers import Peer
from sotbus.testing import FakeInbound
from sotbus.wire.kinds import Role


@pytest.fixture
def hub() -> Iterator[Node]:
    with reserved() as address:
        yield Node("ann", "hub", listens=address)


@pytest.fixture
def bob_end() -> Node:
    return Node("bob", "one")


@pytest.fixture
def eve_end() -> Node:
    return Node("eve", "two")


def update(transport: ZmqTransport, peers: list[Peer], key: KeyPair | None = None) -> None:
    """Another list of peers, and another key, as a reload of the node brings them."""
    transport._adopt(transport._validate(peers, key or transport._key), key)


async def test_a_new_peer_may_come_at_once_and_the_others_notice_nothing(
    hub: Node, bob_end: Node, eve_end: Node
) -> None:
    server = hub.to(bob_end.peer())
    async with serving(server) as inbound, serving(bob_end.to(hub.peer())), serving(eve_end.to(hub.peer())) as new:
        await until_up(inbound, bob_end.name)
        assert not server.reaches(eve_end.name)
        update(server, [bob_end.peer(Role.HUB), eve_end.peer()])
        assert server.reaches(eve_end.name)
        await until_up(inbound, eve_end.name)
        await until_up(new, hub.name)
        assert await server.request(eve_end.name, b"x", PATIENT_S) == b"x"
        assert inbound.changes == [("up", bob_end.name), ("up", eve_end.name)]
        assert server.peers[0].role == Role.HUB


async def test_a_new_peer_with_an_address_is_dialled(hub: Node, bob_end: Node, eve_end: Node) -> None:
    with reserved() as address:
        eve_end.listens = address
        server = hub.to(bob_end.peer())
        async with serving(server) as inbound, serving(eve_end.to(hub.peer(address=hub.listens))):
            update(server, [bob_end.peer(), eve_end.peer()])
            await until_up(inbound, eve_end.name)
            await eventually(lambda: "dialled" in server.statistics().peers[1].ways)


async def test_a_removed_peer_is_cut_off_at_once_told_why_and_does_not_come_back(
    hub: Node, bob_end: Node, eve_end: Node
) -> None:
    async def never(_peer: str, _request: bytes) -> bytes:
        await trio.sleep_forever()

    server, client = hub.to(bob_end.peer(), eve_end.peer()), bob_end.to(hub.peer())
    async with serving(server) as inbound, serving(client, FakeInbound(never)) as own, serving(eve_end.to(hub.peer())):
        await until_up(inbound, bob_end.name, eve_end.name)
        await until_up(own, hub.name)
        async with trio.open_nursery() as nursery:

            async def ask() -> None:
                with pytest.raises(OutcomeUnknownError, match="it was removed from the peers file"):
                    await server.request(bob_end.name, b"x", 30.0)

            nursery.start_soon(ask)
            await own.until(lambda asked: bool(asked.requests))
            update(server, [eve_end.peer()])
            assert bob_end.name not in inbound.peers
            assert not server.reaches(bob_end.name)
        await until_down(own, hub.name)
        await eventually(lambda: client.statistics().peers[0].failures.get("not on its list", 0) >= 2)
        assert client.statistics().peers[0].failures["bye"] == 1
        assert server.statistics().refused["unknown key"] >= 2
        with pytest.raises(NotSentError, match="this node's key is not in its peers file"):
            await client.request(hub.name, b"x", PATIENT_S)
        assert inbound.changes[-1] == ("down", bob_end.name)
        assert await server.request(eve_end.name, b"x", PATIENT_S) == b"x"


async def test_a_peer_that_was_dialled_and_is_removed_is_dialled_no_more(hub: Node, bob_end: Node) -> None:
    client = bob_end.to(hub.peer())
    async with serving(hub.to(bob_end.peer())) as theirs, serving(client) as own:
        await until_up(own, hub.name)
        update(client, [])
        assert own.changes == [("up", hub.name), ("down", hub.name)]
        await until_down(theirs, bob_end.name)
        connects = len(theirs.changes)
        await trio.sleep(0.3)  # longer than the longest pause between dials
        assert len(theirs.changes) == connects
        update(client, [hub.peer()])
        await until_up(own, hub.name)


async def test_an_empty_peer_list_refuses_every_connection(hub: Node, bob_end: Node) -> None:
    """The last key may be the one that is not to be trusted any more."""
    server, client = hub.to(bob_end.peer()), bob_end.to(hub.peer())
    async with serving(server) as inbound, serving(client):
        await until_up(inbound, bob_end.name)
        update(server, [])
        await eventually(lambda: client.statistics().peers[0].failures.get("not on its list", 0) >= 1)
        assert inbound.peers == set()


async def test_a_listener_that_starts_without_peers_admits_nobody_until_one_is_added(hub: Node, bob_end: Node) -> None:
    server = hub.to()
    client = bob_end.to(hub.peer())
    async with serving(server) as inbound, serving(client):
        await eventually(lambda: client.statistics().peers[0].failures.get("not on its list", 0) >= 1)
        assert inbound.peers == set()
        update(server, [bob_end.peer()])
        await until_up(inbound, bob_end.name)


async def test_a_peer_with_another_key_is_another_peer(hub: Node, bob_end: Node) -> None:
    server, client = hub.to(bob_end.peer()), bob_end.to(hub.peer())
    newer = replace(bob_end, key=KeyPair.new())
    async with serving(server) as inbound, serving(client) as own:
        await until_up(inbound, bob_end.name)
        update(server, [newer.peer()])
        await until_down(own, hub.name)
        async with serving(newer.to(hub.peer())) as new:
            await until_up(new, hub.name)
            assert await server.request(bob_end.name, b"x", PATIENT_S) == b"x"
            assert new.requests == [(hub.name, b"x")]


async def test_an_invalid_peer_list_changes_nothing(hub: Node, bob_end: Node, eve_end: Node) -> None:
    server = hub.to(bob_end.peer())
    async with serving(server) as inbound, serving(bob_end.to(hub.peer())):
        await until_up(inbound, bob_end.name)
        newer = KeyPair.new()
        for wrong in (
            [eve_end.peer(), replace(eve_end, user="x").peer()],
            [eve_end.peer(), Peer("ann", "hub", "0" * 40)],
            [eve_end.peer(), replace(bob_end, key=newer).peer()],
        ):
            with pytest.raises(BadRequest):
                update(server, wrong, newer)
        assert server.peers == (bob_end.peer(),)
        assert await server.request(bob_end.name, b"x", PATIENT_S) == b"x"
        assert inbound.changes == [("up", bob_end.name)]


async def test_a_new_key_of_a_listener_takes_the_place_of_the_old_on_the_same_address(
    hub: Node, bob_end: Node, eve_end: Node
) -> None:
    server, client = hub.to(bob_end.peer()), bob_end.to(hub.peer())
    async with serving(server) as inbound, serving(client) as own:
        await until_up(inbound, bob_end.name)
        await until_up(own, hub.name)
        newer = replace(hub, key=KeyPair.new())
        update(server, [bob_end.peer(), eve_end.peer()], newer.key)
        await until_down(own, hub.name)
        await eventually(lambda: client.statistics().peers[0].failures.get("wrong server key", 0) >= 1)
        assert server.statistics().listening == hub.listens
        update(client, [newer.peer()])
        await until_up(own, hub.name)
        assert await server.request(bob_end.name, b"x", PATIENT_S) == b"x"
        async with serving(eve_end.to(newer.peer())) as late:
            await until_up(late, hub.name)


async def test_a_new_key_that_comes_before_the_listener_has_begun_is_taken(
    hub: Node, bob_end: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = hub.to(bob_end.peer())
    newer = replace(hub, key=KeyPair.new())
    begin = server._begin

    def begin_and_update(serving: Serving, zap: Zap, listener: Listener | None) -> None:
        begin(serving, zap, listener)
        update(server, [bob_end.peer()], newer.key)

    monkeypatch.setattr(server, "_begin", begin_and_update)
    async with serving(server), serving(bob_end.to(newer.peer())) as own:
        await until_up(own, hub.name)


async def test_a_dialler_reconnects_to_every_peer_with_its_new_key(hub: Node, bob_end: Node) -> None:
    server, client = hub.to(bob_end.peer()), bob_end.to(hub.peer())
    async with serving(server) as inbound, serving(client) as own:
        await until_up(own, hub.name)
        newer = replace(bob_end, key=KeyPair.new())
        update(client, [hub.peer()], newer.key)
        await until_down(own, hub.name)
        await eventually(lambda: client.statistics().peers[0].failures.get("not on its list", 0) >= 1)
        update(server, [newer.peer()])
        await until_up(own, hub.name)
        await until_up(inbound, bob_end.name)


@pytest.mark.never_rerun
async def test_reloading_the_same_key_closes_no_connection(hub: Node, bob_end: Node) -> None:
    client = bob_end.to(hub.peer())
    async with serving(hub.to(bob_end.peer())), serving(client) as own:
        await until_up(own, hub.name)
        update(client, [hub.peer()], KeyPair(bob_end.key.public, bob_end.key.secret))
        assert await client.request(hub.name, b"x", PATIENT_S) == b"x"
        assert own.changes == [("up", hub.name)]


async def test_the_peer_list_can_change_while_not_serving(hub: Node, bob_end: Node) -> None:
    client = bob_end.to()
    update(client, [hub.peer()])
    async with serving(hub.to(bob_end.peer())), serving(client) as own:
        await until_up(own, hub.name)


async def test_a_node_without_key_and_peers_waits_for_both(hub: Node, bob_end: Node) -> None:
    client = ZmqTransport(bob_end.name, None, (), PATIENT)
    inbound = FakeInbound()
    async with serving(hub.to(bob_end.peer())), trio.open_nursery() as nursery:
        nursery.start_soon(client.serve, inbound)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(BadRequest, match="no key"):
            update(client, [hub.peer()])
        update(client, [hub.peer()], bob_end.key)
        await until_up(inbound, hub.name)
        assert await client.request(hub.name, b"x", PATIENT_S) == b"x"
        nursery.cancel_scope.cancel()


def facts(folder: Path, peers: tuple[Peer, ...] = (), settings: object = None) -> BoxFacts:
    return BoxFacts("one", "bob", None, "/comm", settings, peers, str(folder), f"{folder}/one.key")


async def test_a_reload_rereads_the_key_file_and_validates_before_applying(
    hub: Node, bob_end: Node, tmp_path: Path
) -> None:
    folder = tmp_path / "sotbus"
    box = facts(folder, (hub.peer(),), PATIENT)
    with pytest.raises(BadRequest, match=r"the key file .* does not exist"):
        ZmqTransport.of(box)
    create(f"{folder}/one.key", lambda: bob_end.key)
    client = ZmqTransport.of(box)
    assert client.name == bob_end.name
    server = hub.to(bob_end.peer())
    async with serving(server), serving(client) as own:
        await until_up(own, hub.name)
        newer = KeyPair.new()
        create(f"{folder}/one.key", lambda: newer, replace=True)
        (folder / "one.key").chmod(0o644)
        with pytest.raises(BadRequest, match="others may have read it"):
            client.prepare(box)
        assert own.changes == [("up", hub.name)]
        (folder / "one.key").chmod(0o600)
        take_on = client.prepare(box)
        assert await client.request(hub.name, b"x", PATIENT_S) == b"x"
        update(server, [replace(bob_end, key=newer).peer()])
        take_on()
        await until_down(own, hub.name)
        await until_up(own, hub.name)


def test_a_box_without_peers_needs_no_key_and_has_no_listener(tmp_path: Path) -> None:
    client = ZmqTransport.of(facts(tmp_path))
    assert client.peers == ()
    assert client.settings == ZmqSettings()
    with pytest.raises(BadRequest, match=r"the key file .* does not exist"):
        ZmqTransport.of(facts(tmp_path, (), ZmqSettings(listen="tcp://127.0.0.1:0")))
