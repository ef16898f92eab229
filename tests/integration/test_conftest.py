"""What the fixtures of all tests promise."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from support.paths import TESTS


def test_tests_hear_signals_though_whoever_started_them_ignores_them(tmp_path: Path) -> None:
    inner = tmp_path / "test_inner.py"
    inner.write_text("import signal\ndef test_it(): assert signal.SIG_IGN not in map(signal.getsignal, (1, 2))\n")
    done = subprocess.run(
        ["sh", "-c", 'trap "" INT HUP; exec "$0" -m pytest -q -p conftest --rootdir . test_inner.py', sys.executable],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(TESTS)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout
