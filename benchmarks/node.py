"""The node: one filing over a link, and many clients of one mailbox.

Each node is ``sotbus serve`` in a process of its own (:mod:`benchmarks.node_place`). A filing with a message ID, which
is filed once however often it is asked, costs the commit of its intent beside the sync of its line.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

import trio

from benchmarks import brokers
from benchmarks.awaited import awaited_in_blocks
from benchmarks.harness import RegressionLimit, at_least, at_most, ms, ratio, sized, until_idle
from benchmarks.node_place import START_S, NodePlace, filing, free_address, must, sending
from benchmarks.place import client
from benchmarks.recipient import recipient
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox
from sotbus.config.peers import Peer
from sotbus.plugin.link_delivery import LinkDelivery
from sotbus.protocols import Filing
from sotbus.testing import FakeInbound

TEXT = "x" * 200

LINK_ROUNDS = sized(500, 3)
LINK_LIMIT = RegressionLimit(7.0)

CLIENTS = 64
SECONDS = sized(1.0, 0.02)
ROUNDS = sized(5, 1)
MANY_LIMIT = RegressionLimit(3.2)
LINES_PER_SYNC = 10.0


# ---- one filing over a link


def link(base: Path) -> None:
    """A ``comm.file`` over a loopback link with CURVE, up to the answer after the sync; beside ``Outbox.send``.

    Asked straight over the link, by a link delivery in this process: as sot-comm specifies it, which is judged, and
    with a message ID. And from a client's connection to the socket of a linked box's node, which looks at its own
    folder first and hands the message to the hub.
    """
    from sotbus_zmq.transport import ZmqTransport

    from sotbus.config.key_file import KeyPair

    address, own = free_address(), KeyPair.new()
    hub, linked = NodePlace(base, "hub"), NodePlace(base, "linked")
    hub_key, linked_key = hub.configure("hub", address), linked.configure("hub")
    hub.trust("linked", linked_key, "linked")
    hub.trust("bench", own.public, "linked")
    linked.trust("hub", hub_key, "hub", address)
    user, _, host = hub.name.rpartition(".")
    peer = Peer(user, host, hub_key, "hub", address)

    sender = client(base, "alpha")
    join.join(sender)
    near = join.join(client(base, "beta")).handle
    outbox = Outbox(sender)

    async def measure(far: str, pids: tuple[int, int]) -> dict[str, list[float]]:
        delivery = LinkDelivery(ZmqTransport(f"{user}.bench", own, [peer]))
        inbound, numbers = FakeInbound(), count()

        async def file(message_id: str | None) -> None:
            await delivery.deliver(Filing("bench", far, "daemon", TEXT, False, message_id, hub.name), START_S)

        with linked.connect() as sock:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(delivery.serve, inbound)
                with trio.fail_after(START_S):
                    while hub.name not in inbound.peers:
                        await trio.sleep(0.02)
                sides = {
                    "send": partial(outbox.send, near, TEXT),
                    "link": partial(file, None),
                    "with ID": lambda: file(f"link-{next(numbers)}"),
                    "socket": partial(must, sock, filing(far, TEXT)),
                }
                wall = await awaited_in_blocks(sides, LINK_ROUNDS, pids)
                nursery.cancel_scope.cancel()
        return wall

    with hub.running() as hub_pid, linked.running(links=1) as linked_pid, recipient(hub) as far:
        wall = trio.run(measure, far.handle, (hub_pid, linked_pid))
    print(f"Outbox.send: {ms(wall['send'])}; comm.file over the link: {ms(wall['link'])}")
    for side, words in (("with ID", "with a message ID"), ("socket", "by the linked box's socket")):
        print(f"  {words}: {ms(wall[side])}, {ratio(wall[side], wall['send']):.2f} x")
    at_most("over the link / durable send", ratio(wall["link"], wall["send"]), LINK_LIMIT)


# ---- many clients of one mailbox


def many(base: Path) -> None:
    """64 connections, each with one message under way for the same mailbox; beside one connection.

    All the clients are one thread of this process. The limits are for ``comm.file`` without a message ID. The rates
    with IDs, and of a session's ``send`` to an address, are stated beside it.
    """
    node = NodePlace(base, "hub")
    node.configure("hub")
    numbers = count()
    with ExitStack() as stack:
        pid = stack.enter_context(node.running())
        to, address = stack.enter_context(recipient(node))
        plain, addressed = filing(to, TEXT), sending(address, TEXT)
        node.register()
        sockets = [stack.enter_context(node.connect()) for _ in range(CLIENTS)]
        agents = [stack.enter_context(node.connect_agent()) for _ in range(CLIENTS)]
        of_node = partial(brokers.load, answered=brokers.of_node, seconds=SECONDS)
        sides: dict[str, Callable[[], float]] = {
            "one": partial(of_node, sockets[:1], lambda *_: plain),
            "with IDs": partial(of_node, sockets, lambda *_: filing(to, TEXT, f"many-{next(numbers)}")),
            "addressed": partial(of_node, agents, lambda *_: addressed),
            "node": partial(of_node, sockets, lambda *_: plain),
        }
        _compared(node, pid, sides)


def _compared(node: NodePlace, pid: int, sides: dict[str, Callable[[], float]]) -> None:
    """Measure the sides alternately, each from an idle node, and compare their medians."""
    rates: dict[str, list[float]] = {name: [] for name in sides}
    counted = dict.fromkeys(("node", "with IDs"), (0, 0))
    for number in range(ROUNDS + 1):
        for name, side in sides.items():
            before = node.syncs()
            until_idle(pid)
            rate = side()
            after = node.syncs()
            if number:  # the first is uncounted
                rates[name].append(rate)
            if name in counted:
                lines, syncs = counted[name]
                counted[name] = lines + after[0] - before[0], syncs + after[1] - before[1]
    middle = {name: statistics.median(each) for name, each in rates.items()}
    print(f"one client: {middle['one']:.0f} messages/s; {CLIENTS} clients: {middle['node']:.0f} messages/s")
    print(
        f"  with message IDs: {middle['with IDs']:.0f} messages/s; to an address: {middle['addressed']:.0f} messages/s"
    )
    at_least(f"{CLIENTS} clients / one", middle["node"] / middle["one"], MANY_LIMIT)
    for name, words in (("node", "messages / sync"), ("with IDs", "with message IDs, messages / sync or commit")):
        lines, syncs = counted[name]
        at_least(words, lines / syncs, LINES_PER_SYNC)


BENCHMARKS = (link, many)
