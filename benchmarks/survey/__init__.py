"""Every command, and every call of Python, HTTP and MCP, on a fresh box, a year-old one, and one ten times its size.

A cost is the CPU time of the caller and of the box's node together. To profile, choose cases and sizes::

    python -m benchmarks.survey --sizes 0,1 'sotbus log*' 'MCP *'
"""

from __future__ import annotations

import logging
import math
import statistics
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness import at_most, sized
from benchmarks.old_box import YEAR, old_box
from benchmarks.survey.cases import CASES, KNOWN_GROWTH, Case
from benchmarks.survey.user import User

SIZES = (0.0, 1.0, 10.0)
"""Multiples of a year's size. 0 is the fresh box."""

NEAR = 2.0
"""The most that a case with a result of fixed size may cost after a year, as a multiple of its cost on a fresh box."""

TENFOLD = 12.0
"""The most that any case may cost at ten times the size, as a multiple of its cost after a year."""

NOISE_S = 0.003
"""The part of a cost that no limit counts, since the node's background work can add as much."""

LEAST_ROUNDS, MOST_ROUNDS = sized(3, 1), sized(15, 1)
ENOUGH_S = 0.15
"""Further rounds are run until a case has used this much CPU time on each box."""
SLOW_S = 3.0
"""A case whose every round uses this much CPU time gets a third of the rounds."""


class Row(NamedTuple):
    case: Case
    costs_s: list[float]
    """One for each size."""

    @property
    def ratios(self) -> list[float]:
        """Each size's cost as a multiple of the one before."""
        return [larger / smaller for smaller, larger in zip(self.costs_s, self.costs_s[1:], strict=False)]

    @property
    def strains(self) -> list[float]:
        """Each ratio as a share of its limit, if the sizes are the first of ``SIZES``."""
        limits = (math.inf if self.case.grows else KNOWN_GROWTH.get(self.case.name, NEAR), TENFOLD)
        steps = zip(self.costs_s, self.costs_s[1:], limits, strict=False)
        return [(larger - NOISE_S) / smaller / limit for smaller, larger, limit in steps]

    @property
    def strain(self) -> float:
        return max(self.strains, default=0.0)


def _measure(case: Case, users: Sequence[User], least_rounds: int) -> Row:
    """The boxes take turns, so that all see the same load."""
    rounds: list[list[float]] = [[] for _ in users]
    for number in range(MOST_ROUNDS):
        if number >= least_rounds and min(map(sum, rounds)) >= ENOUGH_S:
            break
        for user, costs in zip(users, rounds, strict=True):
            if number < least_rounds / 3 or min(costs) < SLOW_S:
                costs.append(user.cost_s(case.prepare(user)))
    return Row(case, list(map(statistics.median, rounds)))


def survey(base: Path, cases: Sequence[Case], sizes: Sequence[float]) -> list[Row]:
    """Build a box of each size, measure the cases, and print them, the worst first.

    *Errors*: those of the cases, as a group after the table, so that one failure does not waste a long run.
    """
    logging.getLogger("sotbus").addHandler(logging.NullHandler())  # serve reports each interrupted request
    rows = []
    failures = []
    with ExitStack() as stack:
        boxes = [stack.enter_context(old_box(base / f"{size:g}", YEAR.times(size))) for size in sizes]
        users = [User(box, stack) for box in boxes]
        for case in cases:
            if not case.is_possible():
                continue
            try:
                row = _measure(case, users, LEAST_ROUNDS)
                if row.strain > 1:  # perhaps a node's background work has fallen into these rounds
                    row = _measure(case, users, 3 * LEAST_ROUNDS)
            except Exception as error:
                error.add_note(f"in the case {case.name!r}")
                failures.append(error)
            else:
                rows.append(row)
        _print(rows, sizes)
    if failures:
        raise ExceptionGroup("cases have failed", failures)
    return rows


def _print(rows: Sequence[Row], sizes: Sequence[float]) -> None:
    print("".join(f"{f'{size:g} x, ms':>10}" for size in sizes) + "  ratios; * marks work that grows with the box")
    for row in sorted(rows, key=lambda row: (row.strain > 1, max(row.ratios, default=0)), reverse=True):
        costs = "".join(f"{cost * 1e3:10.1f}" for cost in row.costs_s)
        ratios = "".join(f"{ratio:7.1f}" for ratio in row.ratios)
        print(f"{costs}{ratios} {'*' if row.case.grows else ' '} {row.case.name}{' MISSED' if row.strain > 1 else ''}")


def everything(base: Path) -> None:
    rows = survey(base, CASES, sized(SIZES, SIZES[:1]))
    for step, title in enumerate(("a year / fresh", "ten times the size / a year")):
        worst = max((row.strains[step] for row in rows if row.strains), default=0.0)
        at_most(f"the worst case, {title}", worst, 1.0, "of its limit")


BENCHMARKS = (everything,)
