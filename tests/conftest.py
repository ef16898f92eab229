"""Fixtures that every test may use."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.agents import bench
from support.conversations import one, two
from support.node_world import nodes
from support.subagents import parent
from support.world import World

__all__ = ["bench", "nodes", "one", "parent", "two"]


def pytest_configure() -> None:
    """Give SIGINT and SIGHUP their usual dispositions: one who starts the tests with nohup or in the background may
    ignore them.

    An ignored signal stays ignored in every program that a test starts (signal(7), execve(2)).
    """
    for number, usual in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, usual)


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    """Every test begins with the umask that most people have; a command run in this process sets its own."""
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def world(tmp_path: Path) -> World:
    """A comm folder of its own, on a machine whose mounts are told."""
    return World(tmp_path)
