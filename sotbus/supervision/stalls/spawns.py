"""The stalls of spawned agents that have not joined. The node has no session for them yet."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session.starting import judge_spawn, spawn_subject
from sotbus.client.session.status import NEVER, ObstacleKind
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.threads import run_in_thread
from sotbus.supervision.stalls.stall import Stall

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from sotbus.client.session.client import Client

RECHECK_S = 60.0
"""Seconds between looks at the registry while no spawn is stalled."""


class SpawnStalls:
    """The source of the stalls of this box's spawns.

    :param client: the client of the comm folder.
    :param agents: returns the registry's entries.
    """

    def __init__(self, client: Client, agents: Callable[[], Awaitable[Mapping[str, Any]]]) -> None:
        self._client = client
        self._agents = agents
        self._stalls: list[Stall] = []
        self._check_at = -NEVER
        self._thread = trio.CapacityLimiter(1)

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        if self._stalls or trio.current_time() >= self._check_at:
            agents = await self._agents()
            self._stalls = await run_in_thread(partial(self._look, agents), self._thread)
            self._check_at = trio.current_time() + RECHECK_S
        return self._stalls

    def _look(self, agents: Mapping[str, Any]) -> list[Stall]:
        """Return a stall for each agent that was spawned on this box and has failed to join. This blocks on files."""
        stalls = []
        for handle, entry in Entry.items(agents):
            is_ours = entry.is_spawning and entry.is_on(self._client.box.declared_host) and is_handle(handle)
            if not is_ours:
                continue
            status = judge_spawn(self._client, handle, entry)
            if status is not None and status.obstacle == ObstacleKind.UNJOINED:
                stall = Stall(
                    subject=spawn_subject(handle),
                    cause=status.obstacle,
                    name=handle,
                    why=status.sentence(),
                    remedy=status.remedy(handle),
                    patience_s=status.patience_s,
                    waits="its first turn",
                    since=status.since,
                    counts_from=status.since,
                    mark=status.since,
                    target=handle,
                )
                stalls.append(stall)
        return stalls
