"""Helpers for the unit and integration tests of the registry."""

from __future__ import annotations

import os
from pathlib import Path

from sotbus.folder.registry.registry import Registry

GOOD = b'{"protocol_version": 1, "agents": {"a": {"last_seen": "2026-05-29T18:00:00Z"}}}\n'


def path_of(registry: Registry) -> Path:
    return Path(registry.folder.registry)


def leaves(registry: Registry) -> set[str]:
    """The names in the comm folder."""
    return set(os.listdir(registry.folder.root))


# ---- creation
