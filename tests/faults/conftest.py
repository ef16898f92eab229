"""Mounts for the fault tests: a file system that fails on request, some that are soon full, and a loop disk."""

from __future__ import annotations

import contextlib
import itertools
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from faults.faultfs import MountedFaultFS, is_mounted
from faults.loop_disk import LoopDisk
from support.tools import require_module, require_root, require_tool, skip_or_fail
from support.world import World

NEEDS = "needs /dev/fuse, fuse3 and mfusepy"


@pytest.fixture
def faultfs_factory(tmp_path: Path) -> Iterator[Callable[..., MountedFaultFS]]:
    """Makes mounts of faultfs.py, with the options of its command line, and takes them down after the test."""
    require_tool("/dev/fuse", "the fuse module of the kernel", NEEDS)
    require_tool("fusermount3", "fuse3", NEEDS)
    require_module("mfusepy", "mfusepy", NEEDS)
    numbers = itertools.count(1)
    with contextlib.ExitStack() as stack:

        def make(*options: str, backing: Path | None = None) -> MountedFaultFS:
            mounted = MountedFaultFS(tmp_path / f"faultfs-{next(numbers)}", *options, backing=backing)
            stack.callback(mounted.close)
            mounted.wait_until_mounted()
            return mounted

        yield make


@pytest.fixture
def faultfs(faultfs_factory: Callable[..., MountedFaultFS]) -> MountedFaultFS:
    """A file system that fails on request; flock(2) is the kernel's and works."""
    return faultfs_factory()


@pytest.fixture
def faultfs_granting(faultfs_factory: Callable[..., MountedFaultFS]) -> MountedFaultFS:
    """The same, which grants every flock(2) and so excludes no one."""
    return faultfs_factory("--grant-every-flock")


@contextlib.contextmanager
def _mounted(path: Path, mount_arguments: list[str]) -> Iterator[Path]:
    mount = require_tool("mount", "mount")
    umount = require_tool("umount", "mount")
    path.mkdir()
    mounted = subprocess.run([mount, *mount_arguments, str(path)], check=False, capture_output=True, text=True)
    if mounted.returncode != 0:
        skip_or_fail(f"needs a mount that works here: {mounted.stderr.strip()}")
    try:
        yield path
    finally:
        if subprocess.run([umount, str(path)], check=False, capture_output=True).returncode != 0:
            subprocess.run([umount, "--lazy", str(path)], check=False, capture_output=True)
        assert not is_mounted(path), f"{path} is still mounted"


@pytest.fixture
def small_tmpfs(tmp_path: Path) -> Iterator[Path]:
    """A tmpfs of 1 MiB."""
    require_root("to mount a tmpfs")
    with _mounted(tmp_path / "small-tmpfs", ["-t", "tmpfs", "-o", "size=1m", "tmpfs"]) as path:
        yield path


@pytest.fixture
def box_tmpfs(tmp_path: Path) -> Iterator[Path]:
    """A tmpfs with room for all the files of a node."""
    require_root("to mount a tmpfs")
    with _mounted(tmp_path / "box", ["-t", "tmpfs", "-o", "size=32m", "tmpfs"]) as path:
        yield path


def _make_image(image: Path, kind: str, package: str, size_bytes: int) -> None:
    require_root(f"to mount an {kind} image")
    require_tool("/dev/loop-control", "the loop module of the kernel")
    mkfs = require_tool(f"mkfs.{kind}", package)
    with open(image, "wb") as file:
        file.truncate(size_bytes)
    subprocess.run([mkfs, "-q", str(image)], check=True)


@pytest.fixture
def small_ext4(tmp_path: Path) -> Iterator[Path]:
    """An ext4 of 4 MiB, in an image file."""
    image = tmp_path / "small-ext4.img"
    _make_image(image, "ext4", "e2fsprogs", 4 << 20)
    with _mounted(tmp_path / "small-ext4", ["-t", "ext4", "-o", "loop", str(image)]) as path:
        yield path


@pytest.fixture(params=[("xfs", "xfsprogs"), ("ext4", "e2fsprogs")], ids=["xfs", "ext4"])
def loop_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LoopDisk]:
    """Each file system in turn, in an image file whose power can be cut."""
    kind, package = request.param
    image = tmp_path / "disk.img"
    _make_image(image, kind, package, 300 << 20)  # the minimum of XFS
    with _mounted(tmp_path / "disk", ["-t", kind, "-o", "loop", str(image)]) as path:
        yield LoopDisk(kind, image, path)
    image.unlink()


@pytest.fixture
def shm_world(tmp_path: Path) -> Iterator[World]:
    """A ``world`` in memory where possible. A killed process loses nothing that it has handed to the kernel."""
    memory = "/dev/shm"
    if not os.access(memory, os.W_OK):
        yield World(tmp_path)
        return
    with tempfile.TemporaryDirectory(prefix="sotbus-kill-", dir=memory) as base:
        yield World(Path(base))
