"""Starting the node on demand, and ``sotbus node stop|restart``."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.setup_home import setup_home
from support.world import until

from sotbus.admin.setup.record import SetupRecord
from sotbus.client.session import autostart
from sotbus.client.session.autostart import ensure_node
from sotbus.config import variables
from sotbus.config.loader import load
from sotbus.machine.processes import environ_at_start
from sotbus.node import launch


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Provide a home folder in which setup has run, but no node is running."""
    monkeypatch.setattr(autostart, "START_S", 60)
    with setup_home(tmp_path) as home:
        home.write(home.config, f'[box]\nmachine_id = "{"a" * 32}"\n[node]\nautostart = true\n')
        record(home)
        yield home


def record(home, **changes):
    node = launch.describe(home.environ, load(str(home.config)), home.environ["SOT_COMM_HOME"], str(home.state))
    SetupRecord(str(home.record), node | changes).save()


def counted(home, script):
    """Record a node that runs this script; return the file that gets a line for each start."""
    record(home, command=["/bin/sh", "-c", f'echo >> "$HOME/starts"; {script}', sys.executable])
    return home.path / "starts"


@pytest.mark.quick
def test_twenty_simultaneous_starts_give_one_detached_node(home):
    starts = counted(home, 'exec "$0" -m sotbus "$@"')
    clients = [home.client(XDG_STATE_HOME=str(home.path / "other")) for _ in range(20)]
    with open(home.path / "inherited", "w") as file, ThreadPoolExecutor(20) as pool:
        os.set_inheritable(file.fileno(), True)
        assert all(pool.map(lambda client: ensure_node(client, 60), clients))
    [pid] = home.nodes()
    assert starts.read_text() == "\n"
    assert os.getsid(pid) != os.getsid(0)
    assert f"PPid:\t{os.getpid()}\n" not in Path(f"/proc/{pid}/status").read_text()
    os.kill(pid, signal.SIGSTOP)
    assert file.name not in map(os.path.realpath, Path(f"/proc/{pid}/fd").iterdir())
    environ = environ_at_start(pid, "/proc")
    assert environ["HOME"] == str(home.path)
    assert not environ.keys() & {"XDG_STATE_HOME", "SOT_COMM_SELF_FILE"}


@pytest.mark.slow
def test_a_crashed_node_is_started_again_and_a_stopped_one_is_not(home):
    home.run("join")
    home.kill(*home.nodes())
    assert not autostart.is_up(home.client())
    home.run("recipients")
    assert "Stopped" in home.run("node", "stop")
    assert "sotbus node restart" in home.run("recipients", status=1)
    assert not home.nodes()
    assert "Started" in home.run("node", "restart")
    assert not autostart.is_stopped(str(home.record))


def test_a_caller_that_does_not_wait_is_not_misled_by_the_lock_file_of_a_killed_node(home):
    home.run("join")
    assert ensure_node(home.client(), 0)
    home.kill(*home.nodes())
    assert not ensure_node(home.client(), 0)
    until(lambda: autostart.is_up(home.client()))


def test_stop_also_stops_a_node_that_is_still_starting(home):
    assert not ensure_node(home.client(), 0)
    home.run("node", "stop")
    assert not home.nodes()


@pytest.mark.never_rerun
def test_a_restart_that_is_killed_halfway_is_no_stop(home):
    halfway = (
        "import os; from sotbus.comm import Box; from sotbus.admin.setup.control import NodeControl;"
        "NodeControl(Box.here(os.environ)).stop(recorded=True, to_restart=True); print(flush=True); input()"
    )
    starts, pipe = counted(home, "true"), subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", halfway], env=home.environ, stdin=pipe, stdout=pipe) as setup:
        assert setup.stdout.readline()
        assert (ensure_node(home.client(), 600), starts.exists()) == (False, False)
        setup.kill()
    assert "node stop" not in autostart.start_hint(str(home.record))
    ensure_node(home.client(), 600)
    assert starts.read_text() == "\n"


