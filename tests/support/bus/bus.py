"""Helpers for the unit and integration tests of the Python API."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

import pytest
from support.world import World

from sotbus.bus.bus import Bus, open_bus_over
from sotbus.comm import Box
from sotbus.folder.settings import Settings
from sotbus.machine import runtime_folder


def bus_of(world: World, name: str, **settings: float) -> AbstractAsyncContextManager[Bus]:
    """A bus of a session of its own, joined under its project's name."""
    given = Settings(**settings)  # type: ignore[arg-type]
    return open_bus_over(partial(world.client, name, settings=given), join=name)


@asynccontextmanager
async def two_buses(world: World, **settings: float) -> AsyncIterator[tuple[Bus, Bus]]:
    async with bus_of(world, "a", **settings) as a, bus_of(world, "b", **settings) as b:
        yield a, b


def texts(world: World, handle: str) -> list[str]:
    """Every text in an inbox, each line a whole one."""
    data = world.inbox(handle).read_bytes()
    assert data == b"" or data.endswith(b"\n")
    return [json.loads(line)["msg"] for line in data.splitlines()]


async def polled(bus: Bus) -> list[str]:
    async with bus.poll() as messages:
        return [one.text for one in messages]


def enter(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """This process on the world's machine, in its folder, in a project of its own, with no settings of a person's."""
    monkeypatch.setattr(Box, "here", lambda _: world.box())
    for name in list(os.environ):
        if name.startswith(("SOT", "XDG")):
            monkeypatch.delenv(name)
    for name, value in world.environ().items():
        if name.startswith(("HOME", "SOT", "XDG")):
            monkeypatch.setenv(name, value)
    monkeypatch.setattr(runtime_folder, "RUN_USER", world.environ()["TEST_RUN_USER"])
    monkeypatch.setattr(runtime_folder, "TMP", world.environ()["TEST_TMP"])
    monkeypatch.chdir(world.project("p"))
    return world
