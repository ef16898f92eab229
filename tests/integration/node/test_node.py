"""A node from its start to its end, as a process: who may start one, how it is told things, and how it ends."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import shutil
import signal
import socket
import sqlite3
import stat
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.node_world import FILE, HELLO, NodeWorld, request
from support.world import until

import sotbus
from sotbus.cli.node import format_status
from sotbus.config.peers import clash
from sotbus.folder.lock.gate import NoHubAdvice
from sotbus.machine import system
from sotbus.wire.results import NodeStatus

ONE_PEER = '[peers."ann.box1"]\nrole = "linked"\npublic_key = "%s"\n'
KEY = "rq:rM>}U?@Lns47E1%kR.o@n%FcmmsL/@{H8]yf7"
"""A CURVE key of the ZeroMQ Z85 specification's kind."""

OTHER_KEY = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"


PATIENT = {"SOT_INBOX_LOCK_WAIT_SECS": "60"}
"""For a node whose filings wait for a lock that a test holds, however slow the machine is."""


@contextmanager
def held(path: str) -> Iterator[None]:
    """An inbox lock, held by this process: a filing waits for it."""
    with open(path, "ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def until_under_way(nodes: NodeWorld) -> None:
    """Wait until the node has taken a filing, and has begun to wait for the inbox lock that a test holds."""
    until(lambda: nodes.state()["mailboxes"]["depth"])
    assert not nodes.state()["filings"]


def peers_file(nodes: NodeWorld) -> Path:
    path = nodes.config / "sotbus" / "vm.peers.toml"
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


# ---- the start


def test_a_node_reports_readiness_to_its_manager_and_its_log(nodes: NodeWorld) -> None:
    node = nodes.begin()
    ready = node.until_said("READY=1")
    assert f"is serving {nodes.home}" in ready
    started = until(lambda: node.events("started"))[0]
    assert started["socket"] == str(nodes.socket)
    assert started["node"].endswith(".vm")
    assert stat.S_IMODE(nodes.socket.stat().st_mode) == 0o600
    assert stat.S_IMODE(nodes.socket.parent.stat().st_mode) == 0o700


def test_a_second_node_names_the_first_and_leaves_it_alone(nodes: NodeWorld) -> None:
    first = nodes.serve()
    second = nodes.command("serve")
    assert second.returncode == 1
    assert f"pid {first.pid}" in second.stderr
    assert f"kill {first.pid}" in second.stderr
    assert nodes.state()["pid"] == first.pid


# ---- the end


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_terminated_node_reports_it_and_removes_its_socket(nodes: NodeWorld, number: int) -> None:
    node = nodes.serve()
    with nodes.wire() as wire:
        wire.greet()
        assert node.end(number) == 0
        assert wire.hear() is None
    node_said = node.events("stopped")
    assert len(node_said) == 1
    assert not nodes.socket.exists()


def test_stopping_is_reported_before_requests_are_drained(nodes: NodeWorld) -> None:
    nodes.join("far")
    node = nodes.serve(env=PATIENT)
    with nodes.wire() as wire, nodes.wire() as other:
        other.greet()
        wire.greet()
        with held(nodes.folder.inbox_lock("far")):
            wire.say(FILE)
            until_under_way(nodes)
            node.tell(signal.SIGTERM)
            node.until_said("STOPPING=1")
            refused = other.ask("comm.file", {"from": "a", "to": "far", "text": "too late"})
            assert refused["code"] == "busy", "nothing new is taken"
            assert node.process.poll() is None
        heard = wire.hear()
        assert heard is not None
        assert heard["payload"] == {"ok": True}
    assert node.wait() == 0
    assert [line["msg"] for line in nodes.lines("far")] == ["/slash msg"]


@pytest.mark.slow
def test_a_drain_is_bounded(nodes: NodeWorld) -> None:
    nodes.join("far")
    node = nodes.serve(env=PATIENT)
    with nodes.wire() as wire, held(nodes.folder.inbox_lock("far")):
        wire.say(HELLO + FILE)
        until_under_way(nodes)
        began = time.monotonic()
        assert node.end() == 0
        assert time.monotonic() - began > 4
    assert nodes.lines("far") == []


# ---- a reload


def test_sighup_loads_the_new_peers_or_keeps_the_old(nodes: NodeWorld) -> None:
    path = peers_file(nodes)
    path.write_text(ONE_PEER % KEY)
    node = nodes.serve()

    def reload(event: str) -> list[str]:
        before = len(node.events(event))
        node.tell(signal.SIGHUP)
        assert "MONOTONIC_USEC=" in node.until_said("RELOADING=1")
        node.until_said("READY=1")
        until(lambda: len(node.events(event)) == before + 1)
        return [link["node"] for link in nodes.state()["links"]]

    assert [link["node"] for link in nodes.state()["links"]] == ["ann.box1"]
    path.write_text((ONE_PEER % KEY) + (ONE_PEER % KEY).replace("ann.box1", "bob.box2").replace("linked", "emperor"))
    assert reload("not reloaded") == ["ann.box1"], "whole or not at all"
    assert "emperor" in node.events("not reloaded")[0]["error"]
    path.write_text("[peers\n")
    assert reload("not reloaded") == ["ann.box1"]
    path.write_text((ONE_PEER % KEY).replace("ann.box1", "bob.box2"))
    assert reload("reloaded") == ["bob.box2"]
    path.unlink()
    assert reload("not reloaded") == ["bob.box2"], "a file that is gone says nothing"
    assert f"{path} is missing; keeping the current peers" in node.events("not reloaded")[-1]["error"]
    assert not node.events("every link was cut")
    path.touch()
    assert reload("reloaded") == []
    [cut] = node.events("every link was cut")
    assert (cut["level"], cut["count"]) == ("warning", 1)
    assert node.process.poll() is None


def test_a_key_file_that_hangs_at_a_reload_holds_up_nothing_else(nodes: NodeWorld) -> None:
    config = nodes.config / "sotbus" / "vm.toml"
    config.parent.mkdir(parents=True)
    config.write_text('plugins = ["filesystem", "nfs", "zmq"]\n')
    assert nodes.command("keys", "new").returncode == 0
    peers_file(nodes).write_text(ONE_PEER % KEY)
    [key] = config.parent.glob("*.key")
    nodes.join("a", "far")
    node = nodes.serve(env={"TEST_HANGS": str(nodes.hangs)})
    nodes.hang(key)
    node.tell(signal.SIGHUP)
    nodes.until_hung()
    with nodes.wire() as wire:
        assert wire.greet().ask("comm.file", {"from": "a", "to": "far", "text": "t"}) == {"ok": True}
    assert node.end() == 0
    assert nodes.hangs.exists()
    assert node.events("stopped")


@pytest.mark.parametrize("place", ["state/sotbus", "runtime", "comm"])
def test_a_node_whose_start_hangs_can_be_terminated(nodes: NodeWorld, place: str) -> None:
    path = {"runtime": nodes.socket.parent, "comm": nodes.home}.get(place, nodes.base / place)
    node = nodes.begin(env=nodes.hang(path))
    nodes.until_hung()
    node.tell(signal.SIGHUP)  # which would end a process that does not listen
    assert node.end() == 0
    assert node.events("stopped")[0]["reason"] == "stop requested during startup"
    assert not nodes.socket.exists()


# ---- for people


def test_serve_check_reports_startup_conditions_and_creates_nothing(nodes: NodeWorld) -> None:
    checked = nodes.command("serve", "--check")
    assert (checked.returncode, checked.stderr) == (0, "")
    said = dict(line.split(maxsplit=1) for line in checked.stdout.splitlines())
    assert list(said) == ["node", "config", "plugins", "folder", "record", "socket", "state", "http", "peers"]
    assert said["folder"] == f"{nodes.home} (will be created)"
    assert said["socket"] == str(nodes.socket)
    assert not nodes.home.exists()
    assert not nodes.socket.parent.exists()
    first = nodes.serve()
    assert f"pid {first.pid}" in nodes.command("serve", "--check").stdout


def faults(checked: subprocess.CompletedProcess[str]) -> list[str]:
    """The names of the lines with a fault."""
    return [line.split()[0] for line in checked.stdout.splitlines() if " FAULT: " in line]


def test_serve_check_reports_each_fault(nodes: NodeWorld) -> None:
    nodes.join("a")
    Path(nodes.folder.manager_record).write_text(f"nfs4 filer.example:/export\n{'f' * 32}\n")
    nodes.socket.parent.mkdir()
    nodes.socket.parent.chmod(0o755)
    state = nodes.base / "state" / "sotbus"
    state.mkdir(parents=True)
    state.chmod(0o750)
    checked = nodes.command("serve", "--check")
    assert checked.returncode == 1
    assert faults(checked) == ["socket", "state"]
    assert "record     WARNING: " in checked.stdout, "a start serves all the same, and its filings are FAILED"
    on_disk = "if other boxes use the folder, this box is their file server"
    assert f"hint: {on_disk if system.SHARES_FOLDERS else NoHubAdvice.MOUNT_ALIKE}" in checked.stdout
    assert f"chmod 700 {state}" in checked.stdout
    assert f"hint: chmod 700 {nodes.socket.parent}\n" in checked.stdout
    assert checked.stderr == ""


@pytest.mark.parametrize("text", ["%s/own/n.sock", "unix:%s/own/n.sock"])
def test_a_node_serves_where_its_clients_look_for_it(nodes: NodeWorld, text: str) -> None:
    env = {"SOT_SOCKET": text % nodes.runtime}
    path = str(nodes.runtime / "own" / "n.sock")
    node = nodes.serve(env=env)
    assert until(lambda: node.events("started"))[0]["socket"] == path
    assert json.loads(nodes.command("node", "--json", env=env).stdout)["pid"] == node.pid
    assert f"{path}: in use by the running node" in nodes.command("serve", "--check", env=env).stdout
    assert json.loads(nodes.command("node", "--json").stdout)["pid"] == node.pid  # its lock file says where it listens
    elsewhere = {"SOT_SOCKET": f"{nodes.runtime}/elsewhere/n.sock"}
    assert nodes.command("node", env=elsewhere).returncode == 1  # a person who names a socket means that one


def test_a_node_without_a_runtime_folder_is_found_from_a_login_session(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    node = nodes.serve(env={"XDG_RUNTIME_DIR": ""})
    place = f"{nodes.runtime}/sotbus-{os.geteuid()}/sotbus.sock"
    assert until(lambda: node.events("started"))[0]["socket"] == place
    assert nodes.command("node").stdout.count(place) == 1
    assert nodes.command("node", "status").stdout.count(place) == 1
    checked = nodes.command("serve", "--check")
    assert f"{place}: in use by the running node (pid {node.pid}" in checked.stdout
    sent = nodes.sotbus("a", "send", "--id", "m1", "@far", "x")  # only a node takes a message ID
    assert (sent.returncode, sent.stdout) == (0, "  filed -> @far\n"), sent.stderr
    assert nodes.sotbus("a", "doctor", "--json").stdout.count("running, no links") == 1
    other = nodes.command("node", env={"SOT_COMM_HOME": f"{nodes.base}/other"})  # never a node of another folder
    assert (other.returncode, other.stdout) == (1, "")
    assert f"cannot connect to the node at unix:{nodes.socket}" in other.stderr


@pytest.mark.never_rerun
def test_a_killed_nodes_leftovers_do_not_hide_a_node_running_elsewhere(nodes: NodeWorld) -> None:
    assert nodes.serve().end(signal.SIGKILL) == -signal.SIGKILL
    assert nodes.socket.exists()
    node = nodes.serve(env={"XDG_RUNTIME_DIR": ""})
    assert json.loads(nodes.command("node", "--json").stdout)["pid"] == node.pid


def test_a_node_whose_runtime_folder_is_removed_listens_in_the_next_place(nodes: NodeWorld) -> None:
    session = nodes.runtime / "session"
    session.mkdir(mode=0o700)
    environ = {"XDG_RUNTIME_DIR": str(session)}
    node = nodes.serve(env={**environ, "TEST_LOOK_S": "0.05"})
    shutil.rmtree(session)  # as a logout does
    moved = f"{nodes.runtime}/sotbus-{os.geteuid()}/sotbus.sock"

    def again() -> int:
        """How often it has listened again on its first socket; the one for addresses follows it."""
        return sum(event["socket"] == moved for event in node.events("listens again"))

    until(lambda: again() == 1)
    session.mkdir(mode=0o700)  # and as the next login does
    assert json.loads(nodes.command("node", "--json", env=environ).stdout)["socket"] == moved
    second = nodes.command("serve", env=environ)
    assert (second.returncode, f"pid {node.pid}" in second.stderr) == (1, True), second.stderr
    os.unlink(moved)
    until(lambda: again() == 2)
    assert json.loads(nodes.command("node", "--json", env=environ).stdout)["pid"] == node.pid
    os.unlink(moved.replace(".sock", ".lock"))
    until(lambda: again() == 3)
    second = nodes.command("serve", env={"XDG_RUNTIME_DIR": "", "XDG_STATE_HOME": f"{nodes.base}/other"})
    assert f"pid {node.pid}" in second.stderr
    assert node.end() == 0
    assert not os.listdir(os.path.dirname(moved))


@pytest.mark.slow
@pytest.mark.parametrize("fstype", ["ext4", "overlay", "tmpfs"])
def test_a_second_node_of_a_folder_is_refused_wherever_it_would_keep_its_files(nodes: NodeWorld, fstype: str) -> None:
    """Both filed into one folder, each without the other's message IDs and rows."""
    nodes.mountinfo.write_text(nodes.mountinfo.read_text().replace("ext4", fstype))
    machine = {"TEST_MACHINE_ID": ""} if fstype == "overlay" else {}  # most containers have no machine id
    node = nodes.serve(env=machine)
    elsewhere = nodes.runtime / "elsewhere"
    elsewhere.mkdir(mode=0o700)
    (nodes.base / "link").symlink_to(nodes.home)
    env = {
        "XDG_RUNTIME_DIR": str(elsewhere),
        "XDG_STATE_HOME": f"{nodes.base}/other",
        "SOT_COMM_HOME": f"{nodes.base}/link",
        **machine,
    }
    for words in (["serve"], ["serve", "--check"]):
        refused = nodes.command(*words, env=env)
        assert refused.returncode == 1, words
        assert f"a node is already serving the comm folder {nodes.base}/link: pid {node.pid}" in (
            refused.stdout + refused.stderr
        )
    box = nodes.serve(env=env | {"SOT_SELF_HOST": "another"})  # as a container that has the folder mounted
    assert box.end() == 0
    assert node.end(signal.SIGKILL) == -signal.SIGKILL
    second = nodes.serve(env=env)
    assert second.end() == 0
    assert list((nodes.home / "state").glob("*.lock")) == []


def test_a_variable_that_names_no_socket_is_refused(nodes: NodeWorld) -> None:
    refused = nodes.command("serve", "--check", env={"SOT_SOCKET": "ssh:far"})
    assert (refused.returncode, faults(refused), refused.stderr) == (1, ["socket"], "")
    assert "$SOT_SOCKET" in refused.stdout
    assert "hint: unset SOT_SOCKET" in refused.stdout


@pytest.mark.never_rerun
def test_serve_check_does_not_mistake_a_killed_node_for_a_running_one(nodes: NodeWorld) -> None:
    node = nodes.serve()
    node.end(signal.SIGKILL)
    checked = nodes.command("serve", "--check")
    assert checked.returncode == 0
    assert f"socket     {nodes.socket}\n" in checked.stdout


def test_serve_check_reports_another_program_on_the_socket(nodes: NodeWorld) -> None:
    nodes.socket.parent.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as other:
        other.bind(str(nodes.socket))
        other.listen()
        checked = nodes.command("serve", "--check")
    assert checked.returncode == 1
    assert f"FAULT: another process is listening on {nodes.socket}: pid {os.getpid()}" in checked.stdout


def spoil_version(store: Path) -> None:
    with contextlib.closing(sqlite3.connect(store)) as database:
        database.execute("PRAGMA user_version = 99")


def spoil_owner(store: Path) -> None:
    with contextlib.closing(sqlite3.connect(store)) as database:
        database.execute("PRAGMA application_id = 7")


def spoil_pages(store: Path) -> None:
    data = bytearray(store.read_bytes())
    data[4096:8192] = b"\xff" * 4096
    store.write_bytes(data)


def spoil_all(store: Path) -> None:
    store.write_bytes(b"no database at all, by any reading" * 100)


def spoil_place(store: Path) -> None:
    store.rename(store.with_name("elsewhere.db"))
    store.symlink_to(store.with_name("elsewhere.db"))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (spoil_version, "has version 99"),
        (spoil_owner, "is another program's database"),
        (spoil_pages, "is damaged"),
        (spoil_all, "is damaged"),
        (spoil_place, "cannot open"),
    ],
)
def test_serve_check_reports_an_unusable_store(nodes: NodeWorld, spoil: Callable[[Path], None], said: str) -> None:
    assert nodes.serve().end() == 0
    state = nodes.base / "state" / "sotbus"
    before = sorted(os.listdir(state))
    assert nodes.command("serve", "--check").returncode == 0
    assert sorted(os.listdir(state)) == before
    spoil(state / "node.db")
    before = sorted(os.listdir(state))
    checked = nodes.command("serve", "--check")
    assert checked.returncode == 1
    [fault] = [line for line in checked.stdout.splitlines() if "FAULT" in line]
    assert fault.startswith("state ")
    assert said in fault
    assert sorted(os.listdir(state)) == before
    node = nodes.begin()
    assert node.wait() == 1
    assert said in node.text()


