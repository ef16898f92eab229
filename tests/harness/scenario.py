"""Declare scenarios. A scenario is a function that takes a `Box` and fails by raising."""

import pkgutil
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

_SCENARIOS = {}


@dataclass(frozen=True)
class Scenario:
    name: str
    function: Callable
    arguments: tuple
    background: bool
    environ: dict
    needs: tuple
    own_command: bool
    cluster: bool

    @property
    def extended(self):
        """The agents that it needs besides Claude Code and Codex."""
        return [kind for kind in (*self.arguments, *self.needs) if hasattr(kind, "prepare")]

    @property
    def is_extended_only(self):
        """Whether it names neither Claude Code nor Codex, but another agent. Setup then finds only that one."""
        return 0 < len(self.extended) == len(self.arguments) + len(self.needs)

    @property
    def selectors(self):
        """The words in ``ONLY`` that select this scenario."""
        module = self.function.__module__.rpartition(".")[2]
        return {self.name, self.function.__name__, module, *(kind.NAME for kind in self.arguments)}


def scenario(*kinds, background=False, environ=None, needs=(), own_command=False, cluster=False):
    """Register a scenario.

    :param kinds: agent classes; the function runs once with each, as ``NAME_claude`` or ``NAME_codex``.
    :param background: it mostly waits, so run it alongside the others.
    :param environ: variables that the user exports before ``sotbus setup``.
    :param needs: further agent classes that it starts.
    :param own_command: install hooks that run a ``sotbus`` which the scenario can replace.
    :param cluster: ``ssh hpc`` leads to a real Slurm cluster of its own. That needs root.
    """

    def register(function):
        variants = {f"{function.__name__}_{kind.NAME}": (kind,) for kind in kinds} or {function.__name__: ()}
        for name, arguments in variants.items():
            assert name not in _SCENARIOS
            _SCENARIOS[name] = Scenario(
                name, function, arguments, background, environ or {}, needs, own_command, cluster
            )
        return function

    return register


def load_scenarios():
    for module in pkgutil.iter_modules([str(Path(__file__).with_name("scenarios"))]):
        import_module(f"harness.scenarios.{module.name}")
    return _SCENARIOS
