"""Tests of lock manager selection that need other processes."""

from __future__ import annotations

import os
import site
import subprocess
import sys
from pathlib import Path

import pytest
from support.distributions import lay_out

import sotbus

pytestmark = pytest.mark.never_rerun

ROOT = Path(sotbus.__file__).parents[1]
IN_TREE = sorted((ROOT / "plugins").glob("*/sotbus_*"))


SLOW = {"trio", "logging", "importlib.metadata"}

READER = """
from sotbus.api import Mount
from sotbus.folder.lock.managers import choose
from sotbus.comm import Box
from sotbus.plugin.catalog import DEFAULTS, Catalog
from sotbus.plugin.index import read_index
names = {names!r}
factories = Catalog(names, read_index(names, {cache!r}, Box.here({{}}).declared_host), print).lock_managers()
assert choose(Mount("/", {fstype!r}, "/dev/vda", (), ()), "abc", factories, plugins=DEFAULTS).identity == {identity!r}
"""

LOCKS = """
from sotbus.api import FlockManager, hookimpl

@hookimpl
def sotbus_lock_manager():
    return FlockManager("chime here")
"""


def loaded_by(program: str, *folders: Path) -> set[str]:
    """The modules that a program imports in an interpreter of its own, which runs no .pth files."""
    path = [ROOT, *(package.parent for package in IN_TREE), *folders, *site.getsitepackages()]
    done = subprocess.run(
        [sys.executable, "-B", "-S", "-X", "importtime", "-c", program],
        env={"PYTHONPATH": os.pathsep.join(map(str, path)), "XDG_CACHE_HOME": str(folders[0].parent)},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    return {line.rsplit("|", 1)[1].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}


@pytest.mark.parametrize(("fstype", "identity"), [("ext4", "local abc"), ("tmpfs", "chime here")])
def test_a_reader_imports_only_the_plugins_that_it_needs_and_nothing_slow(tmp_path, fstype, identity):
    lay_out(tmp_path / "site", "chime", "[sotbus]\nchime = chime_hooks\n", chime_hooks=LOCKS)
    names = ("nfs", "tmux", "zmq", "filesystem", "chime")
    program = READER.format(names=names, cache=str(tmp_path / "sotbus"), fstype=fstype, identity=identity)
    assert "importlib.metadata" in loaded_by(program, tmp_path / "site")
    loaded = loaded_by(program, tmp_path / "site")
    assert loaded.isdisjoint({*SLOW, "sotbus_tmux", "sotbus_zmq"})
    assert ("chime_hooks" in loaded) == (fstype == "tmpfs")
