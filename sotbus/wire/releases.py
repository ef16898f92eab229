"""The comparison of sotbus releases, and the oldest one that a node links with."""

from __future__ import annotations

import re

OLDEST_LINKED = "0.7"
"""The oldest release that a node links with. Raise it only when an older peer would misread something."""

_NUMBERS = re.compile(r"\d{1,9}(?:\.\d{1,9})*", re.ASCII)


def can_link(version: str) -> bool:
    """Check whether a node links with a peer of this version."""
    return not is_older(version, OLDEST_LINKED)


def is_older(version: str, other: str) -> bool:
    """Check whether a version precedes another. One that does not begin with a number precedes all that do."""
    return _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    found = _NUMBERS.match(version)
    return [int(part) for part in found[0].split(".")] if found else []
