"""TCP addresses in the config and the peers file: ``tcp://HOST:PORT``, with an IPv6 address in brackets."""

from __future__ import annotations

import ipaddress
from typing import Self

MAX_PORT = 65535


class Endpoint:
    """A TCP address to listen on or to dial.

    ``host`` is a name, or an IP address without brackets. A ``port`` of 0 lets a listener choose any free port.
    """

    __slots__ = ("host", "port")

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"tcp://{host}:{self.port}"

    @classmethod
    def to_dial(cls, text: str) -> Self:
        """Parse a peer's address. *Errors*: ValueError, whose text is the expected form."""
        host, port = _split(text)
        if host in ("*", "") or port == 0:
            raise ValueError("tcp://HOST:PORT, with a host name or IP address and a port from 1 to 65535")
        return cls(host, port)

    @classmethod
    def to_listen(cls, text: str) -> Self:
        """Parse an address to listen on. Host names are rejected, as their address may change. *Errors*: ValueError."""
        host, port = _split(text)
        if host != "*" and _ip_version(host) is None:
            raise ValueError("tcp://ADDRESS:PORT, with an IP address of this box (0.0.0.0 or * for all)")
        return cls(host, port)

    @property
    def is_wildcard(self) -> bool:
        """Whether the host is a wildcard for all of this box's addresses."""
        return self.host in ("*", "0.0.0.0", "::")

    @property
    def is_v6(self) -> bool:
        """Whether the host is an IPv6 address."""
        return _ip_version(self.host) == 6


def _split(text: str) -> tuple[str, int]:
    """Split ``tcp://HOST:PORT`` into host and port. *Errors*: ValueError, whose text is the expected form."""
    scheme, _, rest = text.partition("://")
    host, colon, port = rest.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    if bracketed:
        host = host[1:-1]
    good_port = port.isascii() and port.isdigit() and len(port) <= 5 and int(port) <= MAX_PORT
    good_host = 0 < len(host) <= 253 and bracketed == (":" in host) and not set(host) & set("/[]@,; \t\r\n\0")
    if scheme != "tcp" or not colon or not good_port or not good_host or (bracketed and _ip_version(host) != 6):
        raise ValueError("tcp://HOST:PORT (write an IPv6 address in brackets)")
    return host, int(port)


def _ip_version(host: str) -> int | None:
    """Return the IP version of an address (4 or 6), or None for a host name."""
    try:
        return ipaddress.ip_address(host.partition("%")[0]).version
    except ValueError:
        return None
