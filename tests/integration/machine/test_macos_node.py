"""The experimental node on a simulated Mac, and the self-test before it. ``make macos`` runs the other node tests."""

import json
import os
import resource
import socket
import subprocess

import psutil
import pytest
from support.agent_program import install_program
from support.config_files import load_config
from support.world import until

from sotbus.comm import Box
from sotbus.machine import NO_NODE
from sotbus.node import self_test

CONVERSATION = "019f0b7e-5f1c-7bb2-8000-0123456789ab"
START = "SOT_COMM_NAME=cl sotbus hook start --harness claude <input"
NIGHT_S = 8 * 3600


@pytest.fixture
def mac(mac):
    mac.write("input", json.dumps({"session_id": CONVERSATION}))
    return mac


def node_pid(mac):
    return json.loads(mac.run("node", "--json"))["pid"]


def test_the_checks_of_the_self_test_hold_on_linux():
    box = Box.here({})
    failed = {name for name, why in self_test.run(box).results.items() if why}
    assert failed == (set() if box.machine_id else {"host and boot UUID"})


def test_setup_starts_the_node_after_its_self_test_and_agents_are_woken(mac, job):
    install_program(mac.bin, "claude")
    output = mac.run("setup", "--yes")
    for expected in ("its self-test passed", "The node is experimental on macOS", "started (pid", "Done."):
        assert expected in output, output
    script = f"""
        {START}
        sotbus hook wait --harness claude <input &
        sotbus service run ci -- sotbus send cl hello
        wait $! || echo "watcher: $?"
        :
    """
    output = job(script, "claude")
    assert ("Your address is cl@" in output, "watcher: 2" in output) == (True, True), output
    assert "running, no links (experimental on macOS)" in mac.run("doctor")

    pid = node_pid(mac)
    assert "up to date" in mac.run("setup", "--yes")
    mac.kill(pid)
    assert "ci" in mac.run("service")  # any command starts it again
    mac.run("setup", "--remove", "--yes")
    assert mac.nodes() == []
    assert NO_NODE in mac.run("serve", status=1)
    assert not list((mac.path / "Library").rglob("sotbus"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "line"),
    [
        ({"TEST_BROKEN": "peer"}, "peer credentials     FAILED: the pid of a socket's peer is wrong"),
        ({"TEST_BROKEN": "gethostuuid"}, "host and boot UUID   FAILED: the host UUID cannot be read"),
        ({"TEST_BROKEN": "clock"}, "clocks               FAILED: the clock that counts sleep is off by 360"),
        ({"TEST_BROKEN": "cwd"}, "program and files    FAILED: RuntimeError in cwd ("),
        ({"TEST_BROKEN": "child"}, "describe itself: RuntimeError in getrlimit ("),
    ],
)
def test_a_failed_self_test_prints_a_report_without_secrets_and_starts_nothing(mac, fault, line):
    output = mac.run("setup", "--yes", **fault)
    report = output.partition("its self-test failed:\n")[2].partition("locks and exit")[0]
    assert line in report, output
    assert "send the self-test's report" in output
    assert not [secret for secret in ("/", "0A1B2C3D", socket.gethostname()) if secret in report]
    assert NO_NODE in mac.run("recipients", status=1) + mac.run("link", "gpu", "--yes", status=1)
    assert (mac.nodes(), mac.state.exists()) == ([], False)
    assert not load_config(mac.config).node_autostart


@pytest.mark.slow
def test_a_self_test_that_fails_later_stops_the_node_until_one_passes(mac, job):
    mac.run("setup", "--yes")
    mac.run("setup", "--yes", TEST_BROKEN="peer")
    greeting = job(f"{START}; sotbus whoami; sotbus join; sotbus list; sotbus doctor; :", "claude")
    assert ("send @HANDLE" in greeting, "cl@" in greeting, "no faults in" in greeting) == (True, False, True), greeting
    assert mac.nodes() == []
    assert NO_NODE in mac.run("node", "restart", status=1)
    assert "started (pid" in mac.run("setup", "--yes")


def test_the_host_name_is_kept_without_a_node_too(mac):
    del mac.environ["SOT_SELF_HOST"]
    mac.run("setup", "--yes", TEST_BROKEN="peer", TEST_HOST_NAME="Anns-Mac.local")
    assert "-Anns-Mac" in mac.run("join", "--pid", str(os.getpid()), TEST_HOST_NAME="dhcp-7")


@pytest.mark.slow
def test_a_mac_keeps_the_host_name_that_setup_saw_until_it_is_renamed(mac):
    del mac.environ["SOT_SELF_HOST"]
    mac.config.unlink()
    mac.environ["TEST_HOST_NAME"] = "Anns-Mac.local"
    mac.run("setup", "--yes")
    mac.run("join", "--name", "ann", "--pid", str(os.getpid()))
    mac.kill(node_pid(mac))

    mac.environ["TEST_HOST_NAME"] = "dhcp-7.campus.example"
    mac.run("send", "ann", "hello")
    assert "hello" in mac.run("poll")
    assert "up to date" in mac.run("setup", "--yes")
    assert json.loads(mac.run("node", "--json"))["node"].endswith(".anns-mac")
    assert "nothing was moved" in mac.run("init", "--rename", "other", status=1)

    mac.environ["TEST_HOST_NAME"] = "studio"
    mac.run("init", "--rename", "anns-mac")
    mac.environ["TEST_HOST_NAME"] = "dhcp-8"
    mac.run("setup", "--yes")
    assert json.loads(mac.run("node", "--json"))["node"].endswith(".studio")
    assert json.loads(mac.run("whoami", "--json"))["handle"] == "ann"
    assert "no faults in" in mac.run("doctor")


@pytest.mark.slow
def test_declining_the_plan_allows_no_node(mac):
    mac.run("setup", status=2)
    assert NO_NODE in mac.run("serve", status=1)


@pytest.mark.slow
def test_a_night_of_sleep_counts_for_the_node_its_jobs_and_a_stop(mac):
    mac.run("setup", "--yes")
    mac.run("join", "--name", "ann", "--pid", str(os.getpid()))
    os.mkfifo(mac.path / "gate")
    mac.run("run", "--to", "@ann", "--", "sh", "-c", "read line <gate")
    mac.system.sleep(NIGHT_S)
    until(lambda: "stood still" in (mac.state / "node.log").read_text())
    mac.write("gate", "\n")
    assert "8h" in mac.run("poll", "--wait", "30")

    pid = node_pid(mac)
    mac.run("node", "stop")
    assert pid not in mac.nodes()
    mac.system.sleep(NIGHT_S)
    assert "was stopped" in mac.run("recipients", status=1)


@pytest.mark.slow
def test_the_node_raises_its_limit_of_open_files_and_needs_a_token_for_http(mac):
    low = ["sh", "-c", 'ulimit -Sn 256; exec "$0" -m sotbus setup --yes', mac.python]
    subprocess.run(low, env=mac.environ, cwd=mac.path, check=True, capture_output=True)
    assert psutil.Process(node_pid(mac)).rlimit(resource.RLIMIT_NOFILE)[0] >= 1024
    mac.write(mac.config, mac.config.read_text() + '[http]\nlisten = "127.0.0.1:7700"\n')
    assert "requires a token, because this system does not tell" in mac.run("serve", "--check", status=1)


@pytest.mark.slow
def test_no_agent_is_told_an_address_while_the_node_is_stopped(mac, job):
    mac.run("setup", "--yes")
    mac.run("node", "stop")
    greeting = job(f"{START}; :", "claude")
    assert ("You are cl " in greeting, "cl@" in greeting) == (True, False), greeting
