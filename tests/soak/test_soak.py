"""``make soak`` at its smallest. It goes on until every kind of recipient and fault was exercised."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from lab.conftest import lab_tools
from support.paths import TESTS

__all__ = ["lab_tools"]

pytestmark = pytest.mark.lab


def soak(folder: Path, *words: str) -> str:
    environ = os.environ | {"PYTHONPATH": str(TESTS)}
    command = [sys.executable, "-m", "soak", "--folder", str(folder), *words]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_few_messages_with_every_fault(tmp_path: Path) -> None:
    assert "planted faults: 11 of 11 found" in soak(tmp_path, "--messages", "1000", "--cuts", "0")


def test_one_power_cut_of_each_kind(lab_tools: None, tmp_path: Path) -> None:
    assert soak(tmp_path, "--messages", "0", "--cuts", "2").count("1 power losses") == 2
