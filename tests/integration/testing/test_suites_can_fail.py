"""Each contract test fails on what breaks its promise, and says what to fix."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from integration.testing.broken import BROKEN, NODES
from support.paths import ROOT

HERE = Path(__file__).parent


@pytest.mark.slow
def test_every_broken_implementation_is_found_by_the_test_for_it(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-rA", "--tb=no", f"--basetemp={tmp_path / 'base'}"]
    nodes = [f"{HERE / 'broken.py'}::{node}" for node in NODES]
    wide = os.environ | {"COLUMNS": "1000"}  # pytest shortens the messages to fit
    done = subprocess.run(
        [*command, *nodes], cwd=ROOT, env=wide, capture_output=True, text=True, timeout=240, check=False
    )
    failed = dict(re.findall(r"^FAILED \S*broken\.py::(.*?)(?: - (.*))?$", done.stdout, re.MULTILINE))
    assert [node for node in NODES if node not in failed] == [], done.stdout + done.stderr
    assert {node: failed[node] for node, says in NODES.items() if says not in failed[node]} == {}
    assert done.returncode == 1
    assert len(failed) == len(NODES) == sum(map(len, BROKEN.values()))
