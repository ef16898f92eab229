"""The requests of peers that this node is serving. A right has ended only when those that use it have."""

from __future__ import annotations

from dataclasses import dataclass

import trio

LOOK_S = 0.02
"""Seconds between looks at the outdated requests. Polling spares every request the cost of an event."""


@dataclass
class RequestCount:
    """The number of unfinished requests that began under one version of a peer's entry."""

    value: int = 0


class RequestsInProgress:
    """The counts of all peers. Trio thread only."""

    def __init__(self) -> None:
        self._current: dict[str, RequestCount] = {}
        self._outdated: list[RequestCount] = []

    def count_for(self, peer: str) -> RequestCount:
        """Return the count that a request which begins now must increment, and decrement when it ends."""
        if peer not in self._current:
            self._current[peer] = RequestCount()
        return self._current[peer]

    def outdate(self, peer: str) -> None:
        """Note that a peer's entry was changed or removed."""
        if peer in self._current:
            self._outdated.append(self._current.pop(peer))
        self._outdated = [count for count in self._outdated if count.value]

    async def wait_for_outdated(self) -> None:
        """Wait until every request that began under a former entry has ended. Each has its own time limit."""
        while any(count.value for count in self._outdated):
            await trio.sleep(LOOK_S)
