"""Helpers for the unit and integration tests of the lock manager record."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from support.world import EXT4, World

from sotbus.errors import FilingFailed
from sotbus.folder.lock.gate import establish
from sotbus.machine.box import Box


class Folder:
    """A comm folder on a mount that the test tells, and its record."""

    def __init__(self, world: World) -> None:
        world.folder.ensure()
        self.world = world
        self.folder = world.folder
        self.path = Path(world.folder.manager_record)

    def mount(self, what: str) -> None:
        """Mount the comm folder as something else: ``fstype source super-options``."""
        self.world.mountinfo.write_text(EXT4 + f"22 21 0:50 / {self.world.home} rw,relatime - {what}\n")

    def facts(self) -> tuple[int, ...] | None:
        """What the record is, but for the time it was read."""
        if not self.path.exists():
            return None
        now = self.path.lstat()
        return now.st_ino, now.st_mode, now.st_size, now.st_mtime_ns, now.st_ctime_ns

    def leaves(self) -> set[str]:
        return set(os.listdir(self.world.home)) - {"inbox", "self", "read"}

    def refusal(self, box: Box, *, replace: bool = True) -> str:
        """The words of a hub that may not use the record, which stays as it is."""
        before = self.facts()
        with pytest.raises(FilingFailed) as caught:
            establish(self.folder, box, replace=replace)
        assert self.facts() == before
        assert self.leaves() <= {self.path.name}
        return str(caught.value)


def foreign(folder: Folder, record: str, writer: str, own: str) -> str:
    return (
        f"the inbox lock record names {record}, written by {writer}, a different lock manager from this hub's {own}: "
        f"stop every daemon on this comm folder, delete {folder.path}, then start the hub"
    )
