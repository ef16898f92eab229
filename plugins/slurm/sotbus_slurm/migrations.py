"""Readers of stored statuses in a format that is no longer written."""

from __future__ import annotations

import re

_REASON = re.compile(r"(?:^|; )reason: ([^;]*)")


def read_detail(detail: str) -> dict[str, str]:
    """Return the fields ``obstacle`` and ``error_file`` for a memo that lacks them. Its status's detail has both."""
    notes, _, error_file = detail.partition("error file: ")
    reason = _REASON.search(notes)
    return {"obstacle": reason[1] if reason else "", "error_file": error_file}
