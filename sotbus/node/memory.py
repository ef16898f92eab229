"""Tuning of glibc's allocator, so that freed memory returns to the system. It does nothing with other C libraries."""

from __future__ import annotations

import ctypes
import sys
from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from collections.abc import Callable

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_ARENA_MAX = -1, -3, -8

OPTIONS = {
    M_ARENA_MAX: 1,  # the GIL already serialises nearly all allocations
    M_MMAP_THRESHOLD: 256 << 10,  # above a socket's read buffer, below a block of a mailbox
    M_TRIM_THRESHOLD: 2 << 20,
}

TRIM_EVERY_S = 20.0


def limit_arenas() -> None:
    """Make all threads share one heap, and map large blocks separately (mallopt(3)). Call it before any thread starts.

    By default there are up to eight heaps for each core, and each grows to the most that its threads have ever needed.
    """
    if mallopt := _c_function("mallopt"):
        for option, value in OPTIONS.items():
            mallopt(option, value)


async def release_free_pages() -> None:
    """Periodically return free heap pages to the system with malloc_trim(3); free(3) only shrinks the heap's top."""
    malloc_trim = _c_function("malloc_trim")
    while True:
        await trio.sleep(TRIM_EVERY_S)
        if malloc_trim:
            malloc_trim(ctypes.c_size_t(0))


def _c_function(name: str) -> Callable[..., int] | None:
    return getattr(ctypes.CDLL(None), name, None) if sys.platform == "linux" else None
