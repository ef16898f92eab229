"""The lock managers of this tree, and the fake, under their contract."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from sotbus_filesystem.hooks import sotbus_lock_manager as make_filesystem
from sotbus_nfs.hooks import sotbus_lock_manager as make_nfs
from support.plugins.leases import Leases

from sotbus.api import LOCAL_FILE_SYSTEMS, FlockManager, LockManager, LockTimeoutError, Mount
from sotbus.folder.lock.managers import choose
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.guard import GuardedLockManager
from sotbus.testing import FakeLockManager, Hold, LockManagerContract

pytestmark = [pytest.mark.quick, pytest.mark.never_rerun]

MACHINE = "0123456789abcdef0123456789abcdef"
DISK = Mount("/", min(LOCAL_FILE_SYSTEMS), "/dev/vda2", ("rw",), ("rw",))  # any disk type of this system
NFS4 = Mount("/home", "nfs4", "filer:/home", ("rw",), ("rw", "vers=4.2", "local_lock=none"))
OVERLAY = Mount("/", "overlay", "overlay", ("rw",), ("rw",))


def made(manager: FlockManager | None) -> FlockManager:
    assert manager is not None
    return manager


class TestFilesystem(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        return made(make_filesystem(DISK, MACHINE))


class TestNfs(LockManagerContract):
    """The manager's own half; that the server's lock excludes is shown where there is a server."""

    @pytest.fixture
    def manager(self) -> LockManager:
        return made(make_nfs(NFS4))


class TestNone(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        return choose(OVERLAY, MACHINE, (), plugins=DEFAULTS)


class TestFake(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        return FakeLockManager()


class TestGuarded(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        return GuardedLockManager("plugin 'fake'", FakeLockManager())


@pytest.mark.slow
class TestLeases(LockManagerContract):
    """The sound original of the broken managers with leases."""

    @pytest.fixture
    def manager(self, tmp_path: Path) -> LockManager:
        return Leases(tmp_path / "server", lease_s=2.0)


@pytest.mark.medium
@pytest.mark.parametrize("identity", [f"leases@{MACHINE}", None], ids=["names a machine", "cannot be lost"])
def test_a_manager_for_one_box_may_have_a_local_key(tmp_path: Path, identity: str | None) -> None:
    manager = Leases(tmp_path / "server", lease_s=60.0)
    manager.key = lambda path: str(os.stat(path).st_dev)
    if identity:
        manager.identity = identity
    else:
        manager.fences_data = True
        manager.fence = lambda *_: False
    LockManagerContract().test_it_excludes_another_box_with_the_same_identity(manager, f"{tmp_path}/a.lock")


def test_the_fake_lock_manager_records_past_and_active_holds(tmp_path: Path) -> None:
    fake = FakeLockManager()
    path = str(tmp_path / "a.lock")
    with fake.hold(path, False, 1.5):
        assert fake.held == fake.holds == [Hold(path, False, 1.5)]
    assert fake.held == []


def test_the_fake_lock_manager_raises_an_injected_error_once(tmp_path: Path) -> None:
    fake = FakeLockManager()
    fake.fail(LockTimeoutError())
    with pytest.raises(LockTimeoutError), fake.hold(f"{tmp_path}/a.lock", True, 1.0):
        pass
    with fake.hold(f"{tmp_path}/a.lock", True, 1.0):
        pass


def test_the_fake_lock_manager_can_simulate_another_holder(tmp_path: Path) -> None:
    fake = FakeLockManager()
    with (
        fake.held_by_another(f"{tmp_path}/a.lock"),
        pytest.raises(LockTimeoutError),
        fake.hold(f"{tmp_path}/a.lock", False, 0.0),
    ):
        pass
