"""Helpers for the unit and integration tests of the registry lock."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from support.world import MACHINE, World

from sotbus.errors import RegistryLockFailed
from sotbus.folder.lock.holder import Holder, own_record
from sotbus.folder.registry.lock import RegistryLock
from sotbus.machine.processes import start_ticks

SETTLE_S = 0.02


class Folder:
    """A comm folder with its lock, seen from this process."""

    def __init__(self, world: World) -> None:
        world.folder.ensure()
        self.world = world
        self.lock = RegistryLock(world.folder, world.box(), SETTLE_S)
        self.path = Path(world.folder.registry_lock)
        self.me = own_record(world.box(), fresh=True)

    def leaves(self) -> set[str]:
        return set(os.listdir(self.world.home)) - {"inbox", "self", "read"}

    def hold_as(self, record: Holder | str, path: Path | None = None) -> None:
        (path or self.path).write_text(f"{record}\n")

    def marker(self, record: Holder) -> Path:
        return self.world.home / f".registry.lock.reclaim.{record.leaf}"

    def record(self, of: int, /, **changed: str) -> Holder:
        """The record of a process of this machine, with some fields told otherwise."""
        fields = {
            "name": "vm",
            "machine": MACHINE,
            "boot": self.me.boot,
            "pidns": self.me.pidns,
            "pid": str(of),
            "start": start_ticks(of) or "1",
            **changed,
        }
        return Holder(**fields)

    def dead(self, start: int = 1) -> Holder:
        """The record of a process that is gone: this one's pid, another start."""
        return self.record(os.getpid(), start=str(start))

    def failure(self, bound_s: float = 0) -> str:
        """The words of a take that fails; the lock, and everything else, is as it was."""
        before = self.path.lstat(), self.leaves()
        with pytest.raises(RegistryLockFailed) as caught:
            self.lock.hold(bound_s)
        assert (self.path.lstat().st_ino, self.leaves()) == (before[0].st_ino, before[1])
        return str(caught.value)


class Clock:
    """A clock that only sleeping moves; notes each sleep and can do something in it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], None] = lambda: None) -> None:
        self.now = 1000.0
        self.sleeps: list[float] = []
        self.meanwhile = meanwhile
        monkeypatch.setattr(time, "monotonic", lambda: self.now)
        monkeypatch.setattr(time, "sleep", self._sleep)

    def _sleep(self, for_s: float) -> None:
        self.sleeps.append(round(for_s, 6))
        self.now += for_s
        self.meanwhile()


def held(folder: Folder, holder: Holder, why: str, blocker: Holder | None = None, more: str = "") -> str:
    """A pattern of the words of a held lock."""
    return (
        re.escape(
            f"FAILED: registry lock {folder.path} is held by {holder.name} pid {holder.pid} start {holder.start} ("
        )
        + r"\d+s"
        + re.escape(f" old): {why}. If it is dead, run any comm command on {(blocker or holder).name}.{more}")
    )


BY_HAND_CLAUSE = " No box can prove its death: if you know that it is dead, remove {} by hand and retry."
