"""The notes in a status's ``detail``."""

from __future__ import annotations

from collections.abc import Iterable


def join_notes(notes: Iterable[str]) -> str:
    """Join notes into a detail, leaving out the empty ones."""
    return "; ".join(note for note in notes if note)


def format_reason(reason: str) -> str:
    """Format the note that gives Slurm's reason for a job's state."""
    return f"reason: {reason}"


def append_error_file(detail: str, path: str) -> str:
    """Name a job's error file at the end of a detail, unless the path is empty."""
    if not path:
        return detail
    return join_notes([detail, f"error file: {path}"])
