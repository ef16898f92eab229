"""The selection of suites, the check of the tiers, and the reports of skips and failures, in a small project."""

import os
import shutil
import subprocess
import sys

import pytest
from support.paths import ROOT

COPIED = (
    *(".ci/full", ".ci/common.sh", "tests/tiers.py"),
    *(f"tests/support/{name}.py" for name in ("__init__", "paths", "reports", "suites", "tools")),
)

FLAKY = """
@pytest.mark.parametrize("text", ["a 'b' $c"])
def test_flaky(text):
    is_first = not os.path.exists("ran")
    open("ran", "w").close()
    assert not is_first, "the first failure"
"""


class Project:
    def __init__(self, root):
        self.root = root
        for name in COPIED:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, root / name)
        for name in ("saved", "tests/unit", "tests/integration"):
            (root / name).mkdir()
        (root / "pytest.ini").write_text("[pytest]\ntestpaths = tests\npythonpath = tests\n")
        self.add("conftest.py", 'pytest_plugins = ["support.reports", "support.suites"]')

    def add(self, name, text):
        path = self.root / "tests" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"import os, pytest\n{text}\n")

    def python(self, *words):
        env = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return subprocess.run([sys.executable, *words], cwd=self.root, env=env, capture_output=True, text=True)

    def pytest(self, *words):
        return self.python("-m", "pytest", "-q", "-p", "xdist", "--suite=test", *words)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_the_closest_mark_chooses_the_suite_and_otherwise_the_folder(project):
    project.add("unit/test_a.py", "def test_unit(): pass\n@pytest.mark.medium\ndef test_scan(): pass")
    project.add("integration/test_b.py", "def test_plain(): pass\n@pytest.mark.quick\ndef test_quick(): pass")
    project.add(
        "integration/test_c.py",
        "pytestmark = pytest.mark.slow\ndef test_slow(): pass\n@pytest.mark.promise('jobs')\ndef test_promise(): pass",
    )
    lines = project.pytest("--collect-only").stdout.splitlines()
    assert {line.partition("::")[2] for line in lines if "::" in line} == {"test_unit", "test_quick", "test_promise"}


def test_the_check_names_tests_that_no_suite_runs_and_promises_that_left(project):
    project.add("unit/test_a.py", "@pytest.mark.promise('jobs')\ndef test_kept(): pass")
    project.add("unit/test_b.py", "@pytest.mark.promise('locks')\n@pytest.mark.slow\ndef test_demoted(): pass")
    project.add("unit/test_empty.py", "")
    project.add("netns/test_c.py", "def test_unmarked(): pass")
    done = project.python("tests/tiers.py")
    assert done.returncode == 1
    for name in ("test_demoted", "test_empty.py", "test_unmarked", "'locks'"):
        assert name in done.stderr
    assert "'jobs'" not in done.stderr


def test_skips_take_one_line_for_each_missing_tool(project):
    for number, tool in enumerate(("no-hammer", "no-saw", "no-hammer")):
        text = f"from support.tools import require_tool\ndef test_it(): require_tool('{tool}', 'kit')"
        project.add(f"unit/test_{number}.py", text)
    lines = [line for line in project.pytest("-n1").stdout.splitlines() if "SKIPPED" in line]
    assert lines == ["SKIPPED [2] needs no-hammer (kit)", "SKIPPED [1] needs no-saw (kit)"]


def test_a_saved_failure_can_be_rerun_alone(project):
    project.add("unit/test_a.py", f"{FLAKY}\ndef test_other(): pass")
    assert project.pytest("-n1", "--save-failures=saved").returncode == 1
    assert "AssertionError: the first failure" in (project.root / "saved/0.txt").read_text()
    assert "\n1 passed" in project.pytest("-n1", "-n0", "@saved/0.id").stdout


@pytest.mark.parametrize(
    "other",
    [
        pytest.param("@pytest.mark.never_rerun\ndef test_lock(): assert False", id="marked"),
        pytest.param("def test_crash(): os._exit(1)", id="crash"),
        pytest.param("import no_such_module", id="collection"),
    ],
)
def test_nothing_is_saved_beside_a_failure_that_must_count(project, other):
    project.add("unit/test_a.py", FLAKY)
    project.add("unit/test_b.py", other)
    assert project.pytest("-n1", "--save-failures=saved").returncode == 1
    assert os.listdir(project.root / "saved") == []