def with_topology(nodes: NodeWorld, more: str = "") -> None:
    config = nodes.config / "sotbus" / "vm.toml"
    config.parent.mkdir(parents=True, exist_ok=True)
    config.write_text(f'[topology]\nhub = "far"\n{more}')


def warnings(checked: subprocess.CompletedProcess[str]) -> list[str]:
    assert checked.returncode == 0, checked.stdout
    return [line for line in checked.stdout.splitlines() if "WARNING" in line]


def test_serve_check_warns_if_a_topology_has_no_trusted_hub(nodes: NodeWorld) -> None:
    nodes.join("a")
    assert warnings(nodes.command("serve", "--check")) == []
    with_topology(nodes)
    [warning] = warnings(nodes.command("serve", "--check"))
    assert "on other boxes cannot be forwarded" in warning
    nodes.refuse_appends()
    checked = nodes.command("serve", "--check")
    [warning] = warnings(checked)
    assert "every send through this guest's node will fail" in warning
    assert "hint: run 'sotbus link far', or the 'sotbus keys trust' command" in checked.stdout
    peers_file(nodes).write_text((ONE_PEER % KEY).replace("linked", "hub"))
    assert warnings(nodes.command("serve", "--check")) == []


@pytest.mark.slow
def test_serve_check_reports_an_unavailable_address_with_the_plugins_hint(nodes: NodeWorld) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        where = f"tcp://127.0.0.1:{other.getsockname()[1]}"
        config = nodes.config / "sotbus" / "vm.toml"
        config.parent.mkdir(parents=True)
        config.write_text(f'plugins = ["filesystem", "nfs", "zmq"]\n[plugin.zmq]\nlisten = "{where}"\n')
        keyless = nodes.command("serve", "--check")
        assert keyless.returncode == 1
        assert "mail by" not in keyless.stdout
        assert "hint: run 'sotbus keys new'" in keyless.stdout
        node = nodes.begin()
        assert node.wait() == 1
        assert "hint: run 'sotbus keys new'" in node.text()
        assert nodes.command("keys", "new").returncode == 0
        peers_file(nodes).write_text(ONE_PEER % KEY)
        taken = nodes.command("serve", "--check")
        assert (taken.returncode, taken.stderr) == (0, "")  # the node starts, and serves the sessions of its box
        said = f"cannot listen on {where}: Address already in use; the node will keep retrying"
        assert f"listen     WARNING: {said}\n" in taken.stdout
        node = nodes.serve()
        until(lambda: nodes.state()["restarts"].get("zmq"))
        shown = nodes.command("node").stdout
        assert re.search(r"^delivery +zmq: not listening, restarts: \d+; ", shown, re.MULTILINE)
        assert node.end() == 0
    free = nodes.command("serve", "--check")
    assert (free.returncode, free.stderr) == (0, "")
    assert f"listen     {where}\n" in free.stdout
    node = nodes.serve()
    until(lambda: nodes.state()["deliveries"]["zmq"]["transport"]["listening"])
    assert f"delivery  zmq: listening on {where}\n" in nodes.command("node").stdout
    assert "listen " not in nodes.command("serve", "--check").stdout  # it is this node that has it
    assert node.end() == 0


