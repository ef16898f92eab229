"""The choice of the values that the node gets for its plugins' environment variables."""

from __future__ import annotations

import os
from collections.abc import Sequence

from sotbus.admin.setup import migrations
from sotbus.admin.setup.record import SetupRecord
from sotbus.config import variables


def choose(record: SetupRecord, names: Sequence[str]) -> dict[str, str]:
    """Return this process's values, and the saved ones where it has none. *Errors*: ConfigError.

    Without names, which may mean that a plugin cannot be loaded, nothing is forgotten.
    """
    saved = migrations.read_variables(record.node) | variables.read(record.path)
    return variables.updated(saved, os.environ, names) if names else saved


def describe(record: SetupRecord, names: Sequence[str]) -> list[str]:
    """Return the lines of a plan that name the variables. Their values are never shown. *Errors*: ConfigError."""
    chosen = choose(record, names)
    groups = {
        "with this shell's {}": [name for name in chosen if name in os.environ],
        "with the saved {} (an empty value removes one)": [name for name in chosen if name not in os.environ],
        "without the saved {}": [name for name in variables.read(record.path) if name not in chosen],
    }
    return [line.format(", ".join(sorted(found))) for line, found in groups.items() if found]


def differing(record: SetupRecord) -> list[str]:
    """Return the variables whose saved values ``sotbus node restart`` would change. *Errors*: ConfigError."""
    saved = variables.read(record.path)
    chosen = variables.updated(saved, os.environ, record.node.get("renewed", ()))
    return sorted(name for name in {*saved, *chosen} if saved.get(name) != chosen.get(name))
