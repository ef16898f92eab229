"""The heartbeats of all links that a listener has accepted, on one timer.

Waking an idle process costs far more than sending a ping. To wake less often, the listener pings all its peers at once,
shortly before they would send pings of their own. Their pongs then also arrive at about the same time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from sotbus_zmq.link import ZmqLink

EARLY = 7 / 8
"""The interval between a listener's pings, as a fraction of ``heartbeat_s``."""


async def beat_together(links: Callable[[], Sequence[ZmqLink]], heartbeat_s: float, dead_after_s: float) -> None:
    """Run the heartbeat of :meth:`ZmqLink.beat` for all links on one timer, until no link is left.

    :param links: returns the links that are up.
    """
    ping_at = trio.current_time() + EARLY * heartbeat_s
    while links():
        due = min(ping_at, min(link.heard for link in links()) + dead_after_s)
        await trio.sleep_until(due)
        now = trio.current_time()
        for link in links():
            if link.check(now, dead_after_s, stood_still=now - due > heartbeat_s) and now >= ping_at:
                link.probe()
        if now >= ping_at:
            ping_at = now + EARLY * heartbeat_s
