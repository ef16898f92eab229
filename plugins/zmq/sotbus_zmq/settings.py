"""The plugin's settings, read from the table ``[plugin.zmq]`` of the config file."""

from __future__ import annotations

from dataclasses import dataclass

from sotbus_zmq.endpoint import Endpoint


@dataclass(frozen=True)
class ZmqSettings:
    """The settings for listening, heartbeats and reconnecting. Times are in seconds.

    :param listen: ``tcp://ADDRESS:PORT`` to listen on, with an address of this box or ``*`` for all; None for no
        listener.
    :param key_file: the key file's path; an older alternative to the setting ``[node] key_file``. The plugin gets the
        path from ``box.key_file``, whichever of the two is set.
    :param heartbeat_s: ping a peer that has been silent for this long.
    :param dead_after_s: disconnect a peer that has been silent for this long.
    :param reconnect_min_s: the delay before redialling a lost connection; it doubles after each attempt.
    :param reconnect_max_s: the maximum of that delay.
    :param good_after_s: a connection that lasted this long resets the delay.
    """

    listen: str | None = None
    heartbeat_s: float = 2.0
    dead_after_s: float = 6.0
    reconnect_min_s: float = 1.0
    reconnect_max_s: float = 30.0
    good_after_s: float = 60.0
    key_file: str | None = None

    def __post_init__(self) -> None:
        for name in ("heartbeat_s", "reconnect_min_s"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} is {getattr(self, name):g}; expected more than 0")
        for name, least in (("dead_after_s", "heartbeat_s"), ("reconnect_max_s", "reconnect_min_s")):
            if getattr(self, name) < getattr(self, least):
                raise ValueError(
                    f"{name} is {getattr(self, name):g}; expected at least {least}, {getattr(self, least):g}"
                )
        if self.dead_after_s == self.heartbeat_s:
            raise ValueError(f"dead_after_s is {self.dead_after_s:g}; expected more than heartbeat_s")
        if self.good_after_s < 0:
            raise ValueError(f"good_after_s is {self.good_after_s:g}; expected 0 or more")
        if self.listen is not None:
            try:
                Endpoint.to_listen(self.listen)
            except ValueError as error:
                raise ValueError(f"listen is {self.listen!r}; expected {error}") from None
