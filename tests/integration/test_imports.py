"""What a cold send may import."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from support.world import ENTRY, World

import sotbus

PACKAGE = Path(sotbus.__file__).parent
IN_TREE = sorted((PACKAGE.parent / "plugins").iterdir())

SLOW = {
    "argparse", "asyncio", "collections", "contextlib", "dataclasses", "datetime", "difflib", "enum", "functools",
    "hashlib", "importlib.metadata", "inspect", "json", "logging", "pathlib", "pluggy", "random", "re", "shutil",
    "signal", "socket", "subprocess", "tempfile", "threading", "tomli", "tomllib", "trio", "typing", "uuid", "zlib",
    "zmq",
}  # fmt: skip
"""Modules that the hot path does not need; see docs/adr/0002-cold-start.md."""


@pytest.mark.parametrize("settings", ["", "[message]\nmax_bytes = 300000\n"])
def test_a_cold_send_imports_nothing_that_it_does_not_need(world: World, settings: str) -> None:
    config = world.base / "c.toml"
    config.write_text(settings)
    (world.base / ".cache").mkdir()
    named = {"SOTBUS_CONFIG": str(config)}
    world.sotbus("a", "join", env=named)
    world.sotbus("b", "join", env=named)
    env = world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-a.txt"), **named})
    send = partial(
        subprocess.run,
        [sys.executable, "-S", "-X", "importtime", str(ENTRY), "send", "@b-vm", "x"],
        cwd=world.project("a"),
        env=env | {"PYTHONPATH": os.pathsep.join(str(PACKAGE.parent / path) for path in (".", *IN_TREE))},
        capture_output=True,
        text=True,
        check=True,
    )
    send()  # fills the caches of this interpreter
    done = send()
    assert done.stdout == "  filed -> @b-vm\n"
    loaded = {line.rsplit("|", 1)[1].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}
    assert "sotbus.comm.sending" in loaded
    assert loaded & SLOW == set()
    assert not [name for name in loaded if name.endswith(".harness")]