def test_a_config_fault_is_not_reported_as_a_plugin_exception(nodes: NodeWorld) -> None:
    config = nodes.config / "sotbus" / "vm.toml"
    config.parent.mkdir(parents=True)
    config.write_text('plugins = ["zmq"]\n[plugin.zmq]\nlisten = "tcp://127.0.0.1:7710"\n')
    said = f"the key file {config.parent}/vm.key does not exist"
    for words in (("serve",), ("serve", "--check")):
        done = nodes.command(*words)
        assert done.returncode == 1
        assert said in done.stdout + done.stderr
        assert "sotbus keys new" in done.stdout + done.stderr
        assert "raised" not in done.stdout + done.stderr


def test_serve_check_refuses_a_broken_peers_file(nodes: NodeWorld) -> None:
    peers_file(nodes).write_text((ONE_PEER % KEY).replace("linked", "emperor"))
    checked = nodes.command("serve", "--check")
    assert (checked.returncode, faults(checked), checked.stderr) == (1, ["peers"], "")
    assert "emperor" in checked.stdout


def test_serve_check_reports_a_node_whose_socket_is_gone(nodes: NodeWorld) -> None:
    node = nodes.serve(env={"TEST_LOOK_S": "60"})  # it makes the socket again later than the check looks
    nodes.socket.unlink()
    checked = nodes.command("serve", "--check")
    assert (checked.returncode, faults(checked)) == (1, ["socket"])
    assert f"pid {node.pid}" in checked.stdout
    assert f"its socket {nodes.socket} is missing and will be recreated" in checked.stdout


