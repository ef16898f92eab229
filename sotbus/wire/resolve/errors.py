"""Errors of address resolution. Where possible, each has a hint that suggests a working address."""

from __future__ import annotations

from collections.abc import Iterable

from sotbus.errors import SotbusError


class NotFound(SotbusError):
    """No recipient has that ID or name."""

    code = "not_found"


class Gone(SotbusError):
    """The session has ended and cannot be resumed, so no mail is queued for it."""

    code = "gone"


class Unavailable(SotbusError):
    """The recipient cannot be reached now, or cannot be found because some ``nodes`` could not be asked."""

    code = "unavailable"
    nodes: tuple[str, ...] = ()


class ServiceDown(Unavailable):
    """The ``service`` of that name keeps its name, but is not running."""

    def __init__(self, service: str) -> None:
        hint = f"start it on its box; if it is retired, run 'sotbus service release {service}' there"
        super().__init__(f"the service {service} is down", hint=hint)
        self.service = service


class Ambiguous(SotbusError):
    """Several recipients match. ``candidates`` holds an address for each, ready to use."""

    code = "ambiguous"

    def __init__(self, text: str, candidates: Iterable[object]) -> None:
        self.candidates = tuple(map(str, candidates))
        super().__init__(text, hint=f"use one of: {', '.join(self.candidates)}")


class UnknownNode(SotbusError):
    """No node matches the part of the address after the ``@``."""

    code = "unknown_node"
