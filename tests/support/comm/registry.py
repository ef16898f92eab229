"""Helpers for the unit and integration tests of the registry."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from support.world import World

from sotbus.folder.registry.registry import Registry

GOOD = b'{"protocol_version": 1, "agents": {"a": {"last_seen": "2026-05-29T18:00:00Z"}}}\n'


@pytest.fixture
def registry(world: World) -> Registry:
    """A registry with one entry."""
    world.folder.ensure()
    Path(world.folder.registry).write_bytes(GOOD)
    return Registry(world.folder, world.box(), settle_s=0.01)


def path_of(registry: Registry) -> Path:
    return Path(registry.folder.registry)


def leaves(registry: Registry) -> set[str]:
    """The names in the comm folder."""
    return set(os.listdir(registry.folder.root))


# ---- creation


@pytest.fixture
def none_yet(registry: Registry) -> Registry:
    """A folder without a registry."""
    path_of(registry).unlink()
    return registry
