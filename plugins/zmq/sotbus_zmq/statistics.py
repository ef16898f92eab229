"""The counters and state that the transport reports about its peers. Times are in seconds; nothing is secret."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

SMOOTHING = 1 / 8
"""Weight of the newest measurement in the moving average of the round-trip time (RFC 6298, alpha)."""


@dataclass
class Counts:
    """One peer's counters since the transport was created.

    :param asked: requests sent to the peer. Of these, ``answered`` got an answer and ``unknown`` have an unknown
        outcome.
    :param not_sent: requests that were not sent. Of these, ``busy`` exceeded this node's limit on pending requests.
    :param taken: the peer's requests that were handled; ``refused`` counts those rejected because too many of its
        requests were already being handled.
    :param late: answers that arrived after their deadline.
    :param failures: lost connections and failed dials, by cause.
    :param round_trip_s: the last ping's round trip, None before the first pong; ``smoothed_s`` is the running mean.
    """

    asked: int = 0
    answered: int = 0
    unknown: int = 0
    not_sent: int = 0
    busy: int = 0
    taken: int = 0
    refused: int = 0
    late: int = 0
    malformed: int = 0
    connects: int = 0
    bytes_out: int = 0
    bytes_in: int = 0
    failures: dict[str, int] = field(default_factory=Counter)
    round_trip_s: float | None = None
    smoothed_s: float | None = None

    def note_round_trip(self, seconds: float) -> None:
        """Record the time between a ping and its pong."""
        self.round_trip_s = seconds
        before = self.smoothed_s
        self.smoothed_s = seconds if before is None else before + SMOOTHING * (seconds - before)


@dataclass(kw_only=True)
class PeerStatistics(Counts):
    """A snapshot of one peer's state and counters.

    :param state: ``up``, ``connecting``, ``waiting`` (for the next dial) or ``down`` (the peer must dial this node, or
        the transport is not running).
    :param since_s: seconds spent in that state.
    :param why: the reason for the last failure or disconnect; ``""`` if there was none.
    :param cause: the :attr:`~sotbus_zmq.monitor.Failure.cause` of that failure.
    :param fault: a problem that can exist while the link is up, or ``""``.
    :param next_dial_s: seconds until the next dial; None if none is planned.
    :param ways: the directions of the links that are up: ``dialled``, ``accepted`` or both.
    """

    name: str
    role: str
    state: str
    since_s: float
    why: str
    fault: str
    next_dial_s: float | None
    ways: tuple[str, ...]
    in_flight: int
    answering: int
    cause: str = field(default="", compare=False)


@dataclass(frozen=True)
class TransportStatistics:
    """A snapshot of a transport's state.

    :param listening: the bound address with its actual port; None if not listening.
    :param refused: counts of the connections that never became a link, by cause.
    :param refused_keys: fingerprints of the most recent unknown keys, each with the IP address that it came from.
    """

    node: str
    serving: bool
    listening: str | None
    refused: Mapping[str, int]
    refused_keys: Mapping[str, str]
    peers: tuple[PeerStatistics, ...]
