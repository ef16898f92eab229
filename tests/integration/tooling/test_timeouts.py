"""A hung test fails by itself, its fixtures are torn down, and the run goes on."""

import re
import subprocess
import sys

import pytest
from support.paths import ROOT

HANGS = """
import pathlib, time, pytest, trio

pytestmark = pytest.mark.timeout(2)

@pytest.fixture
def plain(request):
    yield
    pathlib.Path(request.node.name).touch()

@pytest.fixture
async def in_trio(request):
    yield
    pathlib.Path(request.node.name).touch()

@pytest.fixture
def stuck(plain):
    yield
    time.sleep(600)

def test_sync(plain):
    time.sleep(600)

async def test_trio(in_trio):
    await trio.sleep_forever()  # the planted hang

async def test_blocked_loop(in_trio):
    time.sleep(600)

def test_own_loop(plain):
    trio.run(trio.sleep_forever)

def test_cleanup(plain):
    try:
        time.sleep(600)
    finally:
        time.sleep(600)

def test_teardown(stuck):
    assert False

@pytest.mark.timeout(300)
async def test_afterwards():
    await trio.sleep(0)
"""


def pytest_command(tmp_path, workers, *arguments):
    options = ["-c", ROOT / "pyproject.toml", "-p", "support.timeouts", "-n", workers, "--basetemp", tmp_path / "base"]
    return [sys.executable, "-m", "pytest", *options, *arguments]


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", "1"])
def test_each_kind_of_hang_fails_only_its_own_test(tmp_path, workers):
    (tmp_path / "test_hangs.py").write_text(HANGS)
    command = pytest_command(tmp_path, workers, "-rA", "test_hangs.py")
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    hung = {"test_sync", "test_trio", "test_blocked_loop", "test_own_loop", "test_cleanup", "test_teardown"}
    expected = {*(("FAILED", name) for name in hung), ("ERROR", "test_teardown"), ("PASSED", "test_afterwards")}
    assert set(re.findall(r"^([A-Z]+) .*?::(\w+)", output, re.MULTILINE)) == expected, output
    assert hung <= {path.name for path in tmp_path.iterdir()}
    assert "# the planted hang" in output


@pytest.mark.slow
def test_a_terminated_run_prints_its_failures(tmp_path):
    (tmp_path / "test_two.py").write_text(
        "import time\ndef test_fails(): assert False, 'the reason'\ndef test_hangs(): time.sleep(600)\n"
    )
    command = pytest_command(tmp_path, "1", "-v", "test_two.py")
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as run:
        assert any("FAILED" in line for line in run.stdout)
        run.terminate()
        assert "AssertionError: the reason" in run.stdout.read()
    assert run.returncode == pytest.ExitCode.INTERRUPTED
