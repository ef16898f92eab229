""".ci/run, with stand-ins for make and the installers."""

import os
import re
import subprocess

import pytest
from support.paths import ROOT
from support.tools import skip_or_fail

STAND_IN = """#!/bin/sh
echo "${0##*/} $1" >>"$CALLS"
echo "output of $1, SOTBUS_NO_SKIP=$SOTBUS_NO_SKIP"
case " $FAILING " in *" $1 "*) exit 2 ;; esac
"""


@pytest.fixture
def ci(tmp_path):
    """Run the script where the named targets fail. Return the process, its table of results, and make's targets."""
    if not (ROOT / ".ci/run").exists():
        skip_or_fail("needs a git checkout")
    for name in ("make", "apt-get", "micromamba"):
        (tmp_path / name).write_text(STAND_IN)
        (tmp_path / name).chmod(0o755)
    script = tmp_path / "run"  # a copy that changes no file of this machine
    script.write_text((ROOT / ".ci/run").read_text().replace("/usr/sbin/", f"{tmp_path}/"))

    def run(*failing):
        calls = tmp_path / "calls"
        env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CALLS": str(calls), "FAILING": " ".join(failing)}
        done = subprocess.run(["bash", script], env=env, capture_output=True, text=True, check=False)
        table = done.stdout.partition("=== Results")[2]
        results = dict(re.findall(r"^(\S+) +(ok|FAILED) +\d+:\d\d$", table, re.MULTILINE))
        return done, results, re.findall(r"^make ([a-z-]+)$", calls.read_text(), re.MULTILINE)

    return run


def test_a_green_run_starts_with_lint_and_types_and_reports_every_suite(ci):
    done, results, targets = ci()
    assert (done.returncode, done.stderr, set(results.values())) == (0, "", {"ok"})
    assert targets[:3] == ["lint", "types", "test"]
    for target in targets:
        assert target in results
        assert f"output of {target}, SOTBUS_NO_SKIP=1" in done.stdout


@pytest.mark.parametrize(
    ("failing", "suites"),
    [
        (["lint", "slow"], {"lint", "slow"}),
        (["slurm"], {"slurm"}),  # in the background
        (["create"], {"conda-tools"}),
    ],
)
def test_a_failure_fails_the_run_but_stops_no_other_suite(ci, failing, suites):
    done, results, targets = ci(*failing)
    assert done.returncode == 1
    assert {name for name, result in results.items() if result == "FAILED"} == suites
    assert {"test", "compat", "lab", "other-faults"} <= set(targets)