PLUGIN = """
import sotbus.api

class Broken:
    def reaches(self, destination):
        raise ValueError("reaches")
    async def deliver(self, filing, deadline_s):
        raise ValueError("deliver")
    async def serve(self, inbound):
        raise ValueError("serve")

@sotbus.api.hookimpl
def sotbus_delivery(box):
    %s
"""


def broken_plugin(nodes: NodeWorld, body: str) -> dict[str, str]:
    """Install a plugin whose delivery does this, and name it in the config; the environment in which it is found."""
    site = nodes.base / "site"
    info = site / "broken-1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: broken\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[sotbus]\nbroken = broken_delivery\n")
    (site / "broken_delivery.py").write_text(PLUGIN % body)
    config = nodes.config / "sotbus" / "vm.toml"
    config.parent.mkdir(parents=True)
    config.write_text('plugins = ["filesystem", "nfs", "broken"]\n')
    return {"PYTHONPATH": str(site)}


def test_serve_check_reports_a_plugin_that_cannot_create_its_delivery(nodes: NodeWorld) -> None:
    checked = nodes.command("serve", "--check", env=broken_plugin(nodes, 'raise ValueError("no key")'))
    assert checked.returncode == 1
    fault = next(line for line in checked.stdout.splitlines() if "FAULT" in line)
    assert fault.startswith("plugins")
    assert "broken" in fault
    assert "no key" in fault


