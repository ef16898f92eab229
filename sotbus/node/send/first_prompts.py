"""The hint for a send to an unknown name that belongs to an agent still waiting for its first prompt."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.comm.session.unprompted import Terminal, first_prompt_hint, unprompted
from sotbus.errors import NoThread
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from sotbus.comm.session.client import Client

SCAN_S = 1.0
"""How long a refusal waits for a scan of the processes, and how long the result is reused."""


class FirstPrompts:
    """A cache of this box's agents that have had no prompt yet, refreshed at most once a second."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._thread = trio.CapacityLimiter(1)
        self._scanning = trio.Lock()
        self._terminals: list[Terminal] = []
        self._due = float("-inf")

    async def hint(self, name: str, deadline: float) -> str:
        """Return the hint for a name, or ``""``. Never raises."""
        client = self._client
        with trio.move_on_at(min(deadline, trio.current_time() + SCAN_S)), suppress(NoThread):
            async with self._scanning:
                if trio.current_time() >= self._due:
                    self._due, self._terminals = trio.current_time() + SCAN_S, []
                    self._terminals = await run_in_thread(
                        lambda: unprompted(client.folder, client.box, client.environ), self._thread
                    )
        return first_prompt_hint(name, self._terminals, client.box.raw_host)
