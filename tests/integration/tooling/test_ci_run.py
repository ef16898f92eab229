""".ci/run and .ci/full, with stand-ins for make and for the commands that change the machine."""

import os
import re
import subprocess

import pytest
from support.paths import ROOT
from support.tools import require_tool

MAKE = """
echo "${ACCOUNT:-root} $*" >>"{folder}/calls"
echo "output of $1, SOTBUS_NO_SKIP=$SOTBUS_NO_SKIP"
case $2 in
ARGS=-n0\\ @*) grep -q flaky "${2#*@}"; exit ;;
esac
[ -d "{folder}/failing/$1" ] || exit 0
case $2 in
ARGS=--save-failures=*) saved=${2#*failures=}; cp -R "{folder}/failing/$1/." "${saved%% *}" ;;
esac
exit 2
"""
"""It fails the targets that have a folder in ``failing``. A rerun passes if the test's name says flaky."""

STAND_INS = {
    "make": MAKE,
    "setpriv": 'export ACCOUNT=$2; shift 5; exec "$@"',
    **dict.fromkeys(("apt-get", "micromamba", "useradd", "chown", "git"), ""),
}


class Run:
    """A finished run of a copy of the script. ``failing`` maps make's targets to the failed tests that they save."""

    def __init__(self, folder, script, *arguments, failing=None):
        for name, text in STAND_INS.items():
            (folder / name).write_text("#!/bin/sh\n" + text.replace("{folder}", str(folder)))
            (folder / name).chmod(0o755)
        (folder / ".ci").mkdir()
        for path in (ROOT / ".ci").iterdir():
            text = path.read_text().replace("/usr/sbin/", f"{folder}/").replace(" PATH=", f" PATH={folder}:")
            (folder / ".ci" / path.name).write_text(text)
        for target, tests in (failing or {}).items():
            saved = folder / "failing" / target
            saved.mkdir(parents=True)
            for number, test in enumerate(tests):
                (saved / f"{number}.id").write_text(f"{test}\n")
                (saved / f"{number}.txt").write_text(f"why {test} failed\n")
        (folder / "calls").touch()
        command = [require_tool("bash", "bash"), folder / ".ci" / script, *arguments]
        done = subprocess.run(command, env={"PATH": f"{folder}:{os.environ['PATH']}"}, capture_output=True, text=True)
        self.status = done.returncode
        self.out = done.stdout
        self.errors = done.stderr
        self.results = dict(re.findall(r"^(\S+) +(ok|FLAKY|FAILED) +\d+:\d\d +\d+:\d\d", self.out, re.MULTILINE))
        self.not_ok = {name: result for name, result in self.results.items() if result != "ok"}
        calls = [line.split() for line in (folder / "calls").read_text().splitlines()]
        self.accounts = {call[1]: call[0] for call in calls}
        self.reruns = [call[:2] for call in calls if "ARGS=-n0" in call]


@pytest.mark.parametrize("script", ["run", "full"])
def test_a_green_run_calls_real_targets_and_prints_their_output(tmp_path, script):
    run = Run(tmp_path, script)
    assert (run.status, run.errors, run.not_ok) == (0, "", {})
    assert {"lint", "types", "tiers", "test", "medium", "kills", "compat", "wheel"} <= run.results.keys()
    makefile = (ROOT / "Makefile").read_text().replace("$(VENV)", ".venv")
    for target in run.accounts:
        assert f"\n{target}:" in makefile
        assert f"output of {target}, SOTBUS_NO_SKIP=1" in run.out


def test_the_commands_of_the_readme_run_as_an_ordinary_user(tmp_path):
    accounts = Run(tmp_path, "run").accounts
    assert {target for target in accounts if accounts[target] != "root"} == {"demo", "test"}


@pytest.mark.parametrize(("script", "background"), [("run", "types"), ("full", "slurm")])
def test_a_failure_fails_the_run_but_stops_no_other_suite(tmp_path, script, background):
    run = Run(tmp_path, script, failing={"lint": [], "kills": [], background: []})
    assert (run.status, run.reruns) == (1, [])
    assert run.not_ok == dict.fromkeys(("lint", "kills", background), "FAILED")
    assert {"test", "compat", "lab"} <= run.accounts.keys()


def test_five_failed_tests_are_rerun_by_the_same_user_and_printed_as_flaky(tmp_path):
    run = Run(tmp_path, "run", failing={"test": ["flaky[a $b]"], "medium": ["flaky"] * 4})
    assert (run.status, run.not_ok) == (0, {"test": "FLAKY", "medium": "FLAKY"})
    assert run.reruns == [["sotbus-ci", "test"]] + [["root", "medium"]] * 4
    assert "FLAKY flaky[a $b]\nIts first failure:\nwhy flaky[a $b] failed\n" in run.out


def test_a_test_that_fails_again_fails_the_run(tmp_path):
    run = Run(tmp_path, "run", failing={"medium": ["broken", "flaky"]})
    assert (run.status, run.not_ok) == (1, {"medium": "FAILED"})
    assert "FLAKY broken" not in run.out


def test_six_failed_tests_are_not_rerun(tmp_path):
    run = Run(tmp_path, "run", failing={"test": ["flaky"] * 3, "medium": ["flaky"] * 3})
    assert (run.status, run.reruns) == (1, [])


def test_a_suite_over_its_budget_is_named_and_passes():
    script = ". .ci/common.sh; late() { SECONDS=90; }; run tardy 1:08 late; summarize 25:00"
    out = subprocess.check_output([require_tool("bash", "bash"), "-uc", script], cwd=ROOT, text=True)
    assert re.search(r"^tardy +ok +1:\d\d +1:08  over budget\ntotal +1:\d\d +25:00$", out, re.MULTILINE)


def test_full_runs_only_the_named_suites(tmp_path):
    run = Run(tmp_path, "full", "lab-slow", "slurm")
    assert (run.status, list(run.results)) == (0, ["debian-tools", "venv", "lab-slow", "slurm"])


def test_full_refuses_an_unknown_suite_before_it_runs_any(tmp_path):
    run = Run(tmp_path, "full", "lab", "lob")
    assert (run.status, run.accounts) == (2, {})
    assert "unknown suite 'lob'; choose from: lint " in run.errors
