"""What one check found, and how it is put into words."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from sotbus.comm.lock.flock import LockTimeoutError
from sotbus.errors import SotbusError

OK = "ok"
FAULT = "fault"
SKIPPED = "skipped"

LISTED = 5
"""How many offenders a text names before it says how many more there are."""


@dataclass(frozen=True)
class Check:
    """The result of one check. The remedy is one sentence or ``""``; an ok result with a remedy is a warning.

    ``name`` and ``status`` (ok, fault or skipped) are for programs and do not change; the name is set by what runs the
    check. A fault that is not ``proved`` leaves the question open.
    """

    name: str
    status: str
    text: str
    remedy: str = ""
    proved: bool = True


class NotChecked(Exception):
    """There is nothing to check here, or another check's fault is in the way; the text says which."""


class NotProved(Exception):
    """A proof showed nothing, neither good nor bad; ``remedy`` says how it may."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


def ok(text: str) -> Check:
    return Check("", OK, text)


def fault(text: str, remedy: str) -> Check:
    return Check("", FAULT, text, remedy)


def warning(text: str, remedy: str) -> Check:
    """Return a finding that needs attention but leaves the exit status at 0."""
    return Check("", OK, text, remedy)


def reason_of(error: Exception) -> str:
    """What stopped a proof, for a person."""
    if isinstance(error, LockTimeoutError):
        return "the lock was unexpectedly held by another process"
    if isinstance(error, OSError):
        return f"{error.strerror or error}" + (f" ({error.filename})" if error.filename else "")
    return str(error) if isinstance(error, SotbusError) else f"{type(error).__name__}: {error}"


def some(items: Sequence[str]) -> str:
    """The first few, and how many more there are."""
    more = len(items) - LISTED
    return ", ".join(items[:LISTED]) + (f" and {more} more" if more > 0 else "")


def counted(number: int, noun: str, plural: str = "") -> str:
    """``1 inbox``, ``2 inboxes``."""
    return f"{number} {noun if number == 1 else plural or noun + 's'}"


def size(number: float) -> str:
    """A number of bytes for a person."""
    for unit in ("bytes", "KiB", "MiB", "GiB"):
        if number < 1024:
            return f"{number:.0f} {unit}" if unit == "bytes" or number >= 100 else f"{number:.1f} {unit}"
        number /= 1024
    return f"{number:.1f} TiB"
