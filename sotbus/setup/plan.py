"""A list of changes that is shown before any of them is made."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Step:
    """:param apply: makes the change, and returns a few words on the result.
    :param group: if it fails, only the later steps of the same group are skipped. Without one, all of them are.
    """

    topic: str
    description: str
    apply: Callable[[], str]
    details: Sequence[str] = ()
    group: str = ""


@dataclass
class Plan:
    """:param notes: what is left for the user to do; a step may add to them."""

    steps: list[Step] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(
        self, topic: str, description: str, apply: Callable[[], str], details: Sequence[str] = (), *, group: str = ""
    ) -> None:
        self.steps.append(Step(topic, description, apply, details, group))
