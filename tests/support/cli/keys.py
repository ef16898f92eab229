"""Helpers for the unit and integration tests of ``sotbus keys``."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from sotbus.cli.main import main
from sotbus.comm import Box
from sotbus.errors import SotbusError

ONE = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The config folder of this test, not there yet."""
    for name in [name for name in os.environ if name.startswith(("SOT", "XDG"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("sotbus.plugin.own_node.own_user", lambda *_: "ann")
    return tmp_path / "sotbus"


def run(*words: str, host: str = "vm") -> int:
    """One command; an error is its exit status."""
    try:
        return main(["keys", *words], Box(host, host, "0" * 32, None))
    except SotbusError as error:
        print(f"{type(error).__name__}: {error} | {error.hint}", file=sys.stderr)
        return error.exit_status
