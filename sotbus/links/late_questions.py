"""The questions that a stalled link delivers late, with their withdrawals just behind them.

A connection keeps what was written to it during a short outage, and its sender cannot take that back. So a node waits a
moment before it handles a question that has been long on its way. If it has been withdrawn by then, it arrives with its
time run out, and no service begins it (docs/adr/0028-questions.md).
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Any

import trio

from sotbus.links.clocks import read_transit_s
from sotbus.wire.deadline import UNTIL, Moment
from sotbus.wire.message import MAX_ID_BYTES
from sotbus.wire.peer_operations import PeerMessage

if TYPE_CHECKING:
    from sotbus.wire.link_frames import LinkRequest

LATE_S = 0.5
"""Seconds on the way from which a question is late."""

CATCH_UP_S = 0.5
"""Seconds for which a late question waits for its withdrawal. That is a few round trips of a slow link."""

MAX_REMEMBERED = 10_000


class LateQuestions:
    """The latest withdrawals of all peers. Each applies only to a question from the same peer. Trio thread only."""

    def __init__(self) -> None:
        self._withdrawn: OrderedDict[tuple[str, str], None] = OrderedDict()

    async def screen(self, peer: str, request: LinkRequest) -> None:
        """Note a withdrawal, or end the time of a question that has one. Nothing in the request is validated yet."""
        fields: Any = request.payload.get("sotbus")
        message_id = fields.get("id") if isinstance(fields, dict) else None
        if not isinstance(message_id, str) or len(message_id) > MAX_ID_BYTES:
            return
        if request.op == PeerMessage.op:
            if request.payload.get("withdraw") is True:
                self._note_withdrawal(peer, message_id)
            return
        deadline = Moment.read(fields.get(UNTIL))
        if deadline is None:
            return
        transit_s = read_transit_s(fields[UNTIL])
        fields[UNTIL] = deadline.fields()
        if "exp" in fields:  # it is never withdrawn
            return
        if transit_s > LATE_S and deadline.left_s() > 0:
            await trio.sleep(CATCH_UP_S)
        if (peer, message_id) in self._withdrawn:
            fields[UNTIL] = Moment.now().fields()

    def _note_withdrawal(self, peer: str, message_id: str) -> None:
        self._withdrawn[peer, message_id] = None
        if len(self._withdrawn) > MAX_REMEMBERED:
            self._withdrawn.popitem(last=False)
