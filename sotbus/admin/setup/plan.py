"""A list of changes that is shown before any of them is made."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class SetupStep:
    """One change in a plan.

    :param apply: makes the change, and returns a few words on the result.
    :param group: the name of a group of related steps. If this step fails, the later steps of its group are skipped. If
        it fails and has no group, all later steps of the plan are skipped.
    """

    topic: str
    description: str
    apply: Callable[[], str]
    details: Sequence[str] = ()
    group: str = ""


@dataclass
class SetupPlan:
    """The steps of a setup run. ``notes`` tell the user what is left to do; a step may add to them."""

    steps: list[SetupStep] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(
        self, topic: str, description: str, apply: Callable[[], str], details: Sequence[str] = (), *, group: str = ""
    ) -> None:
        self.steps.append(SetupStep(topic, description, apply, details, group))
