"""Decides whether a missed limit is a regression or a slow machine, by measuring the last release too."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from benchmarks.checkout import BenchmarkError
from benchmarks.figure import Figure

TOLERANCE = 0.15

STAGES = {1: 0.05, 3: TOLERANCE, 5: TOLERANCE}
"""Runs of each side, and how much worse this tree may be to pass after that many. One pair is noisy, so it decides only
a clear case, and only the last stage can fail."""

Measure = Callable[[], Sequence[Figure]]


@dataclass
class Comparison:
    """A figure that missed its limit, and its values in all runs."""

    missed: Figure
    ours: list[float]
    release: list[float] = field(default_factory=list)

    @property
    def worse(self) -> float:
        """The fraction by which this tree's median is worse than the release's; negative if it is better."""
        ours, release = statistics.median(self.ours), statistics.median(self.release)
        loss = ours - release if self.missed.is_upper else release - ours
        return loss / abs(release) if release else math.copysign(math.inf, loss) if loss else 0.0

    @property
    def median_meets_limit(self) -> bool:
        return self.missed._replace(value=statistics.median(self.ours)).met

    def passes(self, tolerance: float = TOLERANCE) -> bool:
        return self.median_meets_limit or (bool(self.release) and round(self.worse, 9) <= tolerance)

    def __str__(self) -> str:
        if not self.release:
            median = f"{statistics.median(self.ours):.2f} {self.missed.unit} (median of {len(self.ours)} runs)"
            verdict = "within the limit" if self.median_meets_limit else "FAILED"
            return f"{self.missed} MISSED\n    this tree {median}; the release has no such figure: {verdict}"
        ours, release = (f"{statistics.median(side):.2f} {self.missed.unit}" for side in (self.ours, self.release))
        runs = f"medians of {len(self.ours)} runs" if len(self.ours) > 1 else "one run each"
        change = f"{abs(self.worse) * 100:.0f} % {'worse' if self.worse > 0 else 'better'}"
        verdict = "within the limit" if self.median_meets_limit else "no regression" if self.passes() else "REGRESSION"
        return f"{self.missed} MISSED\n    this tree {ours}, the release {release} ({runs}); {change}: {verdict}"


def compare(missed: Sequence[Figure], ours: Measure, release: Measure) -> list[Comparison]:
    """Measure both sides in turn until each missed figure passes, or the last stage ends.

    Raises BenchmarkError if this tree fails a run. A release that fails, or has none of the figures, is not run again.
    """
    comparisons = {figure.name: Comparison(figure, [figure.value]) for figure in missed}
    is_comparable = True
    for runs in range(1, max(STAGES) + 1):
        if runs > 1:
            for figure in ours():
                if figure.name in comparisons:
                    comparisons[figure.name].ours.append(figure.value)
        if is_comparable:
            figures = [figure for figure in _measure_release(release) if figure.name in comparisons]
            for figure in figures:
                comparisons[figure.name].release.append(figure.value)
            is_comparable = bool(figures)
        if runs in STAGES and all(each.passes(STAGES[runs]) for each in comparisons.values()):
            break
    return list(comparisons.values())


def _measure_release(release: Measure) -> Sequence[Figure]:
    try:
        return release()
    except BenchmarkError as error:
        print(f"  The release cannot run this benchmark: {error}")
        return []
