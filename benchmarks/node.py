"""The node: one filing over a link, and many clients of one mailbox.

Each node is ``sotbus serve`` in a process of its own (:mod:`benchmarks.node_place`). A filing with a message ID, which
is filed once however often it is asked, costs the commit of its intent beside the sync of its line.
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from pathlib import Path

import trio

from benchmarks import brokers
from benchmarks.awaited import awaited_in_blocks
from benchmarks.harness import RegressionLimit, at_least, at_most, ms, ratio, sized, skip, until_idle
from benchmarks.node_place import START_S, NodePlace, filing, free_address, must, sending
from benchmarks.place import client
from benchmarks.recipient import recipient
from benchmarks.rival import Rival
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
JETSTREAM_LIMIT = RegressionLimit(1.0)
ADDRESSED_LIMIT = RegressionLimit(0.55)
JETSTREAM, REDIS = "NATS JetStream", "Redis Streams"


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
    """64 connections, each with one message under way for the same mailbox; beside one connection, and brokers.

    All the clients are one thread of this process, and the brokers' are the same loop (:mod:`benchmarks.brokers`). The
    targets are for ``comm.file`` without a message ID, as a broker's message has none. The rate with IDs is stated
    beside it, and a session's ``send`` to an address has a regression limit.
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
        sides: dict[str, Callable[[], float | None]] = {
            "one": partial(of_node, sockets[:1], lambda *_: plain),
            "with IDs": partial(of_node, sockets, lambda *_: filing(to, TEXT, f"many-{next(numbers)}")),
            "addressed": partial(of_node, agents, lambda *_: addressed),
            "node": partial(of_node, sockets, lambda *_: plain),
        }
        for name, find, start, needs in (
            (JETSTREAM, brokers.nats_server, _start_jetstream, "nats-server 2.10 or later on the path"),
            (REDIS, brokers.redis_server, _start_redis, "redis-server on the path"),
        ):
            folder = Path(tempfile.mkdtemp(dir=base))
            rival = stack.enter_context(closing(Rival(name, folder / "server.log")))
            program = rival.attempt(find)
            if program is None and not rival.has_failed:
                skip(name, needs)
            elif program and (measure := rival.attempt(partial(start, program, folder, rival.stack))):
                sides[name] = partial(rival.attempt, measure)
        _compared(node, pid, sides)


def _start_jetstream(program: str, folder: Path, stack: ExitStack) -> Callable[[], float]:
    sockets = stack.enter_context(brokers.jetstream(program, folder, CLIENTS))
    published = [brokers.jetstream_message(own, TEXT.encode()) for own in range(CLIENTS)]
    return partial(brokers.load, sockets, lambda own, _: published[own], brokers.of_jetstream, SECONDS)


def _start_redis(program: str, folder: Path, stack: ExitStack) -> Callable[[], float]:
    sockets = stack.enter_context(brokers.redis(program, folder, CLIENTS))
    added = brokers.redis_message(TEXT.encode())
    return partial(brokers.load, sockets, lambda *_: added, brokers.of_redis, SECONDS)


def _compared(node: NodePlace, pid: int, sides: dict[str, Callable[[], float | None]]) -> None:
    """Measure the sides alternately, each from an idle node, and compare their medians. A failed broker gives None."""
    rates: dict[str, list[float]] = {name: [] for name in sides}
    counted = dict.fromkeys(("node", "with IDs"), (0, 0))
    for number in range(ROUNDS + 1):
        for name, side in sides.items():
            before = node.syncs()
            until_idle(pid)
            rate = side()
            after = node.syncs()
            if rate is None:
                rates.pop(name, None)
            elif number:  # the first is uncounted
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
    for name in (JETSTREAM, REDIS):
        if theirs := middle.get(name):
            ratios = f"the node {middle['node'] / theirs:.2f} x, to an address {middle['addressed'] / theirs:.2f} x"
            print(f"{name}, {CLIENTS} clients: {theirs:.0f} messages/s; {ratios}")
    if theirs := middle.get(JETSTREAM):
        at_least(f"the node / {JETSTREAM}", middle["node"] / theirs, JETSTREAM_LIMIT)
        at_least(f"to an address / {JETSTREAM}", middle["addressed"] / theirs, ADDRESSED_LIMIT)


BENCHMARKS = (link, many)
