"""Invitations between two real nodes on loopback. tests/netns/test_link.py has the links over ssh."""

import json
import os
import re
import shlex
import socket
import sys
from contextlib import ExitStack

import pytest
from support.config_files import load_config
from support.setup_home import SYSTEMCTL, UNIT, setup_home

from sotbus.config import loader, peers, peers_edit
from sotbus.config.key_file import KeyPair
from sotbus.plugin.defaults import shared_files


@pytest.fixture
def homes(tmp_path):
    with ExitStack() as stack:
        made = []
        for host in ("vm", "lab"):
            (tmp_path / host).mkdir()
            home = stack.enter_context(setup_home(tmp_path / host))
            home.environ["SOT_SELF_HOST"] = host
            home.config = home.config.with_name(f"{host}.toml")
            made.append(home)
        yield made


def invite(home, *options):
    return re.search(r"sotbus link --accept (\S+)", home.run("link", "--invite", *options))[1]


def listening():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return "--address", "127.0.0.1", "--port", str(probe.getsockname()[1])


def entries(home):
    return peers.read(str(home.config.with_suffix(".peers.toml")))


def test_two_invitations_make_a_link_and_unlink_closes_the_port(homes):
    vm, lab = homes
    vm.run("setup", "--yes")
    from_vm, from_lab = invite(vm, *listening()), invite(lab, "--no-listen")
    assert "This side is ready" in vm.run("link", "--accept", from_lab, "--yes", "--allow", "reply", "--nickname", "l")
    assert "round trip" in lab.run("link", "--accept", from_vm, "--yes")
    status = json.loads(vm.run("peers", "--json"))
    assert (status["state"], status["allow"], status["granted"]) == ("up", ["reply"], ["send", "reply", "list"])
    assert not load_config(lab.config).plugin_tables

    before = entries(vm)
    vm.run("link", "--accept", from_lab, "--yes")
    assert entries(vm) == before

    assert "sotbus unlink --local" in vm.run("unlink", "l", "--yes")
    config = load_config(vm.config)
    assert (entries(vm), config.plugin_tables, config.plugins) == ((), {}, loader.DEFAULT_PLUGINS)
    assert json.loads(vm.run("node", "--json"))["links"] == []


@pytest.mark.slow
def test_a_systemd_unit_gets_the_new_config_file_and_keeps_its_path(homes):
    vm, lab = homes
    unit = vm.path / UNIT
    vm.write("bin/systemctl", SYSTEMCTL).chmod(0o755)
    vm.write(".config/sotbus/config.toml", "")
    vm.environ |= {"UNITS": shlex.quote(str(unit.parent)), "COMMAND": sys.executable}
    vm.run("setup", "--yes", PATH=f"{vm.bin}:/agents")
    before = vm.nodes()
    vm.run("link", "--accept", invite(lab, *listening()), "--no-listen", "--yes")
    assert "/vm.toml" in unit.read_text()
    assert ":/agents:" in unit.read_text()
    assert vm.nodes() not in ([], before)
    vm.run("unlink", "lab", "--yes")
    assert "/config.toml" in unit.read_text()
    assert not vm.config.exists()


@pytest.mark.slow
def test_the_plan_to_remove_a_hub_says_that_its_spokes_lose_each_other(homes):
    vm, _ = homes
    vm.run("setup", "--yes")

    def plan_with(user, host, **keys):
        entry = peers.Peer(user, host, KeyPair.new().public, allow=("send",), **keys)
        peers_edit.put(shared_files, str(vm.config.with_suffix(".peers.toml")), entry)
        return vm.run("setup", "--remove", status=2)

    plan_with("bob", "lab")
    assert "each other" not in plan_with("ann", "desk", role="linked", same_user=True)
    plan = plan_with("ann", "laptop", role="linked", same_user=True)
    assert "the hub of ann.desk and ann.laptop, which will lose each other, and any inbox" in plan
    assert "run 'sotbus link desk' on laptop" in plan


