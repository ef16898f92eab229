"""The wait for an answer that may be on its way, after this node has been out of contact with the recipient's."""

from __future__ import annotations

import math
from dataclasses import dataclass

LINK_S = 120.0
"""Seconds that a link gets to return after a sleep or a restart. A peer that dials does so once a minute."""

DIRECT_S = 10.0
"""Seconds that a peer's held mail gets to arrive once the link is back. A peer sends it at once."""

FORWARDED_S = 75.0
"""The same for a node behind a hub, which does not learn of the link, and tries once a minute."""

BACKLOG_S = 600.0
"""Seconds for which other held mail that keeps arriving extends that wait. The answer may be behind it."""


@dataclass
class Contact:
    """The contact with the node of one question's recipient. Times are on trio's clock.

    :param host: that node's host, if the question was filed in a comm folder that it shares.
    """

    host: str = ""
    is_lost: bool = False
    link_by: float = -math.inf
    regained_at: float = -math.inf

    def resume(self, now: float) -> None:
        """Note that this node runs again after a sleep or a restart."""
        self.is_lost = True
        self.link_by = now + LINK_S

    def note(self, now: float, *, is_reached: bool) -> None:
        """Note the result of asking the other node."""
        if is_reached and self.is_lost:
            self.regained_at = now
        self.is_lost = not is_reached

    def must_wait(self, now: float, held_mail_at: float, *, is_direct: bool) -> bool:
        """Check whether it is too early to say that no answer has come.

        :param held_mail_at: when the last message arrived that another node had held.
        :param is_direct: whether the other node is a peer, and not behind a hub.
        """
        if self.is_lost:
            return now < self.link_by
        last_activity_at = max(self.regained_at, held_mail_at)
        wait_from = min(last_activity_at, self.regained_at + BACKLOG_S)
        wait_s = DIRECT_S if is_direct else FORWARDED_S
        return now < wait_from + wait_s
