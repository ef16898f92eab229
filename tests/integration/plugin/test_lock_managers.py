"""Tests of lock manager selection that need other processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.distributions import lay_out

import sotbus

pytestmark = pytest.mark.never_rerun

ROOT = Path(sotbus.__file__).parents[1]
IN_TREE = sorted((ROOT / "plugins").glob("*/sotbus_*"))


@pytest.mark.quick
def test_a_command_imports_no_plugin_behind_the_one_that_knows_the_mount(tmp_path: Path) -> None:
    lay_out(tmp_path, "chime", "[sotbus]\nchime = chime_hooks\n", chime_hooks="raise SystemExit('imported')")
    loaded = loaded_by(
        "from sotbus.plugin import lock_managers as it\n"
        "from sotbus.folder.lock.managers import choose\n"
        "from sotbus.api import Mount\n"
        "factories = it.resolve(('nfs', 'tmux', 'zmq', 'filesystem', 'chime'), print)\n"
        "assert choose(Mount('/', 'ext4', '/dev/vda', (), ()), 'abc', factories).identity == 'local abc'",
        tmp_path,
    )
    assert loaded.isdisjoint({"pluggy", "trio", "chime_hooks", "sotbus.plugin.manager"})


def test_the_cold_path_loads_neither_pluggy_nor_trio_nor_typing() -> None:
    loaded = loaded_by(
        "from sotbus.plugin import lock_managers as it\n"
        "assert [factory(None, 'abc') for factory in it.resolve(('filesystem', 'nfs'), print)] == [None, None]"
    )
    assert {"sotbus_filesystem", "sotbus_nfs"} <= loaded
    assert loaded.isdisjoint({"pluggy", "trio", "typing", "dataclasses", "importlib.metadata", "sotbus.plugin.manager"})


def loaded_by(program: str, *folders: Path) -> set[str]:
    """The modules that a program imports in an interpreter of its own, with these folders and no site-packages."""
    path = os.pathsep.join([str(ROOT), *(str(package.parent) for package in IN_TREE), *map(str, folders)])
    done = subprocess.run(
        [sys.executable, "-S", "-X", "importtime", "-c", program],
        env={"PYTHONPATH": path},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    return {line.rsplit("|", 1)[1].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}


def test_with_a_warm_cache_a_third_party_plugin_costs_no_slow_import(tmp_path):
    lay_out(tmp_path / "site", "chime", "[sotbus]\nchime = chime_hooks\n", chime_hooks="")
    program = f"from sotbus.plugin.lock_managers import resolve; resolve(['chime'], print, '{tmp_path}/cache')"
    assert "importlib.metadata" in loaded_by(program, tmp_path / "site")
    assert loaded_by(program, tmp_path / "site").isdisjoint({"importlib.metadata", "pluggy"})