@pytest.mark.slow
def test_removing_the_setup_unlinks_and_leaves_no_call_of_sotbus(homes):
    vm, lab = homes
    vm.run("setup", "--yes")
    vm.run("link", "--accept", invite(lab, "--no-listen"), *listening(), "--yes")
    (peer,) = entries(vm)
    vm.run("send", "--from", "me", "human", "keep this")
    vm.write(".bashrc", '# sotbus completion\neval "$(sotbus completion bash)"\n')
    vm.write("bin/crontab", "#!/bin/sh\necho '@reboot ~/.local/bin/sotbus node restart'\n").chmod(0o755)

    assert f"unlink {peer.name}" in vm.run("setup", "--remove", status=2)
    assert entries(vm) == (peer,)
    notes = vm.run("setup", "--remove", "--yes").partition("Removed.")[2]
    assert f"sotbus unlink --local {peer.user}.vm' on lab" in notes
    assert ": ~/.bashrc, line 2; your crontab, line 1." in notes
    assert (entries(vm), vm.nodes()) == ((), [])
    programs = [path for path in vm.path.rglob("*") if path.is_file() and os.access(path, os.X_OK)]
    assert programs == [vm.bin / "crontab"]
    assert vm.run("setup", "--remove") == "Nothing to remove.\n"
    vm.run("setup", "--yes")
    assert "keep this" in vm.run("human")


@pytest.mark.slow
def test_a_colleague_on_the_host_of_an_own_box_does_not_take_its_address(homes):
    vm, lab = homes
    own = peers.Peer("me", "lab", KeyPair.new().public, allow=("send",), same_user=True, address="tcp://127.0.0.1:1")
    vm.write(vm.config.with_suffix(".peers.toml"), "")
    peers_edit.put(shared_files, str(vm.config.with_suffix(".peers.toml")), own)
    assert 'nickname me.lab "lab"' in vm.run("link", "--accept", invite(lab, "--no-listen"), *listening(), "--yes")
    assert "held -> trainer@me.lab" in vm.run("send", "--from", "me", "trainer@lab", "hello")


@pytest.mark.quick
def test_nothing_changes_without_a_confirmation(homes):
    vm, lab = homes
    shown = vm.run("link", "--accept", invite(lab, *listening()), "--no-listen", status=2)
    assert "send, reply, list" in shown
    assert not vm.config.parent.exists()


def test_a_node_that_does_not_start_leaves_the_previous_files(homes):
    vm, lab = homes
    text = 'plugins = ["filesystem", "zmq"]\n[plugin.zmq]\nheartbeat_s = 0\n'
    vm.write(".config/sotbus/config.toml", text)
    vm.run("link", "--accept", invite(lab, *listening()), "--no-listen", "--yes", status=1)
    assert {path.name for path in vm.config.parent.iterdir() if path.suffix != ".lock"} == {"config.toml"}
    assert vm.nodes() == []


def test_no_invitation_offers_a_port_that_another_program_has(homes):
    vm, _ = homes
    with socket.create_server(("127.0.0.1", 0)) as other:
        listen = f"tcp://127.0.0.1:{other.getsockname()[1]}"
        vm.write(".config/sotbus/vm.toml", f'plugins = ["filesystem", "zmq"]\n[plugin.zmq]\nlisten = "{listen}"\n')
        vm.run("setup", "--yes", status=1)
        assert vm.nodes()
        assert listen in vm.run("link", "--invite", status=1)


def test_a_node_with_other_folders_is_not_restarted(homes):
    vm, lab = homes
    vm.run("setup", "--yes")
    running, line = vm.nodes(), invite(lab, *listening())
    assert "SOT_COMM_HOME" in vm.run("link", "--accept", line, "--yes", status=1, SOT_COMM_HOME=str(vm.path / "other"))
    assert vm.nodes() == running


@pytest.mark.parametrize(
    ("words", "status"),
    [
        (["link"], 2),
        (["link", "gpu", "--invite"], 2),
        (["link", "gpu", "--all-boxes"], 2),
        (["link", "--invite", "--all-boxes"], 2),
        (["link", "--accept-file", "lab.txt", "--replace"], 2),
        (["link", "--accept-file", "lab.txt"], 1),
        (["link", "--invite", "--allow", "send"], 2),
        (["link", "gpu", "--allow", "everything"], 2),
        (["link", "gpu", "--nickname", "a.b"], 2),
        (["link", "gpu", "--port", "0"], 2),
        (["link", "gpu", "--address", "gpu:7710"], 2),
        (["link", "--accept", "v1,ann"], 1),
        (["link", "gpu"], 1),  # this home has no ssh on its PATH
        (["unlink", "gpu"], 1),
    ],
)
def test_bad_input_changes_nothing(homes, words, status):
    assert "Traceback" not in homes[0].run(*words, status=status)
    assert not homes[0].config.parent.exists()
