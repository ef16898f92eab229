"""A question to a program that replies at once, beside a send: from Python, and with the command."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import trio

import sotbus
from benchmarks.agent_place import SOTBUS
from benchmarks.aging import Agent
from benchmarks.awaited import awaited_in_blocks
from benchmarks.harness import RegressionLimit, at_most, in_blocks, ms, ratio, running, sized, until
from benchmarks.node_place import NodePlace

ROUNDS = sized(280, 2)
"""Number of questions, and of sends. Together they stay within the default rate limit."""
COMMANDS = sized(30, 1)
PYTHON_LIMIT = RegressionLimit(5.5)
COMMAND_TARGET = 4.0
TEXT = "x" * 200

RESPONDER = """\
import sotbus, trio
async def main():
    async with sotbus.open_bus(name="echo") as bus:
        async for message in bus.messages():
            if message.text.endswith("?"):
                await message.reply("yes")
trio.run(main)
"""


@contextmanager
def responder(base: Path) -> Iterator[tuple[NodePlace, list[int]]]:
    """Run a node and a program, ``echo``, that reads all its mail and replies to questions; yields their pids too."""
    place = NodePlace(base, "vm")
    with place.running() as node, running([sys.executable, "-c", RESPONDER], base / "log", env=place.environ) as echo:
        until(lambda: "echo" in place.sotbus("recipients"), "the responder")
        yield place, [node, echo.pid]


def python(base: Path) -> None:
    """``await bus.ask`` beside ``await bus.send`` to a recipient that does nothing."""

    async def measure(pids: list[int]) -> dict[str, list[float]]:
        async with sotbus.open_bus(name="asker") as bus, sotbus.open_bus(name="silent"):

            async def ask() -> None:
                reply = await bus.ask("echo", TEXT + "?", 20)
                assert reply is not None
                assert reply.text == "yes"

            return await awaited_in_blocks({"ask": ask, "send": partial(bus.send, "silent", TEXT)}, ROUNDS, pids)

    with responder(base) as (place, pids), patch.dict(os.environ, place.environ, clear=True):
        wall = trio.run(measure, pids)
    print(f"bus.ask: {ms(wall['ask'])}; bus.send: {ms(wall['send'])}")
    at_most("bus.ask / bus.send", ratio(wall["ask"], wall["send"]), PYTHON_LIMIT)


def command(base: Path) -> None:
    """``sotbus ask`` beside ``sotbus send``, as whole processes of an agent."""
    with responder(base) as (place, pids), closing(Agent(place, "asker")) as agent:
        ask = partial(agent.run, SOTBUS, "ask", "echo", TEXT + "?", expect="yes")
        send = partial(agent.run, SOTBUS, "send", "echo", TEXT, expect="delivered")
        wall = in_blocks({"ask": ask, "send": send}, COMMANDS, pids)
    print(f"sotbus ask: {ms(wall['ask'])}; sotbus send: {ms(wall['send'])}")
    at_most("sotbus ask / sotbus send", ratio(wall["ask"], wall["send"]), COMMAND_TARGET)


BENCHMARKS = (python, command)
