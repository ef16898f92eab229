"""The TCP addresses that ``sotbus link`` writes."""

from __future__ import annotations

import ipaddress
import re

_ADDRESS = re.compile(r"tcp://(?:(\*|\w[\w.-]{0,252})|\[([0-9A-Fa-f:.]{2,45})\]):([0-9]{1,5})", re.ASCII)

ALL_INTERFACES = ("*", "0.0.0.0", "::")

MAX_PORT = 65535

FALLBACK = "ssh"
"""The transport that ``sotbus link`` offers if neither box has an address that the other can connect to."""


def join(host: str, port: int) -> str:
    return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"


def split(address: str) -> tuple[str, int]:
    """Split an address into host and port. *Errors*: ValueError."""
    found = _ADDRESS.fullmatch(address)
    if not found or not 0 < int(found[3]) <= MAX_PORT:
        raise ValueError(f"invalid address; expected tcp://HOST:PORT with a port from 1 to {MAX_PORT}")
    return found[1] or found[2], int(found[3])


def can_dial(address: str) -> bool:
    """Return whether an address is valid and is not a wildcard."""
    try:
        return split(address)[0] not in ALL_INTERFACES
    except ValueError:
        return False


def is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
