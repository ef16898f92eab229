"""A benchmark survives the failure of a program that it compares sotbus with, but not that of sotbus."""

import subprocess
import sys

import pytest
from support.paths import ROOT

RUN = """\
import sys, tempfile, pathlib
from benchmarks import harness
harness.TINY = True
from benchmarks import brokers, cold, hcom, many_agents
broken = sys.argv[1]
hcom.HCOM, hcom._isolated = broken, list
brokers.nats_server = brokers.redis_server = lambda: broken
with tempfile.TemporaryDirectory(prefix="sb-") as folder:
    base = pathlib.Path(folder)
    exec(sys.argv[2])
"""

BROKEN = """\
#!/bin/sh
case $1 in
start) echo "[hcom:luna]";;
list) echo "[]";;
*) echo "database is locked" >&2; exit 1;;
esac
"""


def run(tmp_path, code):
    program = tmp_path / "broken"
    program.write_text(BROKEN)
    program.chmod(0o755)
    words = [sys.executable, "-c", RUN, program, code]
    return subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "kept", "skipped"),
    [("cold.commands(base)", "poll / python", "/ hcom"), ("many_agents.sends(base)", "this tree, 64", "/ NATS")],
)
def test_a_failed_rival_skips_only_its_comparison_and_its_output_is_shown(tmp_path, code, kept, skipped):
    done = run(tmp_path, code)
    assert done.returncode == 0, done.stderr
    assert "database is locked" in done.stdout
    assert kept in done.stdout
    assert skipped not in done.stdout


@pytest.mark.slow
def test_a_failure_of_sotbus_fails_the_benchmark(tmp_path):
    done = run(tmp_path, "cold.SOTBUS = broken; cold.commands(base)")
    assert (done.returncode, "database is locked" in done.stderr) == (1, True)
