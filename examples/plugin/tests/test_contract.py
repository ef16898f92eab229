import os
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

    @pytest.mark.trio
    async def test_the_flag_is_touched(self, waker: Flag, environ: dict[str, str]) -> None:
        os.utime(environ["MAIL_FLAG"], (0, 0))
        await waker.wake(waker.facts(environ), 1)
        assert os.stat(environ["MAIL_FLAG"]).st_mtime > 0
