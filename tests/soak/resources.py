"""Samples a node's memory, file descriptors and threads, and judges whether they stay flat."""

from __future__ import annotations

from statistics import median
from typing import NamedTuple

import psutil

WARM_UP = 60_000
"""Messages of the whole run until the node's bounded caches are full, or a fifth of the run if that is more."""

PARTS = 4
"""The rest of the run is divided into so many parts, and the median of the last is compared with that of the first."""

MIN_MESSAGES = 100_000
"""A shorter run shows no trend."""

GROWTH = {"mib": 7, "files": 8, "threads": 12}
"""Allowed growth. Files and threads vary with the load.

Memory rises and falls by up to 3 MiB with the requests in flight. 7 MiB is 12 bytes for each message of a full run.
"""


class Sample(NamedTuple):
    messages: int
    mib: float
    files: int
    threads: int
    cpu_s: float


def sample(process: psutil.Process, messages: int) -> Sample:
    with process.oneshot():
        cpu_s = sum(process.cpu_times()[:2])
        return Sample(messages, process.memory_info().rss / 2**20, process.num_fds(), process.num_threads(), cpu_s)


def judge(samples: list[Sample]) -> tuple[str, list[str]]:
    """A report, and what has grown."""
    total = samples[-1].messages
    if total < MIN_MESSAGES:
        return f"not judged with fewer than {MIN_MESSAGES:,} messages", []
    start = max(WARM_UP, total // 5)
    parts: list[list[Sample]] = [[] for _ in range(PARTS)]
    for one in samples:
        if one.messages >= start:
            parts[min(PARTS - 1, (one.messages - start) * PARTS // (total - start))].append(one)
    trends = {name: [median(getattr(one, name) for one in part) for part in parts] for name in GROWTH}
    grown = [name for name, trend in trends.items() if trend[-1] - trend[0] > GROWTH[name]]
    trends["CPU ms a message"] = [
        1000 * (part[-1].cpu_s - part[0].cpu_s) / (part[-1].messages - part[0].messages) for part in parts
    ]
    return "; ".join(f"{name} {', '.join(f'{one:.4g}' for one in trend)}" for name, trend in trends.items()), grown
