"""The plugin's parts under the contracts of sotbus."""

from __future__ import annotations

import os
import select
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from sotbus_stranger.bell import VARIABLE, Bell
from sotbus_stranger.lock_manager import OfdLockManager
from sotbus_stranger.settings import Settings
from sotbus_stranger.skiff import Skiff
from sotbus_stranger.spool import Spool

from sotbus.api import Harness, LockManager, Screen, Waker
from sotbus.testing import (
    Ends,
    HarnessCall,
    HarnessContract,
    HarnessExamples,
    LockManagerContract,
    TransportContract,
    WakerContract,
)


class TestOfdLockManager(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        return OfdLockManager("0123456789abcdef0123456789abcdef")


class TestSpool(TransportContract):
    link_s = 2.0

    @pytest.fixture
    def ends(self, tmp_path: Path) -> Ends:
        @asynccontextmanager
        async def outage() -> AsyncIterator[None]:
            """Nothing is read from a spool that others may write."""
            tmp_path.chmod(0o770)
            yield
            tmp_path.chmod(0o700)

        near, far = Spool("near", Settings(str(tmp_path), ("far",))), Spool("far", Settings(str(tmp_path), ("near",)))
        return Ends(near, far, "near", "far", outage=outage)


class TestBell(WakerContract):
    @pytest.fixture
    def waker(self) -> Waker:
        return Bell()

    @pytest.fixture
    def reader(self, tmp_path: Path) -> Iterator[int]:
        os.mkfifo(tmp_path / "bell")
        reader = os.open(tmp_path / "bell", os.O_RDWR | os.O_NONBLOCK)  # as a writer too, it sees no end of file
        yield reader
        os.close(reader)

    @pytest.fixture
    def environ(self, tmp_path: Path, reader: int) -> dict[str, str]:
        return {VARIABLE: str(tmp_path / "bell")}

    @pytest.fixture
    def was_woken(self, reader: int) -> Callable[[], bool]:
        return lambda: bool(select.select([reader], [], [], 0)[0])

    @pytest.fixture
    def foreign_environ(self) -> dict[str, str]:
        return {VARIABLE: "not/a/path/from/the/root"}


class TestSkiff(HarnessContract):
    @pytest.fixture
    def harness(self) -> Harness:
        return Skiff()

    @pytest.fixture
    def examples(self) -> HarnessExamples:
        return HarnessExamples(
            commands=[["/opt/skiff", "daemon"]],
            other_commands=[["skiffs"]],
            free=[],
            not_free=[Screen(["skiff>"], 0, 6, 80)],
            calls=[
                HarnessCall({"SKIFF_CHAT": "a"}, {}, "a"),
                HarnessCall({"SKIFF_CHAT": "a"}, {"chat": {"id": "b"}}, "b"),
            ],
        )
