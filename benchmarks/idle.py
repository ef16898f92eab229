"""What a node costs while it has nothing to do."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import trio

from benchmarks.harness import cpu_s, memory_mib
from benchmarks.node_place import NodePlace, free_address
from benchmarks.place import add_copies
from sotbus.comm.session import membership
from sotbus.config.peers import Peer
from sotbus.testing import FakeInbound

HANDLES = 1000
LINKS = 20
SETTLE_S = 5.0
IDLE_S = 30.0
IDLE_TARGET_PERCENT = 1.0


def node(base: Path) -> bool:
    """A node with 20 links that are up and 1,000 handles in its registry, all of this box and live, and no mail.

    The peers are transports in this process. Their heartbeats are the usual ones, and the node looks after every
    handle's process, as it does for sessions that it watches.
    """
    from sotbus_zmq.transport import ZmqTransport

    from sotbus.config.key_file import KeyPair

    node, address = NodePlace(base, "hub"), free_address()
    key = node.configure("hub", address)
    keys = [KeyPair.new() for _ in range(LINKS)]
    for number, own in enumerate(keys):
        node.trust(f"box{number}", own.public, "linked")
    user, _, host = node.name.rpartition(".")
    peer = Peer(user, host, key, "hub", address)
    client_ = node.client("reader")
    add_copies(node.comm / "registry.json", membership.join(client_).handle, HANDLES - 1)

    async def measure(pid: int) -> tuple[float, dict[str, Any]]:
        inbounds = [FakeInbound() for _ in keys]
        async with trio.open_nursery() as nursery:
            for number, (own, inbound) in enumerate(zip(keys, inbounds, strict=True)):
                nursery.start_soon(ZmqTransport(f"{user}.box{number}", own, [peer]).serve, inbound)
            with trio.fail_after(20):
                while not all(inbound.peers for inbound in inbounds):
                    await trio.sleep(0.1)
            await trio.sleep(SETTLE_S)
            before, begun = cpu_s(pid), time.perf_counter()
            await trio.sleep(IDLE_S)
            used = 100 * (cpu_s(pid) - before) / (time.perf_counter() - begun)
            status = await trio.to_thread.run_sync(node.status)
            nursery.cancel_scope.cancel()
        return used, status

    with node.running() as pid:
        percent, status = trio.run(measure, pid)
        resident = memory_mib(pid)
    links = sum(one["up"] for one in status["links"])
    print(
        f"{links} links up, {HANDLES} handles of which it keeps {len(status['rows'])} live; {resident:.0f} MiB resident"
    )
    met = percent < IDLE_TARGET_PERCENT and links == LINKS
    shown = "met" if met else "MISSED"
    print(f"  idle node: {percent:.2f} % of a core (target: under {IDLE_TARGET_PERCENT:g} %) {shown}")
    return met


BENCHMARKS = (node,)
