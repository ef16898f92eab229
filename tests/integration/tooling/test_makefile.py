"""The Makefile's choice of a Python and of the number of workers, with a ``PATH`` of stand-ins."""

import os
import shutil
import subprocess

import pytest
from support.paths import ROOT
from support.tools import require_tool

PYTHON = """\
#!/bin/sh
case $1 in
-c) exit {status} ;;
-m) echo "venv by ${{0##*/}}" ;;
esac
"""


class Machine:
    def __init__(self, path):
        self.path = path
        self.bin = path / "the tools"
        for folder in (self.bin, path / "bin"):
            folder.mkdir()
        for name in ("Makefile", "bin/make_venv.sh"):
            shutil.copy(ROOT / name, path / name)
        (self.bin / "sh").symlink_to("/bin/sh")
        self.add("find", "#!/bin/sh\n")

    def add(self, name, script):
        (self.bin / name).write_text(script)
        (self.bin / name).chmod(0o755)

    def add_python(self, name, is_usable=True):
        self.add(name, PYTHON.format(status=int(not is_usable)))

    def make(self, *words):
        command = [require_tool("make", "make"), *words]
        return subprocess.run(command, cwd=self.path, env={"PATH": self.bin}, capture_output=True, text=True)

    def workers(self):
        done = self.make("--dry-run", "--old-file=.venv/.compiled", "test")
        assert done.stderr == ""
        words = done.stdout.split()
        return int(words[words.index("-n") + 1])


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path)
    machine.add_python("python3", is_usable=False)
    return machine


@pytest.mark.parametrize("name", ["python3", *(f"python3.{minor}" for minor in range(11, 16))])
def test_a_usable_python_is_found_by_any_of_its_names(machine, name):
    machine.add_python("python3.11", is_usable=False)
    machine.add_python(name)
    assert machine.make(".venv/bin/python").stdout == f"venv by {name}\n"


@pytest.mark.quick
def test_uv_supplies_the_python_if_python3_is_too_old(machine):
    machine.add_python("managed")
    machine.add("uv", f'#!/bin/sh\necho "{machine.bin}/managed"\n')
    assert machine.make(".venv/bin/python").stdout == "venv by managed\n"


def test_a_chosen_python_is_never_replaced(machine):
    for name in ("python3.11", "chosen"):
        machine.add_python(name)
    assert machine.make(".venv/bin/python", "PYTHON=chosen").stdout == "venv by chosen\n"
    refused = machine.make(".venv/bin/python", "PYTHON=python3")
    assert (refused.returncode, refused.stdout) == (2, "")


@pytest.mark.parametrize("has_uv", [False, True])
def test_without_a_usable_python_the_error_gives_a_remedy(machine, has_uv):
    if has_uv:
        machine.add("uv", "#!/bin/sh\nexit 2\n")
    done = machine.make(".venv/bin/python")
    assert done.returncode == 2
    assert "uv python install" in done.stderr
    assert "make PYTHON=" in done.stderr


def test_the_workers_are_counted_without_nproc(machine):
    assert machine.workers() == 2
    (machine.bin / "getconf").symlink_to(require_tool("getconf", "libc-bin"))
    assert machine.workers() == min(2 * os.cpu_count(), 16)
    machine.add("nproc", "#!/bin/sh\necho 64\n")
    assert machine.workers() == 16
