"""``make soak`` at its smallest. It goes on until every kind of recipient and fault was exercised."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import TESTS

pytestmark = pytest.mark.lab


def soak(folder: Path, *words: str) -> str:
    environ = os.environ | {"PYTHONPATH": str(TESTS)}
    command = [sys.executable, "-m", "soak", "--folder", str(folder), "--asks", "0", *words]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_few_messages_with_every_fault(tmp_path: Path) -> None:
    assert "planted faults: 11 of 11 found" in soak(tmp_path, "--messages", "1000", "--cuts", "0")


@pytest.mark.never_rerun
@pytest.mark.parametrize("layout", [("--restarts", "2"), ("--restarts", "4", "--linked")], ids=["one box", "linked"])
def test_a_service_answers_every_request_through_kills_and_restarts(tmp_path: Path, layout: tuple[str, ...]) -> None:
    assert "requests without a reply: 0" in soak(tmp_path, "--messages", "0", "--cuts", "0", "--asks", "600", *layout)


def test_one_power_cut_of_each_kind(lab_tools: None, tmp_path: Path) -> None:
    assert soak(tmp_path, "--messages", "0", "--cuts", "2").count("1 power losses") == 2
