"""A node's threads share one heap, whose free pages go back to the system."""

from __future__ import annotations

import platform
from pathlib import Path

import psutil
import pytest
import trio
from support.node_world import NodeWorld

from sotbus.state import process

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc's allocator")

HEAP_BYTES = 64 << 20
"""glibc reserves this much for each further heap, aligned to its size; the unused end is inaccessible."""


def test_the_threads_of_a_node_get_no_heaps_of_their_own(nodes: NodeWorld) -> None:
    nodes.join("a")
    node = nodes.serve(env={"TEST_COLD": "1"})
    with nodes.wire() as wire:
        assert wire.greet().ask("comm.file", {"from": "b", "to": "a", "text": "text"}) == {"ok": True}
    reserved = [line.split()[0] for line in Path(f"/proc/{node.pid}/maps").read_text().splitlines() if " ---p " in line]
    sizes = [int(end, 16) - int(start, 16) for start, end in (one.split("-") for one in reserved)]
    assert sizes  # the guard pages of the threads' stacks
    assert not [size for size in sizes if HEAP_BYTES / 2 < size < HEAP_BYTES]


async def test_free_pages_below_the_top_of_the_heap_are_released(autojump_clock) -> None:
    blocks = [b"x" * (60 << 10) for _ in range(1000)]
    blocks[:] = [max(blocks, key=id), *blocks[::50]]
    before = psutil.Process().memory_info().rss
    with trio.move_on_after(process.TRIM_EVERY_S + 1):
        await process.release_free_pages()
    assert psutil.Process().memory_info().rss < before - (20 << 20)
