"""``open_bus()`` in a session that has not joined, against a real node."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

import sotbus
from sotbus import aio, sync
from sotbus.errors import NotJoined, Refused
from sotbus.testing import PrivateBus, private_bus

WAIT_S = 30


@pytest.fixture
def box() -> Iterator[PrivateBus]:
    with private_bus(host="rig") as private:
        yield private


@pytest.fixture
def requests(box: PrivateBus) -> Iterator[list[sync.Message]]:
    """The requests that the service ``stage`` has handled."""
    handled: list[sync.Message] = []

    def handle(request: sync.Message) -> str:
        handled.append(request)
        return f"done {len(handled)}"

    with sync.open_bus("stage", expertise=["motors"]) as stage:
        serving = threading.Thread(target=stage.serve, args=(handle,))
        serving.start()
        yield handled
    serving.join()


def test_an_unjoined_bus_asks_and_leaves_no_files(box: PrivateBus, requests: list[sync.Message]) -> None:
    with sync.open_bus() as bus:
        reply = bus.ask("stage", "move 3", WAIT_S, key="run-7")
        assert reply.text == "done 1"
        assert bus.receipt(reply.re).state == "replied"
        assert bus.resolve("stage").live
        assert "stage@" in " ".join(found.address for found in bus.recipients(topic="motors"))
        assert bus.send("@stage", "by handle").id
        assert [outcome.error for outcome in bus.publish("motors", "to all")] == [None]
        assert [outcome.reply.text for outcome in bus.gather("motors", "where", WAIT_S)] == ["done 4"]
        assert [agent.handle for agent in bus.list()] == ["stage"]
        with pytest.raises(NotJoined):
            reply.reply("thanks")
        with pytest.raises(NotJoined):
            next(bus.messages(0))
    with sync.open_bus() as bus:
        assert bus.ask("stage", "move 3", WAIT_S, key="run-7").text == "done 1"
    assert len(requests) == 4
    assert all(request.sender.startswith("script · anon@") for request in requests)
    assert [path.name for path in Path(box.comm_home, "self").glob("*.txt")] == ["rig.program.stage.txt"]


def test_an_unjoined_bus_asks_with_asyncio_and_trio(requests: list[sync.Message]) -> None:
    async def ask(module: object) -> str:
        async with module.open_bus() as bus:
            reply = await bus.ask("stage", "move 3", wait_s=WAIT_S)
            return reply.text

    assert asyncio.run(ask(aio)) == "done 1"
    assert trio.run(ask, sotbus) == "done 2"


def test_an_unjoined_bus_gets_no_receipt_for_a_sessions_message(requests: list[sync.Message]) -> None:
    with sync.open_bus("other") as other, sync.open_bus() as bus:
        reply = other.ask("stage", "move 3", WAIT_S)
        with pytest.raises(Refused) as refused:
            bus.receipt(reply.re)
    assert refused.value.code == "not_recipient"
