"""A test of the service and its client. It cannot reach a real stage."""

import asyncio
from collections.abc import Iterator

import pytest
from client import move
from stage import Stage

from sotbus.aio import open_bus
from sotbus.testing import private_bus


@pytest.fixture(autouse=True)
def isolated() -> Iterator[None]:
    with private_bus(host="rig"):
        yield


def test_the_stage_moves_after_a_bad_request() -> None:
    async def scenario() -> None:
        async with asyncio.TaskGroup() as tasks, open_bus("stage") as service, open_bus() as bus:
            tasks.create_task(service.serve(Stage().handle))  # it returns when its bus is closed
            with pytest.raises(RuntimeError, match="error: ValueError"):
                await move(bus, "stage@rig", "far")
            assert await move(bus, "stage@rig", "3") == 3

    asyncio.run(scenario())
