import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.macos import MacPython
from support.setup_home import setup_home
from support.tools import require_linux


@pytest.fixture
def home(tmp_path):
    """A scratch home whose commands run on the system that TEST_PLATFORM names (site/sitecustomize.py)."""
    require_linux()
    with setup_home(tmp_path) as home:
        home.write("bin/sotbus", f'#!/bin/sh\nexec "{sys.executable}" -m sotbus "$@"\n').chmod(0o755)
        home.write(tmp_path / "terminal", '#!/bin/sh\nshift; exec "$@"\n').chmod(0o755)
        for name in ("sh", "sleep", "setsid"):
            (home.bin / name).symlink_to(shutil.which(name))
        home.write(".cache/sotbus/.keep", "")
        home.write(home.config, f'[box]\nmachine_id = "{"a" * 32}"\n[spawn]\nterminal = "{tmp_path}/terminal"\n')
        home.environ |= {"PYTHONPATH": str(Path(__file__).with_name("site")), "TEST_PLATFORM": "linux"}
        yield home


@pytest.fixture
def job(home):
    """Runs a script as a background job whose session leader has exited, and returns its output.

    ``name`` is the shell's process name, and ``wrapper`` is a command that runs it all.
    """
    detach = """if True:
        import os, sys
        if not os.fork():
            sys.stdin.read()
            os.execv("/bin/sh", [sys.argv[1], "-ec", sys.argv[2]])
    """

    def run(script, name="sh", wrapper=(), zombie=False):
        with subprocess.Popen(
            [*wrapper, sys.executable, "-S", "-c", detach, name, script],
            env=home.environ | {"SOT_COMM_SELF_FILE": ""},
            cwd=home.path,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as leader:
            os.waitid(os.P_PID, leader.pid, os.WEXITED | (os.WNOWAIT if zombie else 0))
            return leader.communicate(timeout=120)[0]

    return run


@pytest.fixture
def mac(home, tmp_path):
    """The scratch home, on a simulated Mac."""
    home.system = MacPython(tmp_path / "mac")
    home.python = str(home.system.python)
    del home.environ["PYTHONPATH"]
    home.write("bin/sotbus", f'#!/bin/sh\nexec "{home.python}" -m sotbus "$@"\n')
    home.write("syncs", "")
    (home.bin / "setsid").unlink()
    return home
