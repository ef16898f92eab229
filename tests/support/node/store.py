"""Helpers for the unit and integration tests of the node's store."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.world import Clock

from sotbus.state.filing.settling import line_hash
from sotbus.state.store.store import Intent, Store

NOW = 1_800_000_000.0


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "state" / "node.db"


@pytest.fixture
def clock() -> Clock:
    return Clock(NOW)


@pytest.fixture
def store(path: Path, clock: Clock) -> Iterator[Store]:
    store = Store(str(path), clock=clock)
    yield store
    store.close()


def intent(
    message_id: str, mailbox: str = "b", *, folder: str = "/comm", offset: int = 0, line: bytes = b"x\n"
) -> Intent:
    return Intent(message_id, folder, mailbox, b"body", offset, len(line), line_hash(line))
