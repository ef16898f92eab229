"""Simulated Windows: every way in points to WSL."""

import subprocess
import sys

import pytest
from support.paths import ROOT

BIN = ROOT / "bin"
REFUSAL = "sotbus does not run on Windows; install it in WSL: https://learn.microsoft.com/windows/wsl\n"


def python(home, *words):
    environ = home.environ | {"TEST_PLATFORM": "windows"}
    return subprocess.run([sys.executable, *words], env=environ, capture_output=True, text=True)


@pytest.mark.quick
@pytest.mark.parametrize("words", [["-m", "sotbus"], [BIN / "_sotbus_command.py"]])
def test_the_command_prints_one_line(home, words):
    done = python(home, *words, "join")
    assert (done.returncode, done.stdout, done.stderr) == (1, "", REFUSAL)


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "code",
    ["import sotbus; sotbus.open_bus()", "from sotbus import *", "from sotbus.api import *", "import sotbus.comm"],
)
def test_the_python_api_raises_import_error(home, code):
    assert python(home, "-c", code).stderr.endswith(f"\nImportError: {REFUSAL}")
