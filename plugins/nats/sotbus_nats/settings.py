"""The table ``[plugin.nats]``."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass

DEFAULT_PORT = 4222

_SERVER = re.compile(r"(?:(?:tls|nats)://)?([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(?::([0-9]{1,5}))?")
_PREFIX = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")


@dataclass(frozen=True)
class NatsSettings:
    """The cluster, and this node's credentials for it.

    :param servers: each as ``tls://HOST:PORT``. The connection always uses TLS.
    :param ca_file: the certificates of the authorities that may sign a server's certificate.
    :param cert_file, key_file: this node's certificate, followed by any intermediates, and its key.
    :param subject_prefix: the beginning of every subject; the same on all nodes.
    :param heartbeat_s: how often the server is pinged, in seconds.
    :param dead_after_s: how long a server may be silent before the node tries another one, in seconds.
    """

    servers: tuple[str, ...]
    ca_file: str
    cert_file: str
    key_file: str
    subject_prefix: str = "sotbus"
    heartbeat_s: float = 2.0
    dead_after_s: float = 6.0

    def __post_init__(self) -> None:
        if not self.servers:
            raise ValueError('servers is empty; expected at least one, such as ["tls://nats1:4222"]')
        for server in self.servers:
            split_server(server)
        for name in ("ca_file", "cert_file", "key_file"):
            given = getattr(self, name)
            if "\0" in given or not os.path.isabs(path := os.path.expanduser(given)):
                raise ValueError(f'{name} is {given!r}; expected an absolute path, or one that begins with "~"')
            object.__setattr__(self, name, path)
        if not _PREFIX.fullmatch(self.subject_prefix):
            raise ValueError(f"subject_prefix is {self.subject_prefix!r}; expected dot-separated words of A-Za-z0-9_-")
        if self.heartbeat_s <= 0:
            raise ValueError(f"heartbeat_s is {self.heartbeat_s:g}; expected more than 0")
        if self.dead_after_s <= self.heartbeat_s:
            raise ValueError(f"dead_after_s is {self.dead_after_s:g}; expected more than heartbeat_s")

    @property
    def response_s(self) -> float:
        """How long a server may take over one step, such as its greeting, the TLS handshake or a ping, in seconds."""
        return self.dead_after_s - self.heartbeat_s


def split_server(server: str) -> tuple[str, int]:
    """A server's host and port. *Errors*: ValueError."""
    found = _SERVER.fullmatch(server)
    if found is None or not 0 < (port := int(found[2] or DEFAULT_PORT)) < 65536:
        shown = server.rpartition("@")[2]  # without a password
        raise ValueError(f"servers has {shown!r}; expected tls://HOST:PORT, without a user or a path")
    return found[1], port
