"""Helpers for the unit and integration tests of a node's sockets and locks."""

from __future__ import annotations

import os
from pathlib import Path

from sotbus.node.sockets.listener import UnixStream
from sotbus.node.sockets.node_lock import (
    NodeLock,
    NodeRunsError,
    RunningNode,
)

UID = os.geteuid()
STAMP = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"


class Place:
    """A box with a runtime folder and comm folders, and nodes that want a place on it."""

    def __init__(self, base: Path) -> None:
        self.runtime = base / "sotbus"
        self.socket = self.runtime / "sotbus.sock"
        self.comm = base / "comm"
        self.comm.mkdir()

    def take(self, *, socket: Path | None = None, comm: Path | None = None) -> NodeLock:
        return NodeLock.take(str(socket or self.socket), str(comm or self.comm), str(self.runtime), "vm")

    def locks(self) -> list[str]:
        return sorted(path.name for path in self.runtime.glob("*.lock"))


# A second node


def running(error: NodeRunsError) -> RunningNode:
    assert error.node is not None
    return error.node


# The listener


async def echo(stream: UnixStream) -> None:
    async for data in stream:
        await stream.send_all(data)
