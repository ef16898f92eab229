"""Linux without pidfds, with hidepid, and in a job that has outlived its session leader."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys

import pytest
from support.paths import SUPPORT
from support.tools import require_root, require_tool, skip_or_fail

from sotbus.machine.processes import start_ticks

CONVERSATION = "019f0b7e-5f1c-7bb2-8000-0123456789ab"


@pytest.mark.never_rerun
@pytest.mark.parametrize("platform", ["linux", "conda", "old-kernel", "seccomp"])
def test_a_program_that_ignores_sighup_is_watched_and_killed(home, platform):
    code = """if True:
        import sys
        from sotbus.comm import Box
        from sotbus.machine import process_watch, terminals
        pid, start = map(int, sys.argv[1:])
        processes, terminals.END_S = process_watch.Processes(Box.here({})), 0.05
        process_watch.send_signal(pid, str(start + 1), 15)  # a former owner of the pid
        print(processes.runs(processes.named(pid, start)))
        terminals.end(pid, str(start))
        print(processes.runs(processes.named(pid, start)))
    """
    with subprocess.Popen(
        ["sh", "-c", "trap '' HUP; echo; read x"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as program:
        program.stdout.readline()
        words = [sys.executable, "-c", code, str(program.pid), start_ticks(program.pid)]
        seen = subprocess.check_output(words, env=home.environ | {"TEST_PLATFORM": platform}, stderr=subprocess.STDOUT)
    assert (seen, program.returncode) == (b"True\nFalse\n", -signal.SIGKILL)


def test_conda_runs_codex_hooks_sends_to_addresses_and_wakes(home, job):
    home.environ["TEST_PLATFORM"] = "conda"
    home.run("setup", "--yes")
    home.write("input", json.dumps({"session_id": CONVERSATION}))
    assert "You are cx " in job("SOT_COMM_NAME=cx sotbus hook start --harness codex <input; :", "codex")
    home.write("input", json.dumps({"session_id": CONVERSATION.replace("a", "c")}))
    script = """
        SOT_COMM_NAME=cl sotbus hook start --harness claude <input
        sotbus hook wait --harness claude <input &
        sotbus service run ci -- sotbus send cl hello
        wait $! || echo "watcher: $?"
    """
    assert "watcher: 2" in job(script, "claude")


@pytest.mark.slow
def test_a_job_without_a_session_leader_holds_a_service_until_it_exits(home, job):
    home.run("setup", "--yes")
    script = "sotbus join --name job; sotbus service register ci; sotbus send ci hello; sotbus poll; sotbus service; :"
    lines = job(script).splitlines()
    assert any("job" in line and line.endswith("hello") for line in lines), lines
    assert lines[-1].split() == ["ci", "up"]
    assert home.run("service").split() == ["ci", "down"]
    assert job("sotbus service register ci; sotbus service; :", zombie=True).split()[-2:] == ["ci", "up"]


def test_service_register_with_no_process_above_it_names_service_run(job):
    assert job("exec sotbus service register ci").endswith("sotbus service run ci -- COMMAND'\n")


@pytest.fixture(params=[1, 2])
def hidepid(request):
    """A command prefix that hides other processes. Root without capabilities cannot see root with them."""
    require_root("to mount /proc")
    mount = f'{shutil.which("mount")} -t proc -o hidepid={request.param},gid=54321 proc /proc && exec "$@"'
    words = [require_tool("unshare", "util-linux"), "--mount", "--propagation=private", "sh", "-c", mount, "sh"]
    words += [require_tool("setpriv", "util-linux"), "--bounding-set=-all", "--inh-caps=-all"]
    if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (5, 8):
        skip_or_fail("needs Linux 5.8: before that, all mounts of /proc share their options")
    if subprocess.run([*words, "test", "!", "-e", f"/proc/{os.getpid()}/stat"]).returncode:
        skip_or_fail("needs a mount namespace in which /proc can be mounted")
    return words


@pytest.mark.slow
def test_hidepid_leaves_callers_attested_and_pins_usable(job, hidepid):
    script = """
        sotbus setup --yes
        export SOT_COMM_SELF_FILE="$HOME/pin"
        sotbus join --name job; sotbus service register ci; sotbus send ci hello; sotbus poll; :
    """
    output = job(script, wrapper=hidepid)
    assert any("job" in line and line.endswith("hello") for line in output.splitlines()), output
    assert "anon" not in output


@pytest.mark.never_rerun
def test_a_hidden_lock_holder_is_not_proved_dead(hidepid):
    code = """if True:
        import os
        from sotbus.folder.lock.holder import Holder, check_holder
        from sotbus.api import ancestry
        for pid in (os.getppid(), 2**31 - 1, 2**32 - 1):
            holder = Holder("vm", "m", "b", "1", str(pid), "1")
            print(check_holder(holder, holder)[0])
        above = ancestry(os.getpid())
        print(above.chain, above.readable, above.complete)
    """
    output = subprocess.check_output([*hidepid, sys.executable, "-c", code], text=True)
    assert output.splitlines() == ["unprovable", "dead", "dead", "[] True False"]


@pytest.mark.parametrize(("login_terminal", "is_typed"), [("$(tty)", True), ("/dev/pts/none", False)])
def test_a_hidden_program_made_a_known_terminal_only_if_that_is_sshds(hidepid, login_terminal, is_typed):
    code = "from sotbus.machine.shells import is_typed; print(is_typed('/proc'))"
    command = ["sh", "-c", f'SSH_TTY={login_terminal} exec "$@"', "sh", sys.executable, "-c", code]
    maker = [sys.executable, SUPPORT / "pty_maker.py"]
    output = subprocess.check_output([*maker, *hidepid, *command], stdin=subprocess.DEVNULL, text=True)
    assert output.strip() == str(is_typed)
