"""Slurm's notation for job IDs and for sets of array tasks."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from sotbus.api import BadRequest

MAX_JOB = 2**32 - 3
"""Job IDs have 32 bits, and Slurm reserves the two highest values. Its programs would wrap a larger number around."""

MAX_TASKS = 4_000_001
"""The largest value that Slurm allows for ``MaxArraySize``."""

CLUSTER_NAME = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}"
"""The pattern of a name for Slurm's option ``--clusters``."""

_ID = re.compile(
    r"(?P<job>[0-9]{1,10})"
    r"(?:_(?P<task>[0-9]{1,7})|\+(?P<component>[0-9]{1,3})|_\[(?P<tasks>[0-9,:%.-]*)(?P<closed>\])?)?"
    rf"(?:[/;](?!all$)(?P<cluster>{CLUSTER_NAME}))?"
)
_RANGE = re.compile(r"([0-9]{1,7})(?:-([0-9]{1,7})(?::([1-9][0-9]*))?)?")


class SlurmId(NamedTuple):
    """The ID of a job (``4711``), an array's task (``4711_3``) or a heterogeneous job's component (``4711+1``).

    :param tasks: the tasks of ``4711_[5-20]``. As for ``scancel``, the array's other tasks are not meant.
    :param cluster: the ``lab`` of ``4711/lab``, for Slurm's option ``--clusters``.
    """

    job: int
    task: int | None = None
    component: int | None = None
    tasks: frozenset[int] = frozenset()
    cluster: str = ""

    @classmethod
    def parse(cls, text: str) -> SlurmId:
        """Parse an ID. A list of tasks that ``squeue`` has cut off means the whole array. *Errors*: BadRequest."""
        found = _ID.fullmatch(text)
        if found and 0 < int(found["job"]) <= MAX_JOB:
            with suppress(ValueError):
                is_complete = found["closed"] and not found["tasks"].endswith("...")
                tasks = parse_tasks(found["tasks"]) if is_complete else frozenset()
                task, component = (int(found[part]) if found[part] else None for part in ("task", "component"))
                if len(tasks) == 1:
                    task, tasks = min(tasks), frozenset()
                return cls(int(found["job"]), task, component, tasks, found["cluster"] or "")
        raise BadRequest(
            f"{text[:40]!r} is not a Slurm job ID", hint="use a form such as 4711, 4711_3, 4711_[1-20] or 4711+1"
        )

    def __str__(self) -> str:
        part = f"_[{format_tasks(self.tasks)}]" if self.tasks else ""
        if self.task is not None:
            part = f"_{self.task}"
        elif self.component is not None:
            part = f"+{self.component}"
        return f"{self.job}{part}/{self.cluster}" if self.cluster else f"{self.job}{part}"


def parse_tasks(text: str) -> frozenset[int]:
    """Parse a list such as ``1-5,8,10-20:2%4``, ignoring the limit after ``%``. *Errors*: ValueError."""
    ranges = []
    for part in text.partition("%")[0].split(","):
        if not (found := _RANGE.fullmatch(part)) or int(found[1]) > int(found[2] or found[1]):
            raise ValueError(f"invalid array tasks {part[:40]!r}")
        ranges.append(range(int(found[1]), int(found[2] or found[1]) + 1, int(found[3] or 1)))
    if sum(map(len, ranges)) > MAX_TASKS:
        raise ValueError("too many array tasks")
    return frozenset[int]().union(*ranges)


def format_tasks(tasks: Iterable[int], *, with_steps: bool = True) -> str:
    """Format tasks as ranges, in the notation of ``sbatch --array``. That of ``scancel`` has no steps."""
    ordered, parts, first = sorted(tasks), [], 0
    while first < len(ordered):
        last = first
        step = ordered[first + 1] - ordered[first] if first + 1 < len(ordered) else 0
        if not with_steps:
            step = 1
        while last + 1 < len(ordered) and ordered[last + 1] - ordered[last] == step:
            last += 1
        if step == 1 and last > first:
            parts.append(f"{ordered[first]}-{ordered[last]}")
        elif last - first >= 4:  # a shorter list is easier to read than a range with a step
            parts.append(f"{ordered[first]}-{ordered[last]}:{step}")
        else:
            parts.append(str(ordered[last := first]))
        first = last + 1
    return ",".join(parts)
