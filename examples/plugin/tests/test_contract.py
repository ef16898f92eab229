import os
from collections.abc import Callable
from pathlib import Path

import pytest
from sotbus_flag import Flag

from sotbus.testing import WakerContract


class TestFlag(WakerContract):
    @pytest.fixture
    def waker(self) -> Flag:
        return Flag()

    @pytest.fixture
    def environ(self, tmp_path: Path) -> dict[str, str]:
        (tmp_path / "flag").touch()
        return {"MAIL_FLAG": str(tmp_path / "flag")}

    @pytest.fixture
    def was_woken(self, environ: dict[str, str]) -> Callable[[], bool]:
        os.utime(environ["MAIL_FLAG"], (0, 0))
        return lambda: os.stat(environ["MAIL_FLAG"]).st_mtime > 0
