"""A node without systemd that is killed, and one whose state folder a reboot has wiped."""

import json
import os
import shutil
import signal

import pytest
from support.setup_home import setup_home
from support.world import until

from sotbus.admin.setup.record import SetupRecord
from sotbus.client.session import autostart
from sotbus.config.loader import load
from sotbus.node import launch

CONFIG = f'[box]\nmachine_id = "{"a" * 32}"\n[node]\nautostart = true\n'

SLEEP = '#!/bin/sh\nwhile [ -e "$XDG_RUNTIME_DIR/hold" ]; do /bin/sleep 0.02; done\n'
"""The keeper's ``sleep``, which lasts for as long as the test wants."""


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path, "home") as home:
        home.write("bin/sleep", SLEEP).chmod(0o755)
        home.write("bin/phone", '#!/bin/sh\ncat >>"$HOME/phone"\n').chmod(0o755)
        home.write(home.config, f'{CONFIG}[wake]\ncommand = "{home.bin}/phone"\n')
        node = launch.describe(home.environ, load(str(home.config)), home.environ["SOT_COMM_HOME"], str(home.state))
        SetupRecord(str(home.record), node).save()
        home.run("node", "restart")
        yield home


def node_pid(home):
    until(lambda: autostart.is_up(home.client()) and len(home.keepers()) == 1)
    return json.loads(home.run("node", "--json"))["pid"]


def track(home):
    home.run("track", "--to", "human", "--name", "train", f"pid:{os.getpid()}")


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_killed_node_comes_back_five_times_and_then_doctor_says_why_not(home):
    track(home)
    for _ in range(6):
        home.kill(node_pid(home), with_keeper=False)
    until(lambda: not home.processes())
    assert "5 times in 15 minutes" in home.check("node")["text"]
    assert "running" in home.run("jobs")
    for path in (home.state / "revivals").iterdir():
        os.utime(path, (0, 0))
    home.kill(node_pid(home), with_keeper=False)
    os.kill(node_pid(home), signal.SIGTERM)
    until(lambda: not home.processes())
    assert "5 times" not in home.run("doctor", status=None)


@pytest.mark.never_rerun
@pytest.mark.slow_variants
@pytest.mark.parametrize("command", ["node stop", "setup --remove --yes", ""], ids=["stop", "remove", "no home"])
def test_a_killed_node_stays_down_if_it_is_no_longer_wanted(home, command):
    hold = home.write(f"{home.environ['XDG_RUNTIME_DIR']}/hold", "")
    home.kill(node_pid(home), with_keeper=False)
    assert home.keepers()
    home.run(*command.split()) if command else shutil.rmtree(home.path)
    hold.unlink()
    until(lambda: not home.processes())
    assert home.path.exists() == bool(command)


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_wiped_state_folder_is_reported_once(home):
    home.run("send", "--from", "ci", "human", "the build is red")
    track(home)
    until(lambda: any("train" in path.read_text() for path in home.path.glob("comm/state/open-work.vm")))
    home.kill(node_pid(home))
    shutil.rmtree(home.state)
    report = until(lambda: home.run("human", "--json"))
    assert "1 unfinished job (train), unread mail for human" in json.loads(report)["text"]
    until(lambda: any("lost its state" in path.read_text() for path in home.path.glob("phone")))
    home.kill(node_pid(home))
    home.run("node", "restart")
    until(lambda: json.loads(home.run("node", "--json"))["stalls"])
    assert "lost its state" in home.run("doctor", status=None)
    assert not home.run("human", "--json")


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize("ending", ["work done", "setup removed"])
def test_a_wipe_is_no_loss_if_nothing_was_open(home, ending):
    home.run("send", "--from", "ci", "human", "the build is red")
    track(home)
    until((home.path / "comm/state/open-work.vm").exists)
    for command in ("jobs forget 1", "human", "node stop") if ending == "work done" else ("setup --remove --yes",):
        home.run(*command.split())
    shutil.rmtree(home.state)
    home.run(*(("node", "restart") if ending == "work done" else ("setup", "--yes")))
    assert not (home.state / "lost-work.json").exists()
