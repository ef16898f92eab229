"""The notes in a status's ``detail``, and the two facts that the next query reads back from them.

The memo would be the place for the error file and the pending reason. But released versions have stored them only in
the detail, and they refuse a memo with another field when they cancel a job.
"""

from __future__ import annotations

from collections.abc import Iterable

ERROR_FILE = "error file: "
"""The start of the last note. Accounting lacks the path, so it is carried over from the last status."""


def join_notes(notes: Iterable[str]) -> str:
    """Join notes into a detail, leaving out the empty ones."""
    return "; ".join(note for note in notes if note)


def format_reason(reason: str) -> str:
    """Format the note that gives Slurm's reason for a job's state."""
    return f"reason: {reason}"


def has_reason(detail: str, reason: str) -> bool:
    """Return whether a stored detail gives this reason for the job's state."""
    return format_reason(reason) in detail


def append_error_file(detail: str, path: str) -> str:
    """Name a job's error file at the end of a detail, unless the path is empty."""
    if not path:
        return detail
    return join_notes([detail, ERROR_FILE + path])


def read_error_file(detail: str) -> str:
    """Return the error file that a stored detail names, or ``""``."""
    _, _, path = detail.partition(ERROR_FILE)
    return path
