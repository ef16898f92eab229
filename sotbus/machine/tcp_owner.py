"""Lookup of the user at the other end of a local TCP connection (proc_net_tcp in the kernel's documentation)."""

from __future__ import annotations

import socket
import sys
from ipaddress import ip_address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

TABLES = ("/proc/net/tcp", "/proc/net/tcp6")
"""The kernel's connection tables. Both are searched, since a client may use an IPv6 socket for an IPv4 address."""


def find_peer_uid(sock: socket.socket) -> int:
    """Return the uid that owns the client's end of an accepted connection, or -1 if it is remote or not visible.

    An end that the client has closed also gives -1: the kernel lists it as owned by root, without an inode.
    """
    try:
        ours, theirs = sock.getsockname()[:2], sock.getpeername()[:2]
    except OSError:
        return -1
    wanted = {(client, server) for client in _forms(*theirs) for server in _forms(*ours)}
    for table in TABLES:
        try:
            with open(table, "rb") as file:
                next(file, None)
                for line in file:
                    words = line.split(None, 10)
                    if (words[1], words[2]) in wanted:
                        return int(words[7]) if words[9] != b"0" else -1
        except OSError:
            continue
    return -1


def _forms(host: str, port: int) -> Iterator[bytes]:
    """Yield each way in which /proc/net/tcp and /proc/net/tcp6 may spell an IP address and port.

    Those files show an address in hex, as 32-bit words in native byte order.
    """
    found = ip_address(host.partition("%")[0])
    mapped = getattr(found, "ipv4_mapped", None)
    forms = [found.packed] if mapped is None else [found.packed, mapped.packed]
    if found.version == 4:
        forms.append(b"\0" * 10 + b"\xff\xff" + found.packed)
    for packed in forms:
        words = (packed[at : at + 4] for at in range(0, len(packed), 4))
        text = "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words)
        yield f"{text}:{port:04X}".encode()
