"""The lists whose later pages are still to be fetched. Building one anew for each page would take quadratic time."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Hashable

T = TypeVar("T")

PAGING_S = 30.0
"""Seconds for which a list's further pages are cut from it, instead of from a new one."""

MAX_LISTS = 32
"""Maximum number of lists that are kept, since a caller may never fetch the last page. The least used goes first."""


class Paging(Generic[T]):
    """The latest list for each kind of request, until its last page. A first page is always new. Trio thread only."""

    def __init__(self) -> None:
        self._lists: dict[Hashable, tuple[T, float]] = {}

    def find(self, key: Hashable, skip: int) -> T | None:
        """Return the list for the page that begins at row ``skip``, or None if a new one must be built."""
        now = time.monotonic()
        self._lists = {other: kept for other, kept in self._lists.items() if now < kept[1]}
        kept = self._lists.get(key)
        return kept[0] if kept and skip else None

    def note_page(self, key: Hashable, whole: T, *, has_more: bool) -> None:
        """Keep a list from which a page was cut, unless that was its last."""
        kept = self._lists.pop(key, None)
        if not has_more:
            return
        if kept is None or kept[0] is not whole:
            kept = whole, time.monotonic() + PAGING_S
        self._lists[key] = kept
        if len(self._lists) > MAX_LISTS:
            del self._lists[next(iter(self._lists))]
