"""A node's state for the person who looks at it: ``sotbus node``."""

from __future__ import annotations

import os
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import trio

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.node.log.rate import Rate
    from sotbus.node.node import Node

LINK = "link"
"""The role of a box of another release that dialled in, as in its hello (decisions, sot-comm 23)."""

DIALLED, DIALS_IN, DIALS_SOCKET = "is dialled", "dials in", "dials in over the socket"
"""Which end opens a link."""


def status_of(node: Node) -> dict[str, Any]:
    """Everything that ``sotbus node`` shows. No I/O; it contains no message text and no key.

    A filing is counted just after its sender has the response.
    """
    client = node.deliverer.view.client
    now = trio.current_time()
    total, each = node.own.mailboxes()
    return {
        "node": node.setup.name,
        "pid": os.getpid(),
        "up_s": round(now - node.started_at, 1),
        "tasks": trio.lowlevel.current_statistics().tasks_living,
        "comm_folder": client.folder.root,
        "folder_trouble": node.heartbeat.trouble(),
        "under_way": max(0, node.service.under_way - 1),  # without the one that asks this
        "record": node.record,
        "socket": node.listening.path,
        "clients": len(node.wire.connections),
        "requests": dict(node.wire.requests),
        "malformed": node.wire.malformed,
        "notices": node.service.notices,
        "watchers": len(node.addresses.wakes.watchers),
        "woken": dict(node.addresses.wakes.woken),
        "not_woken": {key.partition(" ")[0]: why for key, (_, why) in node.addresses.wakes.why_not.copy().items()},
        "rows": sorted(node.heartbeat.held),
        "filings": dict(node.deliverer.counts),
        "filings_per_s": round(node.deliverer.rate.per_s(), 3),
        "mailboxes": asdict(total),
        "mailbox": {handle: asdict(one) for handle, one in each.items() if one.depth},
        "store": asdict(node.store.statistics()),
        "links": links_of(node),
        "inbound": dict(node.inbound.counts),
        "deliveries": {name: _statistics(delivery) for name, delivery in node.deliveries},
        "restarts": dict(node.restarts),
        "log": node.log.statistics(),
    }


def links_of(node: Node) -> list[dict[str, Any]]:
    """The link to each peer, and after them the boxes that dialled in over the socket.

    The round trip is the last one that the transport measured, or that of the last request; None before both.
    """
    now = trio.current_time()
    trips: dict[str, float] = {}
    why: dict[str, str] = {}
    faults: dict[str, str] = {}
    for _, delivery in node.deliveries:
        statistics = _statistics(delivery)
        trips.update(statistics.get("round_trip_s", {}))
        for peer_name, peer in _peers(statistics):
            why[peer_name] = str(peer.get("why") or "")
            faults[peer_name] = str(peer.get("fault") or "")
            if isinstance(peer.get("round_trip_s"), float):
                trips[peer_name] = peer["round_trip_s"]
    found = []
    for name, one in sorted(node.links.peers.items()):
        since = node.links.up.get(name)
        found.append(
            {
                "node": name,
                "role": one.role,
                "way": DIALLED if one.address else DIALS_IN,
                "address": one.address,
                "up": since is not None,
                "up_s": round(now - since, 1) if since is not None else None,
                "why": why.get(name, "") if since is None else "",
                "clash": node.links.clash(name),
                "fault": faults.get(name, ""),
                "round_trip_s": round(trips[name], 6) if name in trips else None,
                "asked_per_s": round(node.links.asked[name].per_s(), 3),
                "taken_per_s": round(node.links.taken[name].per_s(), 3),
            }
        )
    for name, client in sorted(node.links.clients.items()):
        found.append(
            {
                "node": name,
                "role": LINK,
                "way": DIALS_SOCKET,
                "address": "",
                "up": True,
                "up_s": round(now - client.opened_at, 1),
                "why": "",
                "round_trip_s": None,
                "asked_per_s": _per_s(node.links.asked, name),
                "taken_per_s": _per_s(node.links.taken, name),
            }
        )
    return found


def why_down(node: Node, peer: str) -> str:
    """Why the link to a peer is down, from its transport; ``""`` where that does not report it."""
    found = (dict(_peers(_statistics(delivery))).get(peer) for _, delivery in node.deliveries)
    return next((str(peer["why"]) for peer in found if peer and peer.get("why")), "")


def _per_s(rates: Mapping[str, Rate], name: str) -> float:
    """A box's rate; 0 before its first request."""
    return round(rates[name].per_s(), 3) if name in rates else 0.0


def _peers(statistics: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """What a transport reports about its peers, by name. It is a plugin's, so it may be anything."""
    transport = statistics.get("transport")
    peers = transport.get("peers") if isinstance(transport, dict) else None
    for peer in peers if isinstance(peers, (list, tuple)) else ():
        if isinstance(peer, dict) and isinstance(peer.get("name"), str):
            yield peer["name"], peer


def _statistics(delivery: object) -> dict[str, Any]:
    ask = getattr(delivery, "statistics", None)
    found = ask() if callable(ask) else {}
    return found if isinstance(found, dict) else {}
