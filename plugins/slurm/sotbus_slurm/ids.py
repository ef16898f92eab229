"""Slurm's notation for job IDs and for sets of array tasks."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from sotbus.api import BadRequest

MAX_JOB = 2**32 - 3
"""Job IDs have 32 bits, and Slurm reserves the two highest values. Its programs would wrap a larger number around."""

_ID = re.compile(r"([0-9]{1,10})(?:_([0-9]{1,7})|\+([0-9]{1,3}))?")
_RANGE = re.compile(r"([0-9]{1,7})(?:-([0-9]{1,7})(?::([1-9][0-9]*))?)?")


class SlurmId(NamedTuple):
    """The ID of a job (``4711``), an array's task (``4711_3``) or a heterogeneous job's component (``4711+1``)."""

    job: int
    task: int | None = None
    component: int | None = None

    @classmethod
    def parse(cls, text: str) -> SlurmId:
        """Parse an ID. *Errors*: BadRequest."""
        found = _ID.fullmatch(text)
        if found is None or not 0 < int(found[1]) <= MAX_JOB:
            raise BadRequest(f"{text[:40]!r} is not a Slurm job ID", hint="use a form such as 4711, 4711_3 or 4711+1")
        return cls(int(found[1]), int(found[2]) if found[2] else None, int(found[3]) if found[3] else None)

    def __str__(self) -> str:
        if self.task is not None:
            return f"{self.job}_{self.task}"
        return str(self.job) if self.component is None else f"{self.job}+{self.component}"


def parse_tasks(text: str) -> frozenset[int]:
    """Parse a list such as ``1-5,8,10-20:2%4``, ignoring the limit after ``%``. *Errors*: ValueError."""
    tasks: set[int] = set()
    for part in text.partition("%")[0].split(","):
        if not (found := _RANGE.fullmatch(part)):
            raise ValueError(f"invalid array tasks {part[:40]!r}")
        tasks.update(range(int(found[1]), int(found[2] or found[1]) + 1, int(found[3] or 1)))
    return frozenset(tasks)


def format_tasks(tasks: Iterable[int]) -> str:
    """Format tasks as ranges, in the notation of ``sbatch --array``."""
    ordered, parts, first = sorted(tasks), [], 0
    while first < len(ordered):
        last = first
        step = ordered[first + 1] - ordered[first] if first + 1 < len(ordered) else 0
        while last + 1 < len(ordered) and ordered[last + 1] - ordered[last] == step:
            last += 1
        if step == 1:
            parts.append(f"{ordered[first]}-{ordered[last]}")
        elif last - first >= 4:  # a shorter list is easier to read than a range with a step
            parts.append(f"{ordered[first]}-{ordered[last]}:{step}")
        else:
            parts.append(str(ordered[last := first]))
        first = last + 1
    return ",".join(parts)
