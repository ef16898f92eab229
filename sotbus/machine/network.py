"""Whether this box is connected to a network."""

from __future__ import annotations

import os

from sotbus.machine import PROC

INTERFACES = "/sys/class/net"

LINK_LOCAL = ("fe80", "ff")
"""The beginnings of the IPv6 destinations that every interface has a route for."""


def is_online(proc: str = PROC, interfaces: str = INTERFACES) -> bool:
    """Check whether the box has a route to other boxes. Return True if that is unknown. This sends nothing.

    Bridges and tunnels count only with a default route, since those of containers and VPNs stay up without a network.
    """
    try:
        routes = [(row[0], row[7] == "00000000") for row in _rows(f"{proc}/net/route")[1:]]
    except OSError:
        return True
    if os.path.exists(path := f"{proc}/net/ipv6_route"):
        routes += [(row[9], row[1] == "00") for row in _rows(path) if not row[0].startswith(LINK_LOCAL)]
    return any(
        is_default or not any(os.path.exists(f"{interfaces}/{name}/{kind}") for kind in ("bridge", "tun_flags"))
        for name, is_default in routes
        if name != "lo"
    )


def _rows(path: str) -> list[list[str]]:
    """Return the rows of a routing table; both kinds have at least ten columns, unless a route has no interface."""
    with open(path, encoding="ascii", errors="replace") as file:
        return [row for line in file if len(row := line.split()) >= 10]
