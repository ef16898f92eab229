"""A node under what it must not mind: frames of nobody's making, many clients at once, a mailbox that stands still."""

from __future__ import annotations

import random
import select
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from support.hostile import garbage
from support.node_world import NodeProcess, NodeWorld, Wire, request
from support.world import until

from sotbus.folder.lock import managers
from sotbus.plugin.defaults import shared_files

pytestmark = pytest.mark.never_rerun

CLIENTS = 200
MORE_MEMORY = 24 << 20
"""What a node may have more after the fuzzing than before, in bytes."""


@pytest.fixture
def node(nodes: NodeWorld) -> NodeProcess:
    nodes.join("a", "b")
    return nodes.serve()


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096


def open_files(pid: int) -> int:
    """Count a node's descriptors, except those of ``messages.db``, which it opens after its first minute."""
    count = 0
    for path in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            count += not path.readlink().name.startswith("messages.db")
    return count


def fuzz(nodes: NodeWorld, node: NodeProcess, connections: int, seed: int) -> None:
    """Send garbage on connections that come and go, while a good client is served."""
    chance = random.Random(seed)
    count = 0
    with Wire(str(nodes.socket)) as good:
        good.greet()
        while count < connections:
            for _ in range(20):
                count += 1
                with Wire(str(nodes.socket)) as bad:
                    try:
                        bad.say(garbage(chance))
                    except OSError:
                        continue  # it was cut off in the middle
            assert good.ask("comm.file", {"from": "a", "to": "b", "text": str(count)}) == {"ok": True}


@pytest.mark.parametrize("connections", [600, pytest.param(10_000, marks=pytest.mark.slow)])
def test_garbage_on_the_wire_ends_its_own_connections_and_costs_nothing(
    nodes: NodeWorld, node: NodeProcess, connections: int
) -> None:
    fuzz(nodes, node, 200, 0)
    before, files = resident_bytes(node.pid), open_files(node.pid)
    fuzz(nodes, node, connections, 1)
    until(lambda: open_files(node.pid) <= files)
    assert resident_bytes(node.pid) < before + MORE_MEMORY
    assert node.process.poll() is None
    assert node.events("client failed") == []


def test_two_hundred_clients_at_once_are_each_answered_and_filed_once(nodes: NodeWorld, node: NodeProcess) -> None:
    answers: dict[int, object] = {}

    def client(number: int) -> None:
        with Wire(str(nodes.socket)) as wire:
            answers[number] = wire.greet().ask("comm.file", {"from": "a", "to": "b", "text": f"number {number}"})

    together(client)
    assert answers == {number: {"ok": True} for number in range(CLIENTS)}
    lines = nodes.inbox("b").read_text().splitlines()
    assert len(lines) == CLIENTS
    assert all(sum(f'"number {number}"' in line for line in lines) == 1 for number in range(CLIENTS))
    with Wire(str(nodes.socket)) as wire:
        wire.greet()
        until(lambda: wire.ask("sotbus.status", {})["status"]["mailboxes"]["lines"] == CLIENTS)
        mail = wire.ask("sotbus.status", {})["status"]["mailboxes"]
    assert mail["syncs"] < CLIENTS


def together(work: Callable[[int], None]) -> None:
    threads = [threading.Thread(target=work, args=(number,)) for number in range(CLIENTS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)


@pytest.mark.slow
def test_a_stalled_mailbox_blocks_no_other_mailbox_or_query(nodes: NodeWorld) -> None:
    """Another process holds one inbox's lock; what waits for it is answered at its bound, and nobody else waits."""
    nodes.join("a", "b")
    nodes.serve(env={"SOT_INBOX_LOCK_WAIT_SECS": "6"})  # longer than a busy machine needs for all the others
    with (
        managers.acquire(shared_files, nodes.folder.inbox_lock("b"), exclusive=True, bound_s=0, polling=False),
        Wire(str(nodes.socket)) as stuck,
        Wire(str(nodes.socket)) as free,
    ):
        stuck.greet().say(request(1, "comm.file", {"from": "a", "to": "b", "text": "waits"}))
        free.greet()
        for number in range(20):
            assert free.ask("comm.file", {"from": "b", "to": "a", "text": str(number)}, number) == {"ok": True}
            assert free.ask("sotbus.status", {}, number)["ok"]
        assert not select.select([stuck.sock], [], [], 0)[0], "the others were answered while it still waited"
        heard = stuck.hear()
    assert heard is not None
    assert heard["payload"]["code"] == "file_failed"
    assert "the inbox lock for @b" in heard["payload"]["error"]
    assert not nodes.inbox("b").read_text()
