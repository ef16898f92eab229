"""A measured value with its limit."""

from __future__ import annotations

from typing import NamedTuple


class Figure(NamedTuple):
    name: str
    """Unique in its benchmark, and the same in every run."""
    value: float
    unit: str
    limit: float
    is_upper: bool
    is_target: bool

    @property
    def met(self) -> bool:
        return self.value <= self.limit if self.is_upper else self.value >= self.limit

    def __str__(self) -> str:
        kind, side = "target" if self.is_target else "regression limit", "most" if self.is_upper else "least"
        return f"{self.name}: {self.value:.2f} {self.unit} ({kind}: at {side} {self.limit:g} {self.unit})"
