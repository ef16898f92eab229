"""The recipient of the node's benchmarks, for which the wake loop works as it does for an agent."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from benchmarks.crowd import crowd
from benchmarks.harness import until
from benchmarks.node_place import NodePlace


class Recipient(NamedTuple):
    handle: str
    address: str


@contextmanager
def recipient(node: NodePlace) -> Iterator[Recipient]:
    """A live, idle session of a running node, which reads nothing. Raises at the end unless its mail has woken it."""
    with crowd(node, 1, watchers=True) as (instance,):
        until(lambda: node.status()["watchers"] == 1, "the session's watcher")
        yield Recipient("worker-0", f"{instance}@{node.name}")
        until(lambda: node.status()["woken"], "the session's wake")
