"""Tests of the synchronous client that need other processes."""

from __future__ import annotations

import gc
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from sotbus.wire import client as daemon


@pytest.fixture(autouse=True)
def _nothing_is_left_open() -> Iterator[None]:
    gc.disable()  # what another test left to the collector is not to be closed in the middle of this one
    before = os.listdir("/proc/self/fd")
    yield
    after = os.listdir("/proc/self/fd")
    gc.enable()
    assert len(after) == len(before)


def test_a_cold_command_loads_no_more_for_it_than_it_needs() -> None:
    code = "import sys; import sotbus.wire.client; print('\\n'.join(sys.modules))"
    root = str(Path(daemon.__file__).parents[2])
    done = subprocess.run(
        [sys.executable, "-S", "-c", code],
        env=os.environ | {"PYTHONPATH": root},
        capture_output=True,
        text=True,
        check=True,
    )
    loaded = set(done.stdout.split())
    assert {"_socket", "select", "sotbus.machine.runtime_folder"} <= loaded
    slow = {"socket", "selectors", "dataclasses", "typing", "threading", "subprocess", "logging", "trio", "struct"}
    assert loaded & slow == set()
    assert {name.split(".")[1] for name in loaded if name.startswith("sotbus.")} == {
        "errors",
        "text",
        "machine",
        "wire",
    }
