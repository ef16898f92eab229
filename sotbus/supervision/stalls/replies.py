"""The watch on a service's stored results, which wait until their replies are filed."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.folder.mailbox.results import ResultFolder

IN_FLIGHT_S = 5.0
"""Seconds for which a stored result does not count as waiting. Every result is stored while its reply is sent."""


class UnsentReplies:
    """The replies that wait for one service, as the node last saw them. Times are in seconds since the epoch.

    ``waiting`` has the time at which each was stored, by its name.
    """

    def __init__(self) -> None:
        self.waiting: dict[str, float] = {}
        self._stored: dict[str, float] = {}
        self._sent_at = 0.0

    @property
    def has_any(self) -> bool:
        """Whether any result is stored, even if it does not wait yet."""
        return bool(self._stored)

    @property
    def since(self) -> float:
        """Since when replies have waited while none of them was sent, or 0. A backlog that shrinks is no stall."""
        if not self.waiting:
            return 0.0
        return max(self._sent_at, min(self.waiting.values()))

    def look(self, folders: Iterable[ResultFolder], now: float) -> None:
        """Read the folders again. This blocks. *Errors*: OSError."""
        stored = {}
        for folder in folders:
            for name, written_at in folder.list_times().items():
                stored[name] = self._stored.get(name, min(written_at, now))  # a file server's clock may be ahead
        if self.waiting.keys() - stored.keys():
            self._sent_at = now
        self._stored = stored
        self.waiting = {name: at for name, at in stored.items() if now - at >= IN_FLIGHT_S}
