"""The hint for a failed send to an agent that is running, but has no address until it gets its first prompt."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.client.session.unprompted import Terminal, first_prompt_hint, unprompted
from sotbus.errors import NoThread
from sotbus.machine.threads import run_in_thread

if TYPE_CHECKING:
    from sotbus.client.session.client import Client

SCAN_S = 1.0
"""Seconds that a "not found" error waits for a scan for unprompted agents, and for which the scan is reused."""


class FirstPrompts:
    """A cache of this box's agents that have had no prompt yet, refreshed at most once a second."""

    def __init__(self, client: Client) -> None:
        self._client = client.with_folder(client.folder)  # with a registry of its own, for its thread
        self._thread = trio.CapacityLimiter(1)
        self._scanning = trio.Lock()
        self._terminals: list[Terminal] = []
        self._due = float("-inf")

    async def hint(self, name: str, deadline: float) -> str:
        """Return a hint if ``name`` belongs to an agent that has had no prompt yet, or else ``""``. Never raises."""
        with trio.move_on_at(min(deadline, trio.current_time() + SCAN_S)), suppress(NoThread):
            async with self._scanning:
                if trio.current_time() >= self._due:
                    self._due, self._terminals = trio.current_time() + SCAN_S, []
                    self._terminals = await run_in_thread(lambda: unprompted(self._client), self._thread)
        return first_prompt_hint(name, self._terminals)
