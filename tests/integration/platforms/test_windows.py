"""Simulated Windows: every way in points to WSL."""

import runpy
import subprocess
import sys
from unittest.mock import patch

import pytest
from support.paths import ROOT

BIN = ROOT / "bin"
REFUSAL = "sotbus does not run on Windows; install it in WSL: https://learn.microsoft.com/windows/wsl\n"


def python(home, *words):
    environ = home.environ | {"TEST_PLATFORM": "windows"}
    return subprocess.run([sys.executable, *words], env=environ, capture_output=True, text=True)


@pytest.mark.parametrize("words", [["-m", "sotbus"], [BIN / "sotbus"]])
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


@pytest.mark.parametrize(("platform", "scripts"), [("win32", ["sotbus.cmd"]), ("linux", [])])
def test_only_a_build_on_windows_adds_the_batch_file(platform, scripts):
    hook, data = runpy.run_path(str(BIN / "build_hook.py"))["WindowsCommand"], {"shared_scripts": {}}
    with patch.object(sys, "platform", platform):
        hook.initialize(None, "standard", data)
    assert list(data["shared_scripts"].values()) == scripts
    assert REFUSAL in (BIN / "sotbus.cmd").read_text()