def test_a_failing_plugin_takes_no_node_down(nodes: NodeWorld) -> None:
    env = broken_plugin(nodes, "return Broken()")
    nodes.join("a", "far")
    node = nodes.serve(env=env)
    until(lambda: node.events("delivery ended"))
    with nodes.wire() as wire:
        wire.greet()
        assert wire.ask("comm.file", {"from": "a", "to": "far", "text": "t"}) == {"ok": True}
        assert wire.ask("comm.file", {"from": "a", "to": "nobody", "text": "t"})["code"] == "not_here"
    until(lambda: nodes.state()["restarts"].get("broken"))
    assert node.events("delivery ended")[0]["plugin"] == "broken"
    assert node.end() == 0


def test_the_node_command_shows_the_status(nodes: NodeWorld) -> None:
    peers_file(nodes).write_text(ONE_PEER % KEY)
    none = nodes.command("node")
    assert none.returncode == 1
    assert none.stdout == ""
    assert "cannot connect to the node" in none.stderr
    assert "sotbus serve" in none.stderr
    nodes.join("a", "far")
    node = nodes.serve()
    until(lambda: nodes.state()["rows"] == ["a", "far"])
    with nodes.wire() as wire:
        wire.greet().ask("comm.file", {"from": "a", "to": "far", "text": "not to be shown"})
    shown = nodes.command("node")
    assert shown.returncode == 0, shown.stderr
    lines = {line.split()[0]: line for line in shown.stdout.splitlines()}
    assert f"pid {node.pid}" in lines["node"]
    assert str(nodes.home) in lines["folder"]
    assert "@a, @far" in lines["rows"]
    assert re.search(r"1 filed; (1\.0|0\.[5-9])/min over the last minute", lines["filings"])  # it is less and less
    assert "ann.box1 (linked, incoming): down" in lines["link"]
    whole = nodes.command("node", "--json")
    status = json.loads(whole.stdout)
    assert status["pid"] == node.pid
    assert status["links"][0] | {"up": False} == status["links"][0]
    assert status["mailboxes"]["lines"] == 1
    for text in (shown.stdout, whole.stdout, node.text()):
        assert "not to be shown" not in text
        assert KEY not in text


