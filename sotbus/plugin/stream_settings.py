"""The settings of a transport over a byte stream, in a module that can be imported without trio."""

from __future__ import annotations

from dataclasses import dataclass, fields


@dataclass(frozen=True)
class StreamSettings:
    """The settings of a ``StreamTransport``, in seconds. A plugin's settings type may be this class or a subclass.

    :param heartbeat_s: ask the peer to send something at least this often.
    :param dead_after_s: disconnect a peer that has been silent for this long.
    :param connect_s: the timeout for opening a stream and exchanging greetings. It allows for a slow login.
    :param reconnect_min_s: the delay before redialling; it doubles after each attempt. The default stays below the
        common firewall limit of six connections in 30 s.
    :param reconnect_max_s: the maximum of that delay.
    """

    heartbeat_s: float = 3.0
    dead_after_s: float = 15.0
    connect_s: float = 90.0
    reconnect_min_s: float = 2.0
    reconnect_max_s: float = 60.0

    def __post_init__(self) -> None:
        for field in fields(StreamSettings):
            if getattr(self, field.name) <= 0:
                raise ValueError(f"{field.name} is {getattr(self, field.name):g}; expected more than 0")
        if self.dead_after_s <= self.heartbeat_s:
            raise ValueError(f"dead_after_s is {self.dead_after_s:g}; expected more than heartbeat_s")
        if self.reconnect_max_s < self.reconnect_min_s:
            raise ValueError(f"reconnect_max_s is {self.reconnect_max_s:g}; expected at least reconnect_min_s")
