"""A node whose comm folder lies on a file system that stands still: who else is served meanwhile, and what is said."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from faults.faultfs import MountedFaultFS
from support.node_hub import ask_to_file, make_hub
from support.node_world import NodeWorld
from support.zmq_ends import Node, reserved, serving, until_up

from sotbus.comm import Folder
from sotbus.config.peers import Peer

pytestmark = [pytest.mark.faults, pytest.mark.slow]

STANDS_STILL_S = 16.0
WHOLE_MINUTE_S = 60.0


@pytest.fixture
def nodes(tmp_path: Path, faultfs: MountedFaultFS) -> Iterator[NodeWorld]:
    world = NodeWorld(tmp_path)
    world.home = faultfs.mount / "comm"
    world.folder = Folder(str(world.home))
    yield world
    world.close()


def test_a_hung_inbox_sync_blocks_no_other_mailbox_or_query(nodes: NodeWorld, faultfs: MountedFaultFS) -> None:
    nodes.join("a", "b")
    node = nodes.serve()
    with nodes.wire() as stuck, nodes.wire() as free:
        free.greet()
        assert free.ask("comm.file", {"from": "a", "to": "b", "text": "before"}) == {"ok": True}
        faultfs.inject({"op": "fsync", "path": "*/inbox/b.jsonl", "sleep_s": STANDS_STILL_S, "times": 1})
        stuck.greet()
        stuck.ask_later("comm.file", {"from": "a", "to": "b", "text": "stands still"})
        for number in range(10):  # a request that waited for that sync would pass its own deadline and fail
            assert free.ask("comm.file", {"from": "b", "to": "a", "text": str(number)}, number) == {"ok": True}
            assert free.ask("sotbus.status", {}, number)["ok"]
            if number == 4:
                heard = stuck.hear()
    assert heard is not None
    assert heard["payload"]["code"] == "file_failed"
    assert heard["payload"]["outcome_unknown"] is True
    assert node.process.poll() is None
    assert [line["msg"] for line in nodes.lines("a")] == [str(number) for number in range(10)]


@pytest.mark.lab  # for its length
def test_a_folder_hung_for_a_minute_blocks_no_link_or_query(nodes: NodeWorld, faultfs: MountedFaultFS) -> None:
    """Its whole file system hangs, as a hard mount does whose server is away."""
    end = Node("ann", "far")

    async def test(hub: Peer) -> None:
        transport = end.to(hub)
        async with serving(transport) as inbound, trio.open_nursery() as nursery:
            await until_up(inbound, hub.name)
            assert await ask_to_file(transport, hub, "a", "before") == {"ok": True}
            answers: dict[str, dict[str, object]] = {}

            async def ask(text: str) -> None:
                answers[text] = await ask_to_file(transport, hub, "a", text)

            os.kill(faultfs.pid, signal.SIGSTOP)
            try:
                over = trio.current_time() + WHOLE_MINUTE_S
                nursery.start_soon(ask, "stands still")
                await trio.sleep(1)
                nursery.start_soon(ask, "later")  # when what was seen of the folder is not recent any more
                with trio.CancelScope(deadline=over):
                    while True:
                        status = await trio.to_thread.run_sync(nodes.state)
                        assert status["links"][0]["up"]
                        await trio.sleep(0.25)
            finally:
                os.kill(faultfs.pid, signal.SIGCONT)
            assert inbound.changes == [("up", hub.name)]
            assert set(answers) == {"stands still", "later"}, "nothing was said of a filing that stands still"
            assert all("error" in answer for answer in answers.values()), answers

            async def filed_again() -> bool:
                return await ask_to_file(transport, hub, "a", "stands still") == {"ok": True}

            with trio.fail_after(20):
                while not await filed_again():
                    await trio.sleep(0.5)
        lines = [line["msg"] for line in nodes.lines("a")]
        assert lines == ["before", "stands still"]

    nodes.join("a")
    with reserved() as address:
        hub = make_hub(nodes, address, [end])
        nodes.serve()
        trio.run(test, hub)
