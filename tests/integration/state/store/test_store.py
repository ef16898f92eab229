"""Tests of the node's store that need other processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.node.store import intent

from sotbus.state.store.database import StoreHeld
from sotbus.state.store.store import Store

pytestmark = pytest.mark.quick


def test_a_second_opener_is_refused_and_the_first_is_named(store: Store, store_path: Path) -> None:
    store.intend([intent("1")])
    with pytest.raises(StoreHeld, match=rf"is in use by another process: pid {os.getpid()}, start \d+, on "):
        Store(str(store_path))
    code = f"from sotbus.state.store.store import Store\nStore({str(store_path)!r})"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert f"is in use by another process: pid {os.getpid()}, start" in done.stderr
    store.intend([intent("2")])  # the refused ones have taken nothing from the first


@pytest.mark.never_rerun
def test_the_lock_ends_with_its_process(store_path: Path) -> None:
    code = (
        "import os, signal\nfrom sotbus.state.store.store import Intent, Store\n"
        f"Store({str(store_path)!r}).intend([Intent('1', '/comm', 'b', b'', 0, 2, b'')])\n"
        "os.kill(os.getpid(), signal.SIGKILL)"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == -9
    store = Store(str(store_path))
    assert [one.message_id for one in store.open_intents()] == ["1"]
    store.close()