def test_the_node_command_shows_refusals(nodes: NodeWorld) -> None:
    nodes.serve()
    status = nodes.state()
    plain = "\n".join(format_status(NodeStatus.read(status)))
    assert "malformed" not in plain
    assert "delivery " not in plain
    peer = {"name": "ann.box1", "malformed": 3}
    transport = {"listening": "tcp://10.0.0.1:7710", "refused": {"unknown key": 2}, "peers": [peer]}
    status["deliveries"] = {"zmq": {"malformed": 4, "transport": transport}, "odd": {"transport": "?"}}
    status["deliveries"]["ssh"] = {"transport": {"listening": True}}  # it has no address to show
    status["restarts"] = {"zmq": 5}
    up = {"up": True, "up_s": 1, "round_trip_s": None, "address": "", "node": "u.far", "role": "linked"}
    status["links"] = [up | {"clash": clash("linked", "linked")}]
    status["malformed"] = 6
    status["not_woken"] = {"3f2b": "a draft is in the prompt"}
    status["inbound"] |= {"malformed": 7, "requests": 8}
    assert "delivery  ssh" not in "\n".join(format_status(NodeStatus.read(status)))
    lines = {line.split()[0]: line for line in format_status(NodeStatus.read(status))}
    assert lines["delivery"] == (
        "delivery  zmq: listening on tcp://10.0.0.1:7710; restarts: 5; "
        "refused handshakes: 2 unknown key; 3 malformed from ann.box1, 4 malformed"
    )
    assert lines["not"] == "not woken 3f2b: a draft is in the prompt"
    assert "; both nodes give each other the role linked: " in lines["link"]
    assert lines["socket"].endswith(" clients, 6 malformed")
    assert lines["inbound"] == "inbound   7 malformed, 0 refused of 8 requests from peers"


