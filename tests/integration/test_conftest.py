"""A test run is isolated from whoever starts it, and a forked program behaves like a cold one."""

import os
import subprocess
import sys

import pytest
from support import fork_server
from support.paths import TESTS

INNER = """
import os, signal, pytest
from sotbus.machine.processes import ancestry

def test_it():
    assert signal.SIG_IGN not in map(signal.getsignal, (signal.SIGHUP, signal.SIGINT))
    assert ancestry(os.getpid()).layers() == []
    assert "CODEX_THREAD_ID" not in os.environ
    pytest.exit("isolated", 42)
"""

SELF_PORTRAIT = """
import atexit, os, signal, sys
print(sys.argv, os.getcwd(), os.umask(0), sorted(os.listdir("/proc/self/fd")), os.environ["ONLY"], input())
for name in ("cmdline", "environ"):
    print(open(f"/proc/self/{name}").read().rstrip(chr(0)), flush=True)
atexit.register(print, signal.getsignal(signal.SIGCHLD))
"""


def test_a_run_below_an_agent_sees_nothing_of_it_and_keeps_its_exit_status(tmp_path):
    (tmp_path / "test_inner.py").write_text(INNER)
    script = 'trap "" INT HUP; "$0" -m pytest -q -p conftest --rootdir . test_inner.py; exit $?'
    done = subprocess.run(
        ["codex", "-c", script, sys.executable],
        executable="/bin/sh",
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(TESTS), "CODEX_THREAD_ID": "x", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 42, done.stdout


@pytest.mark.parametrize("end", ["", "sys.exit(3)", "sys.exit('why')", "os.kill(os.getpid(), 9)"])
def test_a_forked_program_behaves_like_a_cold_one(tmp_path, end):
    words = [sys.executable, "-c", SELF_PORTRAIT + end, "an argument"]
    options = {"env": {"ONLY": "this"}, "cwd": tmp_path, "input": b"a line", "capture_output": True}
    assert vars(fork_server.run(words, **options)) == vars(subprocess.run(words, **options))
