"""Addresses across nodes: a send over a link, and a bare name over many peers."""

from __future__ import annotations

import logging
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

import trio

from benchmarks.harness import RegressionLimit, at_most, in_blocks, ms, ratio, sized
from benchmarks.node_place import USER, NodePlace, filing, free_address, must, sending
from benchmarks.recipient import recipient
from sotbus.client.connection import encode
from sotbus.config.key_file import KeyPair
from sotbus.config.peers import Peer
from sotbus.package import __version__
from sotbus.wire import link_frames

TEXT = "x" * 200
SEND_ROUNDS = sized(500, 3)
EXPLICIT_LIMIT = RegressionLimit(1.5)
CACHED_TARGET = 1.1

PEERS = sized(20, 2)
DELAY_S = 0.05
LOOKUP_ROUNDS = sized(40, 2)
LOOKUP_TARGET = 1.5

TALK = 'allow = ["send", "reply", "list"]'


def sends(base: Path) -> None:
    """A send to ``id@node`` and to a cached bare ID, beside ``comm.file`` from the same node over the same link."""
    address = free_address()
    hub, linked = NodePlace(base, "hub"), NodePlace(base, "linked")
    hub_key, linked_key = hub.configure("hub", address), linked.configure("hub")
    hub.trust("linked", linked_key, "linked", more=TALK)
    linked.trust("hub", hub_key, "hub", address, more=f'{TALK}\nhold = "off"')  # held.backlog has the cost of holding
    with ExitStack() as stack:
        pids = [stack.enter_context(hub.running()), stack.enter_context(linked.running(links=1))]
        (reader, far), numbers = stack.enter_context(recipient(hub)), count()
        linked.register()
        agents, sock = stack.enter_context(linked.connect_agent()), stack.enter_context(linked.connect())
        sides = {
            "file": partial(must, sock, filing(reader, TEXT)),
            "with ID": lambda: must(sock, filing(reader, TEXT, f"bench-{next(numbers)}")),
            "explicit": partial(must, agents, sending(far, TEXT)),
            "cached": partial(must, agents, sending(far.partition("@")[0], TEXT)),
        }
        wall = in_blocks(sides, SEND_ROUNDS, pids)
    print(f"comm.file: {ms(wall['file'])}; with a message ID: {ms(wall['with ID'])}")
    print(f"id@node: {ms(wall['explicit'])}; cached bare ID: {ms(wall['cached'])}")
    print(f"  id@node / comm.file with a message ID: {ratio(wall['explicit'], wall['with ID']):.2f} x")
    at_most("id@node / comm.file", ratio(wall["explicit"], wall["file"]), EXPLICIT_LIMIT)
    at_most("cached bare ID / id@node", ratio(wall["cached"], wall["explicit"]), CACHED_TARGET)


class SlowPeer:
    """Answers each request after ``DELAY_S``; the first peer lists the service ``guard``."""

    def __init__(self, number: int) -> None:
        self.host, self.key = f"peer{number}", KeyPair.new()
        row = {"kind": "service", "address": f"guard@{USER}.{self.host}", "label": "", "live": True, "parked": False}
        rows = [row] if number == 0 else []
        self._response = link_frames.encode_response({"ok": True, "version": __version__, "recipients": rows})

    async def answer(self, _peer: str, _request: bytes) -> bytes:
        await trio.sleep(DELAY_S)
        return self._response

    def up(self, peer: str) -> None:
        pass

    down = up


def lookups(base: Path) -> None:
    """A bare name on a node with 20 slow peers, beside a node with one. The peers are transports in this process."""
    from sotbus_zmq.transport import ZmqTransport

    logging.getLogger("sotbus.zmq").addHandler(logging.NullHandler())  # they dial before the nodes listen
    peers = [SlowPeer(number) for number in range(PEERS)]
    places = {NodePlace(base, "one"): peers[:1], NodePlace(base, "many"): peers}
    dials: dict[SlowPeer, list[Peer]] = {peer: [] for peer in peers}
    for place, own in places.items():
        address = free_address()
        key = place.configure(place.host, address)
        for peer in own:
            place.trust(peer.host, peer.key.public, "peer", more=TALK)
            dials[peer].append(Peer(USER, place.host, key, "peer", address))

    def measure() -> list[list[float]]:
        frame = encode(1, "resolve", {"to": "guard"})
        with ExitStack() as stack:
            pids = [stack.enter_context(place.running(links=len(own))) for place, own in places.items()]
            sides = {place.host: partial(must, stack.enter_context(place.connect_agent()), frame) for place in places}
            assert all("destination" in side()["resolution"] for side in sides.values())
            return list(in_blocks(sides, LOOKUP_ROUNDS, pids).values())

    async def main() -> list[list[float]]:
        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(ZmqTransport(f"{USER}.{peer.host}", peer.key, dials[peer]).serve, peer)
            wall = await trio.to_thread.run_sync(measure)
            nursery.cancel_scope.cancel()
        return wall

    one, many = trio.run(main)
    print(f"1 peer: {ms(one)}; {PEERS} peers: {ms(many)}")
    at_most(f"{PEERS} peers / 1 peer", ratio(many, one), LOOKUP_TARGET)


BENCHMARKS = (sends, lookups)