def test_a_stop_does_not_persist_across_a_reboot(home):
    os.utime(home.write(autostart.stop_marker(str(home.record)), ""), (0, 0))
    assert not autostart.is_stopped(str(home.record))


def test_the_node_of_another_comm_folder_is_not_stopped(home):
    assert ensure_node(home.client(), 60)
    for action in ("stop", "restart"):
        home.run("node", action, status=1, SOT_COMM_HOME=str(home.path / "other"))
    assert home.nodes()


def test_a_failing_node_is_not_started_by_every_call(home, monkeypatch):
    monkeypatch.setattr(autostart, "RETRY_S", (0, 600))
    starts = counted(home, "echo no space >&2")
    assert not any(ensure_node(home.client(), 600) for _ in range(10))
    assert starts.read_text() == "\n"
    os.utime(home.state / "start.lock", (0, 0))
    ensure_node(home.client(), 600)
    assert starts.read_text() == "\n\n"
    assert "did not start: no space" in home.run("node", "restart", status=1)


def test_callers_do_not_wait_for_a_start_that_hangs(home):
    counted(home, "exec sleep 600")
    ensure_node(home.client(), 0)
    os.utime(home.state / "start.lock", (0, 0))
    assert not ensure_node(home.client(), 600)


def test_another_config_or_folder_starts_nothing(home):
    other = home.write("other.toml", home.config.read_text())
    home.run("recipients", "--config", str(other), status=1)
    ensure_node(home.client(SOT_COMM_HOME=str(home.path / "other")), 0)
    assert not home.state.exists()


@pytest.mark.parametrize("text", [None, "", "[]", '{"node": 3}', '{"node": {"environ": {}}}'])
def test_nothing_starts_without_a_valid_record(home, text):
    home.record.unlink()
    if text is not None:
        home.record.write_text(text)
    assert not ensure_node(home.client(), 60)
    assert not home.state.exists()


@pytest.mark.parametrize("command", ["node", "doctor"])
def test_diagnostics_start_nothing(home, command):
    home.run("init")
    home.write(".local/share/sotbus/plugins/claude/x", "")
    assert "sotbus node restart" in home.run(command, status=1)
    assert not home.state.exists()


def test_the_log_is_bounded(tmp_path):
    code = "from sotbus.node.detached import *\nfor _ in range(9): RotatingLog('log').write(bytes(LOG_BYTES // 2))"
    with open(tmp_path / "log", "a") as log:
        subprocess.run([sys.executable, "-c", code], cwd=tmp_path, stderr=log, check=True)
    sizes = {path.name: path.stat().st_size / autostart.LOG_BYTES for path in tmp_path.glob("log*")}
    assert sizes == {"log": 0.5, "log.1": 1}


def test_a_restart_with_an_invalid_peers_file_leaves_the_node_running(home):
    assert ensure_node(home.client(), 60)
    running = home.nodes()
    (home.record.parent / f"{home.client().box.declared_host}.peers.toml").write_text("[pears]\n")
    assert "peers.toml:1" in home.run("node", "restart", status=1)
    assert home.nodes() == running


def test_the_variables_of_plugins_come_from_the_starter_or_else_from_setup(home):
    saved = {**home.environ, "AGENT": "old", "TICKET": "saved", "OTHER": "saved"}
    node = launch.describe(saved, load(str(home.config)), saved["SOT_COMM_HOME"], str(home.state), ["AGENT", "TICKET"])
    variables.write(str(home.record), variables.updated({}, saved, node["renewed"]))
    start = (
        "import os, sys; from sotbus.state.environment import load_saved; load_saved(sys.argv[1]);"
        """os.system('echo "$AGENT $TICKET $OTHER." >"$HOME/seen"')"""
    )
    record(home, **node | {"command": [sys.executable, "-c", start, str(home.record)]})
    ensure_node(home.client(AGENT="new", OTHER="new"), 0)
    seen = home.path / "seen"
    until(lambda: seen.exists() and seen.read_text())
    assert seen.read_text() == "new saved .\n"
