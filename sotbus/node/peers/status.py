"""The state of a node's links, for ``sotbus node`` and the log."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import trio

from sotbus.wire.results import LinkStatus

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.node.log.rate import Rate
    from sotbus.node.peers.links import Links

LINK = "link"
"""The role of a box of another release that dialled in, as in its hello."""

DIALLED, DIALS_IN, DIALS_SOCKET = "is dialled", "dials in", "dials in over the socket"
"""Which end opens a link."""


def links_of(links: Links) -> list[LinkStatus]:
    """The link to each peer, and after them the boxes that dialled in over the socket.

    The round trip is the last one that the transport measured, or that of the last request; None before both.
    """
    now = trio.current_time()

    def row(name: str, role: str, way: str, address: str | None, since: float | None) -> LinkStatus:
        reported = reports.get(name, {}) if role != LINK else {}
        trip_s = reported.get("round_trip_s")
        return LinkStatus(
            node=name,
            role=role,
            way=way,
            address=address,
            up=since is not None,
            up_s=round(now - since, 1) if since is not None else None,
            why=str(reported.get("why", "")) if since is None else "",
            clash=links.clash(name) if role != LINK else "",
            fault=str(reported.get("fault", "")),
            round_trip_s=round(trip_s, 6) if isinstance(trip_s, float) else None,
            asked_per_s=_per_s(links.asked, name),
            taken_per_s=_per_s(links.taken, name),
        )

    reports, found = _reports(links), []
    for name, one in sorted(links.peers.items()):
        since = min(links.up.get(name, {}).values(), default=None)
        found.append(row(name, one.role, DIALLED if one.address else DIALS_IN, one.address, since))
    return found + [row(name, LINK, DIALS_SOCKET, "", one.opened_at) for name, one in sorted(links.clients.items())]


def why_down(links: Links, peer: str) -> str:
    """Why the link to a peer is down, from its transport; ``""`` where that does not report it."""
    return str(_reports(links).get(peer, {}).get("why", ""))


def _per_s(rates: Mapping[str, Rate], name: str) -> float:
    """A box's rate; 0 before its first request."""
    return round(rates[name].per_s(), 3) if name in rates else 0.0


def _reports(links: Links) -> dict[str, dict[str, Any]]:
    """What the transports report about each peer. It comes from plugins, so it may be anything."""
    found: dict[str, dict[str, Any]] = {}
    for statistics in map(statistics_of, links.deliveries.values()):
        for name, trip_s in statistics.get("round_trip_s", {}).items():
            found.setdefault(name, {})["round_trip_s"] = trip_s
        transport = statistics.get("transport")
        peers = transport.get("peers") if isinstance(transport, dict) else None
        for peer in peers if isinstance(peers, (list, tuple)) else ():
            if isinstance(peer, dict) and isinstance(peer.get("name"), str):
                found.setdefault(peer["name"], {}).update((key, value) for key, value in peer.items() if value)
    return found


def statistics_of(delivery: object) -> dict[str, Any]:
    """A delivery's own statistics, if it has any."""
    ask = getattr(delivery, "statistics", None)
    found = ask() if callable(ask) else {}
    return dict(found) if isinstance(found, dict) else {}
