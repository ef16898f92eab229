"""The files of examples/service, and the commands of docs/services.md, as a reader runs them."""

import re
import shlex
import shutil
import signal
import subprocess
import sys

import pytest
from support.paths import ROOT
from support.world import WAIT_S

from sotbus.testing import private_bus

PAGE = (ROOT / "docs" / "services.md").read_text()
EXAMPLE = ROOT / "examples" / "service"

PYTHON = shlex.quote(sys.executable)


@pytest.fixture
def folder(tmp_path):
    return shutil.copytree(EXAMPLE, tmp_path / "stage")


def run(folder, *words):
    done = subprocess.run([sys.executable, *words], cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.quick
@pytest.mark.parametrize("name", ["stage.py", "client.py", "test_stage.py"])
def test_the_page_shows_the_file(name):
    assert (EXAMPLE / name).read_text() in PAGE, "run 'make docs'"


@pytest.mark.parametrize("launcher", ["", f"{PYTHON} -m sotbus service run stage --"], ids=["name", "registered"])
def test_the_service_answers_its_client_but_not_its_test_and_stops_as_its_unit_says(folder, launcher):
    line = re.search("ExecStart=(.*)", PAGE)[1].replace("%h/stage/.venv/bin/python", PYTHON)
    stop = signal.Signals[re.search("KillSignal=(.*)", PAGE)[1]]
    command = shlex.split(f"{launcher} {line}")
    options = {"cwd": folder, "stderr": subprocess.PIPE, "preexec_fn": lambda: signal.signal(stop, signal.SIG_DFL)}
    with private_bus(host="rig"), subprocess.Popen(command, **options) as service:
        try:
            assert b"serving as stage" in service.stderr.readline()
            assert run(folder, "client.py", "stage@rig", "3") == "3.0\n"
            assert run(folder, "-m", *re.search(r"\$ (sotbus ask .*)", PAGE)[1].split()) == "3\n"
            assert "1 passed" in run(folder, "-m", "pytest")
            for words in re.findall(r"^sotbus prune .*", PAGE, re.MULTILINE):
                run(folder, "-m", *words.split())
        finally:
            service.send_signal(stop)
        assert service.wait(WAIT_S) == 0
        assert service.stderr.read() == b""  # it would have logged the test's bad request
