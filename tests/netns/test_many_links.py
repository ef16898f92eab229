"""One hub with many links and many clients: an hour's worth of reconnects, and what it costs the hub that stays."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest
import trio
from support.node_hub import ask_to_file, make_hub
from support.node_world import NodeProcess, NodeWorld, Wire
from support.world import until
from support.zmq_ends import Node, reserved, serving, until_up

pytestmark = pytest.mark.lab

LINKS = 50
CLIENTS = 200

AN_HOUR = 120
"""Reconnects of a link that waits the longest wait, 30 s, each time. After half of them the hub has what it keeps."""

ATTEMPTS = 5
"""On a busy machine, the hub may stand still for so long that it refuses a message. Its ID makes a retry safe."""

MORE_MEMORY = 10 << 20
"""How many bytes the hub may grow by during the other sixty. It usually grows by a third of this."""

READ_EVERY = 10
"""Reconnects of each link between two polls. The hub parses unread mail to decide on a wake, so a backlog adds to its
memory, by an amount that depends on timing."""

LATE_FILES = 4
"""Files that the hub opens at their first use, which may be late, and keeps: the message index, a session's process."""

GOODBYE = "it disconnected: its node is stopping"
"""It has a tenth of a second to go out, and not every one of fifty ends on a busy machine gets to it."""


class Hub:
    """The hub's process from outside, while nobody uses it."""

    def __init__(self, nodes: NodeWorld, process: NodeProcess) -> None:
        self._nodes = nodes
        until(lambda: nodes.state()["clients"] == 1)
        self._proc = Path(f"/proc/{process.pid}")
        self.tasks, self.files = self._tasks(), self._files()

    def until_at_rest(self) -> None:
        """Until it has no more tasks and open files than it had, but for those that it keeps."""
        until(lambda: self._tasks() <= self.tasks and self._files() <= self.files + LATE_FILES)

    def memory(self) -> int:
        """Resident bytes (proc_pid_statm(5))."""
        return int((self._proc / "statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

    def _tasks(self) -> int:
        return int(self._nodes.state()["tasks"])

    def _files(self) -> int:
        return len(list((self._proc / "fd").iterdir()))


def clients(nodes: NodeWorld) -> None:
    """So many clients at once, each with a connection and a message of its own."""
    answers: list[object] = []

    def client(number: int) -> None:
        with Wire(str(nodes.socket)) as wire:
            answers.append(wire.greet().ask("comm.file", {"from": "a", "to": "a", "text": f"client {number}"}))

    threads = [threading.Thread(target=client, args=(number,)) for number in range(CLIENTS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert answers == [{"ok": True}] * CLIENTS


@pytest.mark.parametrize("reconnects", [20, pytest.param(AN_HOUR, marks=pytest.mark.slow)])
def test_reconnects_and_two_hundred_clients_leave_nothing_behind(nodes: NodeWorld, reconnects: int) -> None:
    ends = [Node("ann", f"box{number}") for number in range(LINKS)]
    with reserved() as address:
        peer = make_hub(nodes, address, ends)
        nodes.join("a")
        node = nodes.serve()

        async def come_and_go(end: Node, times: range) -> None:
            for number in times:
                transport = end.to(peer)
                async with serving(transport) as inbound:
                    await until_up(inbound, peer.name)
                    for _ in range(ATTEMPTS):
                        if (answer := await ask_to_file(transport, peer, "a", f"{end.name}, {number}")).get("ok"):
                            break
                    assert answer == {"ok": True}

        async def all_links(times: range) -> None:
            async with trio.open_nursery() as nursery:
                for end in ends:
                    nursery.start_soon(come_and_go, end, times)

        def reconnect(start: int, stop: int) -> None:
            for first in range(start, stop, READ_EVERY):
                trio.run(all_links, range(first, first + READ_EVERY))
                assert nodes.sotbus("a", "poll").returncode == 0

        clients(nodes)
        hub = Hub(nodes, node)
        reconnect(0, reconnects // 2)
        hub.until_at_rest()
        before = hub.memory()
        reconnect(reconnects // 2, reconnects)
        clients(nodes)
        hub.until_at_rest()
        after = hub.memory()
        links = nodes.state()["links"]
        assert {GOODBYE} <= {link["why"] for link in links} <= {GOODBYE, "the connection was closed"}
        assert all(link["taken_per_s"] > 0 for link in links)
        assert any(link["round_trip_s"] for link in links)  # one that goes soon may not have been asked
        print(f"\n{LINKS} links, {reconnects} reconnects of each: {before / 2**20:.1f}, then {after / 2**20:.1f} MiB")
        if reconnects == AN_HOUR:
            assert after < before + MORE_MEMORY
        texts = [line["msg"] for line in nodes.lines("a")]
        assert len(texts) == LINKS * reconnects + 2 * CLIENTS
        assert len(set(texts)) == LINKS * reconnects + CLIENTS
