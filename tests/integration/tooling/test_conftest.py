"""A test run is isolated from its caller and ends its processes, and a forked program behaves like a cold one."""

import fcntl
import os
import subprocess
import sys

import pytest
from support import fork_server
from support.paths import TESTS
from support.tmux import end_server
from support.tools import require_tool
from support.world import until

INNER = """
import os, signal, pytest
from sotbus.api import ancestry

def test_it():
    assert signal.SIG_IGN not in map(signal.getsignal, (signal.SIGHUP, signal.SIGINT))
    assert ancestry(os.getpid()).layers() == []
    assert "CODEX_THREAD_ID" not in os.environ
    assert "their-home" not in os.environ["HOME"] + os.environ.get("XDG_CONFIG_HOME", "")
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
    theirs = dict.fromkeys(("HOME", "XDG_CONFIG_HOME"), str(tmp_path / "their-home")) | {"CODEX_THREAD_ID": "x"}
    done = subprocess.run(
        ["codex", "-c", script, sys.executable],
        executable="/bin/sh",
        cwd=tmp_path,
        env={**os.environ, **theirs, "PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 42, done.stdout


@pytest.mark.parametrize("end", ["", "sys.exit(3)", "sys.exit('why')", "os.kill(os.getpid(), 9)"])
def test_a_forked_program_behaves_like_a_cold_one(tmp_path, end):
    words = [sys.executable, "-c", SELF_PORTRAIT + end, "an argument"]
    options = {"env": {"ONLY": "this"}, "cwd": tmp_path, "input": b"a line", "capture_output": True}
    assert vars(fork_server.run(words, **options)) == vars(subprocess.run(words, **options))


def test_ending_a_tmux_server_ends_an_orphan_in_its_pane_that_ignores_sighup(tmp_path):
    require_tool("tmux", "tmux")
    require_tool("flock", "util-linux")
    pane = "trap '' HUP; (flock lock sh -c 'touch held; sleep 600' &); sleep 600"
    tmux = ["tmux", "-S", tmp_path / "tmux", "-f", "/dev/null"]
    subprocess.run([*tmux, "new-session", "-d", "-c", tmp_path, "sh", "-c", pane], check=True)
    try:
        until((tmp_path / "held").exists)
    finally:
        end_server(tmp_path / "tmux")
    with (tmp_path / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # BlockingIOError while the orphan runs