def test_the_docs_list_exactly_the_fields_of_the_node_status(nodes: NodeWorld) -> None:
    nodes.serve()
    page = (Path(sotbus.__file__).parents[1] / "docs" / "operations.md").read_text()
    table = page.partition("`sotbus node --json` prints")[2].partition("\n## ")[0]
    cells = [line.split("|")[1] for line in table.splitlines() if line.startswith("| `")]
    assert sorted(re.findall(r"`(\w+)`", " ".join(cells))) == sorted(nodes.state())


# ---- a session that may not append hands over


@pytest.mark.spec("S64", "S95")
def test_a_send_that_a_session_may_not_append_goes_through_the_node(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    nodes.serve()
    here = nodes.sotbus("a", "comm", "send", "@far", "here")
    assert (here.returncode, here.stdout) == (0, "  filed -> @far\n")
    other = nodes.base / "mountinfo of the session"
    other.write_text(nodes.mountinfo.read_text())
    nodes.mountinfo, told = other, nodes.mountinfo
    nodes.refuse_appends()
    there = nodes.sotbus("a", "comm", "send", "@far", "there")
    assert (there.returncode, there.stdout, there.stderr) == (0, "filed -> @far\n", "")
    dead = nodes.sotbus("a", "comm", "send", "@nobody", "there")
    assert dead.returncode == 1
    assert dead.stderr.startswith("FAILED -> @nobody: no box knows that handle: nobody")
    nodes.mountinfo = told
    assert [(line["msg"], line["repo"]) for line in nodes.lines("far")] == [("here", "a"), ("there", "daemon")]
    assert nodes.state()["filings"] == {"filed": 1, "not_here": 1}


@pytest.mark.slow
@pytest.mark.spec("S97", "S98")
@pytest.mark.real_timeouts
def test_a_daemon_that_never_answers_is_failed_after_five_seconds(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    nodes.client("a").writer_gate.manager()  # the record, as a first filing makes it
    nodes.refuse_appends()
    nodes.socket.parent.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as deaf:
        deaf.bind(str(nodes.socket))
        nodes.socket.chmod(0o600)
        deaf.listen()
        began = time.monotonic()
        sent = nodes.sotbus("a", "send", "@far", "x")
        took_s = time.monotonic() - began
    assert (sent.returncode, sent.stdout) == (1, "")
    assert sent.stderr.startswith(f"FAILED -> @far: the daemon did not answer at unix:{nodes.socket}")
    assert "outcome is unknown" in sent.stderr
    assert took_s >= 5
    assert nodes.lines("far") == []


@pytest.mark.spec("S63")
def test_without_a_node_the_send_stays_refused(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    nodes.client("a").writer_gate.manager()
    nodes.refuse_appends()
    sent = nodes.sotbus("a", "send", "@far", "x")
    assert sent.returncode == 1
    assert "cannot take the inbox lock itself, and no daemon is reachable" in sent.stderr


# ---- message IDs


@pytest.mark.promise("repeats")
@pytest.mark.never_rerun
def test_a_message_id_is_filed_once_and_keeps_its_first_text(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    alone = nodes.sotbus("a", "send", "--id", "m1", "@far", "once")
    assert alone.returncode == 1
    assert "sending with a message ID needs the node" in alone.stderr
    nodes.serve()

    def send(text: str) -> tuple[int, str, str]:
        done = nodes.sotbus("a", "send", "--id", "m1", "@far", text)
        return done.returncode, done.stdout, done.stderr

    assert [send("once") for _ in range(3)] == [(0, "  filed -> @far\n", "")] * 3
    status, out, errors = send("another text")
    assert (status, out) == (1, "")
    assert errors.startswith("FAILED -> @far: ")
    assert "m1" in errors
    assert [line["msg"] for line in nodes.lines("far")] == ["once"]


@pytest.mark.promise("repeats")
@pytest.mark.never_rerun
def test_a_message_id_outlives_the_nodes_death(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    payload = {"from": "a", "to": "far", "text": "once", "sotbus": {"id": "m2"}}
    for turn in range(3):
        node = nodes.serve()
        with nodes.wire() as wire:
            wire.greet()
            assert wire.ask("comm.file", payload) == {"ok": True}, turn
            other = wire.ask("comm.file", payload | {"text": "another"})
            assert "error" in other
        assert node.end(signal.SIGKILL) == -signal.SIGKILL
    assert [line["msg"] for line in nodes.lines("far")] == ["once"]


@pytest.mark.promise("durability")
@pytest.mark.never_rerun
def test_a_node_killed_in_the_middle_of_a_filing_leaves_one_line_after_the_retry(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    payload = {"from": "a", "to": "far", "text": "once", "sotbus": {"id": "m3"}}
    node = nodes.serve(env=PATIENT)
    with nodes.wire() as wire, held(nodes.folder.inbox_lock("far")):
        wire.greet().say(request(1, "comm.file", payload))
        until_under_way(nodes)
        node.end(signal.SIGKILL)
        assert wire.hear() is None
    nodes.serve()
    with nodes.wire() as wire:
        assert wire.greet().ask("comm.file", payload) == {"ok": True}
        assert wire.ask("comm.file", payload, 2) == {"ok": True}
    assert [line["msg"] for line in nodes.lines("far")] == ["once"]
