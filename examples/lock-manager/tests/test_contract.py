import pytest
from sotbus_fcntl import FcntlLocks

from sotbus.api import LockManager, Mount
from sotbus.testing import LockManagerContract


class TestFcntlLocks(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        return FcntlLocks(Mount("/home", "gpfs", "home", (), ()))
