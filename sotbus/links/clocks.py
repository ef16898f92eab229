"""The clocks of peers, by which a deadline crosses a link (docs/adr/0028-questions.md).

A peer reads its clocks before its response to ``hello`` arrives here. Its time is therefore at least that reading, plus
the time since the arrival. A deadline that is converted by this rule is never late, however long its message travels.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.state.standstill import elapsed_s
from sotbus.wire.deadline import UNTIL, Moment

if TYPE_CHECKING:
    from collections.abc import Mapping

VALID_S = 60.0
"""Seconds for which a reading is used. Two clocks drift apart by a few milliseconds in that time."""

MAX_LOSS = 0.1
"""The part of a message's remaining time that a slow reading may take from it."""

SENT = "sent"
"""The key of a converted deadline that says when its message was sent, in seconds since the peer's boot."""


class _Reading(NamedTuple):
    """A peer's time. It was read between ``asked_at`` and ``arrived_at``, on our clock."""

    moment: Moment
    asked_at: float
    arrived_at: float


class PeerClocks:
    """The last reading of each peer's clocks. Trio thread only."""

    def __init__(self) -> None:
        self._readings: dict[str, _Reading] = {}

    def note(self, node: str, clock: object, asked_at: float) -> None:
        """Keep the field ``clock`` of a response that has just arrived, if it is valid."""
        if moment := Moment.read(clock):
            self._readings[node] = _Reading(moment, asked_at, elapsed_s())

    def is_due(self, node: str, fields: Mapping[str, Any]) -> bool:
        """Check whether a message with these fields needs a new reading."""
        deadline = Moment.read(fields.get(UNTIL))
        if deadline is None:
            return False
        reading = self._readings.get(node)
        if reading is None or elapsed_s() - reading.arrived_at > VALID_S:
            return True
        return 0 < deadline.left_s() * MAX_LOSS < reading.arrived_at - reading.asked_at

    def convert(self, node: str, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a message's fields with its deadline on a peer's clocks, if those are known."""
        deadline = Moment.read(fields.get(UNTIL))
        reading = self._readings.get(node)
        if deadline is None or reading is None:
            return fields
        since_s = elapsed_s() - reading.arrived_at
        now = reading.moment.plus(since_s)
        return {**fields, UNTIL: {**now.plus(deadline.left_s()).fields(), SENT: round(now.up, 3)}}


def read_transit_s(until: Mapping[str, Any]) -> float:
    """Return the most seconds for which a message with a converted deadline has been on its way, or 0 if unknown."""
    sent = Moment.read({**until, "up": until.get(SENT)})
    return -sent.left_s() if sent is not None and sent.is_of_this_boot else 0.0
