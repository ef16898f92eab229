"""The check of whether an agent is still watching a call that has waited for a reply."""

from __future__ import annotations

from sotbus.client.session.record import IDLE, load_own_record
from sotbus.machine import harnesses

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.client.session.client import Client

SURELY_WATCHED_S = 5.0
"""Seconds within which no agent program moves a command to the background by itself.

A quicker reply spares the import of the agent program's plugin.
"""

LATE_HOOK_S = 2.0
"""Seconds after a wait has begun in which a background hook may still report the agent's previous step."""


class Foreground:
    """The start of a wait, against which the agent's later activity is compared.

    An agent program may move a slow command to the background, where its output can go unread. No hook reports that.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._began = client.clock()

    def is_same_turn(self) -> bool:
        """Check that no hook has reported the end of the turn, or other work, since the wait began."""
        if not self._client.session.harness:
            return True
        record = load_own_record(self._client)
        return record.active_at < self._began + (0 if record.activity == IDLE else LATE_HOOK_S)

    def is_watched(self) -> bool:
        """Check that the turn is the same, and that the agent program cannot have stopped waiting for the command."""
        waited_s = self._client.clock() - self._began
        kind = harnesses.named(self._client.session.harness) if waited_s > SURELY_WATCHED_S else None
        limit_s = kind.harness.foreground_s if kind is not None else 0
        return self.is_same_turn() and not 0 < limit_s < waited_s
