"""Helpers for the unit and integration tests of the inbox lock."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "a.lock")


@pytest.fixture(autouse=True)
def _nothing_is_left_open() -> Iterator[None]:
    """Every descriptor and waiting thread of a test is gone after it."""
    gc.disable()  # what another test left to the collector is not to be closed in the middle of this one
    before = set(os.listdir("/dev/fd"))
    yield
    for thread in waiters():
        thread.join(10)
    after = set(os.listdir("/dev/fd"))
    gc.enable()
    assert not waiters()
    assert len(after) == len(before)


def waiters() -> list[threading.Thread]:
    """The threads that wait in the kernel's queue."""
    return [thread for thread in threading.enumerate() if thread.name == "sotbus-flock"]
