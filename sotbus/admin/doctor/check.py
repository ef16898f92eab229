"""The result of a check, and helpers that format its text."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from sotbus.errors import SotbusError
from sotbus.folder.lock.flock import LockTimeoutError


class CheckStatus(StrEnum):
    """The result of a check. ``WARNING`` is only for display: programs see it as ``OK`` with a remedy."""

    OK = "ok"
    WARNING = "warning"
    FAULT = "fault"
    SKIPPED = "skipped"


LISTED = 5
"""Maximum number of items that :func:`some` lists before "and N more"."""


@dataclass(frozen=True)
class Check:
    """The result of one doctor check.

    ``remedy`` is one sentence on how to fix the problem, or ``""``. An ok result with a remedy is a warning. ``name``
    and ``status`` (ok, fault or skipped) are stable, because programs read them. The runner fills in the name.
    ``proved`` is false for a fault that is inconclusive, such as a timeout. ``down_peer`` names the node whose link
    the text reports as down.
    """

    name: str
    status: CheckStatus
    text: str
    remedy: str = ""
    proved: bool = True
    down_peer: str = ""


class NotChecked(Exception):
    """Raised to skip a check that does not apply, or that depends on a failed one. The message gives the reason."""


class NotProved(Exception):
    """Raised when a probe is inconclusive. ``remedy`` says how to get a result."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


def ok(text: str) -> Check:
    return Check("", CheckStatus.OK, text)


def fault(text: str, remedy: str, *, down_peer: str = "") -> Check:
    return Check("", CheckStatus.FAULT, text, remedy, down_peer=down_peer)


def warning(text: str, remedy: str) -> Check:
    """Return a finding that needs attention but leaves the exit status at 0."""
    return Check("", CheckStatus.OK, text, remedy)


def describe_error(error: Exception) -> str:
    """Format a probe's error for the user."""
    if isinstance(error, LockTimeoutError):
        return "the lock was unexpectedly held by another process"
    if isinstance(error, OSError):
        return f"{error.strerror or error}" + (f" ({error.filename})" if error.filename else "")
    return str(error) if isinstance(error, SotbusError) else f"{type(error).__name__}: {error}"


def some(items: Sequence[str]) -> str:
    """Join the first few items with commas, and add how many were left out."""
    more = len(items) - LISTED
    return ", ".join(items[:LISTED]) + (f" and {more} more" if more > 0 else "")


def size(number: float) -> str:
    """Format a number of bytes with a binary unit, such as ``1.5 MiB``."""
    for unit in ("bytes", "KiB", "MiB", "GiB"):
        if number < 1024:
            return f"{number:.0f} {unit}" if unit == "bytes" or number >= 100 else f"{number:.1f} {unit}"
        number /= 1024
    return f"{number:.1f} TiB"
