"""Errors of address resolution. Where possible, each has a hint that suggests a working address."""

from __future__ import annotations

from collections.abc import Iterable

from sotbus.errors import SotbusError

LIST_HINT = "run 'sotbus recipients' to list addresses"


class Unresolved(SotbusError):
    """An error whose hint is ``generic_hint`` until a specific one is given. Better advice replaces only the former."""

    generic_hint = ""
    specific_hint = ""

    @property
    def hint(self) -> str:
        return self.specific_hint or self.generic_hint

    @hint.setter
    def hint(self, text: str) -> None:
        self.specific_hint = text


class NotFound(Unresolved):
    """No recipient has that ID or name."""

    code = "not_found"


class Gone(SotbusError):
    """The session has ended and cannot be resumed, so no mail is queued for it."""

    code = "gone"


class Unavailable(Unresolved):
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


def unlisted(text: str) -> NotFound:
    """Build the error for an unknown recipient, with the generic advice to list them."""
    error = NotFound(text)
    error.generic_hint = LIST_HINT
    return error
