"""Why a text reaches nobody. Each says what to write instead, where that is known."""

from __future__ import annotations

from collections.abc import Iterable

from sotbus.errors import SotbusError


class NotFound(SotbusError):
    """Nobody here has that ID or name."""

    code = "not_found"


class Gone(SotbusError):
    """The session was here and cannot come back, so nothing is queued for it."""

    code = "gone"


class Unavailable(SotbusError):
    """The recipient cannot be reached now, or cannot be found because some ``nodes`` could not be asked."""

    code = "unavailable"
    nodes: tuple[str, ...] = ()


class Ambiguous(SotbusError):
    """Several recipients fit. ``candidates`` are their addresses; each can be sent to as it is."""

    code = "ambiguous"

    def __init__(self, text: str, candidates: Iterable[object]) -> None:
        self.candidates = tuple(map(str, candidates))
        super().__init__(text, hint=f"use one of: {', '.join(self.candidates)}")


class UnknownNode(SotbusError):
    """No node has the name that an address has after its ``@``."""

    code = "unknown_node"
