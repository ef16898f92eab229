"""``sotbus link`` and ``unlink`` through a real sshd, run by ordinary users."""

import json
import re
import sys

import pytest
from netns.boxes import wait_until
from netns.ssh_boxes import PASSWORD
from support.config_files import load_config
from support.paths import ROOT
from support.tools import require_tool

pytestmark = pytest.mark.lab

LISTEN = "tcp://*:7710"


def roles(shell):
    return {name: peer.role for name, peer in shell.peers().items()}


def exchange_mail(first, second, address="@{host}"):
    for shell in (first, second):
        shell.run(f"sotbus join --name {shell.box.name}")
    for sender, recipient in ((first, second), (second, first)):
        sender.run(f"sotbus send {address.format(host=recipient.box.name, user=recipient.user)} hello")
        assert "hello" in recipient.run("sotbus poll")


def test_the_documented_commands_work(network):
    page = "".join(re.findall(r"```console\n(.*?)```", (ROOT / "docs/federation.md").read_text(), re.DOTALL))
    shells, printed, asking = {}, "", None
    for user, host, line, expected in re.findall(
        r"^(\w+)@(\w+) \$ (.*)\n((?:(?!\w+@\w+ \$).*\n)*)", page, re.MULTILINE
    ):
        shell = shells[host] = shells.get(host) or network.shell(host, user)
        if short := re.search(r"(\S+)\.\.\.", line):  # an invitation or a message ID that was printed before
            pattern = r"(?<=id )\w{26}" if "reply" in line else re.escape(short[1]) + r"\w+"
            line = line.replace(short[0], re.findall(pattern, printed)[-1])
        if line.startswith("sotbus ask"):
            (asking := shell).start(line)
            continue
        output = shell.run(f"{line} --yes" if line.split()[1] in ("setup", "link", "unlink") else line)
        printed += output
        for one in set(expected.splitlines()) - {"Continue? [y/N] y"}:
            assert re.search(".*".join(map(re.escape, re.sub(r"key  .*", "key", one).split("..."))), output), line
        if line.startswith("sotbus reply"):
            assert "step 4200" in asking.finish()
    assert "through the hub" in shells["desk"].run("sotbus poll")
    assert "look at the branch" in shells["lab"].run("sotbus poll")
    assert {name: peer.view for name, peer in shells["gpu"].peers().items()} == {"ann.node1": True, "ann.laptop": False}
    assert (shells["desk"].settings(), shells["desk"].box.open_ports()) == ((None, None), set())
    assert shells["gpu"].settings() == ("gpu", LISTEN)


def test_removing_the_setup_of_a_hub_unlinks_the_boxes_that_it_reaches(network):
    desk, gpu, lab = (network.shell(name) for name in ("desk", "gpu", "lab"))
    for spoke in (gpu, lab):
        spoke.run("sotbus link desk --yes")
    desk.run("sotbus link gpu --yes --inbox")
    assert set(roles(desk).values()) == {"linked"}
    lab.run("rm ~/.ssh/authorized_keys")
    notes = desk.run("sotbus setup --remove --yes").partition("\nRemoved.")[2]
    assert ("unlink --local ann.desk' on lab" in notes, "gpu" in notes) == (True, False)
    assert (roles(desk), roles(gpu), desk.box.open_ports()) == ({}, {}, set())
    assert "human@ann.gpu" in gpu.run("sotbus send --from me human hello")


def test_a_jump_host_a_password_and_a_login_shell_need_one_login(network):
    desk, gpu, _ = (network.shell(name) for name in ("desk", "gpu", "lab"))
    gpu.run("rm ~/.ssh/authorized_keys; mv ~/.local/bin ~/tools")
    gpu.write(".bashrc", "printf 'welcome'")
    gpu.write(".bash_profile", "PATH=~/tools:$PATH")
    desk.run("printf 'Host big\\n HostName gpu\\n ProxyJump lab\\n RequestTTY force\\n' >>~/.ssh/config")
    desk.write("askpass", f"#!/bin/sh\necho {PASSWORD}")
    gpu.box.close_ports()
    desk.run("chmod +x ~/askpass; SSH_ASKPASS=~/askpass SSH_ASKPASS_REQUIRE=force sotbus link big --yes")
    assert gpu.box.logins() == 1
    assert (desk.settings(), gpu.settings()) == (("desk", LISTEN), ("desk", None))


def test_a_slow_password_is_awaited_but_a_shell_that_ignores_the_command_is_not(network):
    desk, gpu = network.shell("desk"), network.shell("gpu")
    gpu.run("rm ~/.ssh/authorized_keys")
    gpu.write(".bashrc", "exec bash --norc")
    desk.write("askpass", f"#!/bin/sh\nsleep 2; touch ~/typed; echo {PASSWORD}")
    desk.write(
        "impatient",
        "from sotbus.admin.link import ssh\nssh.NOTICE_S = ssh.START_S = 0.3\n"
        "import runpy\nrunpy.run_module('sotbus', run_name='__main__')",
    )
    asking = "chmod +x ~/askpass; SSH_ASKPASS=~/askpass SSH_ASKPASS_REQUIRE=force"
    output = desk.run(f"{asking} {sys.executable} ~/impatient link gpu --yes", 1)
    assert re.search(r"Connecting to gpu.*Logged in to gpu; waiting.*did not start sotbus.*bashrc", output, re.DOTALL)
    assert ((desk.home / "typed").exists(), gpu.box.logins()) == (True, 1)


def test_sotbus_is_found_on_the_login_path_of_tcsh(network):
    require_tool("tcsh", "tcsh")
    desk, gpu = network.shell("desk"), network.shell("gpu")
    gpu.box.set_shell("tcsh")
    gpu.run("mv ~/.local/bin ~/tools")
    gpu.write(".login", "echo welcome\nset path = (~/tools $path)")
    assert "Linked ann.desk and ann.gpu" in desk.run("sotbus link gpu --yes")


def test_link_uses_a_control_master_but_never_becomes_one(network):
    desk, gpu = network.shell("desk"), network.shell("gpu")
    settings = "ControlMaster auto\nControlPath ~/master\nPermitLocalCommand yes\nLocalCommand touch ~/local\n"
    desk.run(f"echo '{settings}' >>~/.ssh/config")
    gpu.write("held", 'touch ~/started; until [ -e ~/go ]; do sleep 0.05; done; exec ~/.local/bin/sotbus "$@"')
    desk.start("sotbus link gpu --remote-command 'sh ~/held'")
    wait_until((gpu.home / "started").exists, "the login")
    assert not (desk.home / "master").exists()
    gpu.run("touch ~/go")
    assert "--yes" in desk.finish(2)
    assert not (desk.home / "local").exists()

    desk.run("ssh -fN gpu >/dev/null 2>&1")
    assert "--yes" in desk.run("sotbus link gpu", 2)
    assert gpu.box.logins() == 2
    desk.run("ssh -O check gpu")


def test_only_the_far_box_is_reachable_and_a_second_run_keeps_edits(network):
    desk, far = network.shell("desk"), network.shell("unlisted")
    desk.run(f"printf 'Host far\\n HostName {far.box.address}\\n' >>~/.ssh/config")
    desk.box.filter("tcp dport 7710 drop")
    desk.run("sotbus link far --yes --nickname big")
    assert desk.peers()["ann.unlisted"].address == f"tcp://{far.box.address}:7710"
    assert (desk.box.open_ports(), far.box.open_ports()) == (set(), {7710})
    exchange_mail(desk, far)

    far.run("sotbus keys trust ann.desk --targets guard --allow reply,list")
    desk.run("sotbus keys trust ann.unlisted --allow send,reply,list,relayed")
    before = desk.files(), far.files()
    desk.run("sotbus link far --yes --no-listen")
    assert (desk.files(), far.files()) == before

    desk.run("sotbus unlink big --yes")
    for shell in (desk, far):
        assert (shell.peers(), shell.settings(), shell.box.open_ports()) == ({}, (None, None), set())
        shell.run("sotbus node")


def test_a_spoke_links_a_third_box_with_the_hub(network):
    desk, gpu, node1 = (network.shell(name) for name in ("desk", "gpu", "node1"))
    desk.run("sotbus link gpu --yes")
    gpu.run("mv ~/.ssh/authorized_keys ~/keys")
    for shell in (desk, node1):
        shell.run("echo 'PasswordAuthentication no' >>~/.ssh/config")
    assert "'sotbus link ann@gpu'" in node1.run("sotbus link desk --yes", 1)
    assert node1.files() == {}

    gpu.run("mv ~/keys ~/.ssh/authorized_keys")
    gpu.box.filter(f"ip saddr {node1.box.address} tcp dport 7710 reject")  # so the hub dials this spoke
    hub_pid = json.loads(gpu.run("sotbus node --json"))["pid"]
    desk.run("sotbus link node1 --yes")
    assert (roles(desk), roles(node1)) == ({"ann.gpu": "hub"}, {"ann.gpu": "hub"})
    assert roles(gpu) == {"ann.desk": "linked", "ann.node1": "linked"}
    assert gpu.peers()["ann.node1"].address == "tcp://node1:7710"
    exchange_mail(desk, node1, "{host}@{user}.{host}")
    assert "already linked" in node1.run("sotbus link desk --yes")

    node1.run("sotbus unlink gpu --yes --ssh gpu")
    status = json.loads(gpu.run("sotbus node --json"))
    assert (status["pid"], [link["node"] for link in status["links"]]) == (hub_pid, ["ann.desk"])


def test_failures_leave_both_boxes_as_they_were(network):
    desk, gpu = network.shell("desk"), network.shell("gpu")
    for shell in (desk, gpu):
        shell.run("sotbus setup --yes")
    before = desk.files(), gpu.files()

    def is_restored():
        return (desk.files(), gpu.files()) == before and not gpu.box.open_ports()

    gpu.write("old", "echo \"sotbus: there is no command 'link'\" >&2; exit 2")
    assert "too old" in desk.run("sotbus link gpu --yes --remote-command 'sh ~/old'", 1)
    assert "--remote-command" in desk.run("sotbus link gpu --yes --remote-command '~/missing'", 1)
    assert "cannot connect" in desk.run("sotbus link nowhere --yes", 1)
    assert "--yes" in desk.run("sotbus link gpu", 2)
    assert is_restored()

    gpu.write("cut", 'sed -u /round_trip/Q | ~/.local/bin/sotbus "$@"')  # both nodes have restarted by then
    assert "connection was lost" in desk.run("sotbus link gpu --yes --remote-command 'sh ~/cut'", 1)
    wait_until(is_restored, "the previous settings")
    for shell in (desk, gpu):
        assert json.loads(shell.run("sotbus node --json"))["links"] == []

    for shell in (desk, gpu):
        shell.box.close_ports()
    assert "--port" in desk.run("sotbus link gpu --yes --via zmq", 1)
    assert is_restored()
    desk.run("sotbus link gpu --yes --port 9000")
    assert gpu.box.open_ports() == {9000}


def test_two_boxes_on_one_home(network):
    desk, gpu = (network.shell(name, nfs_home=True) for name in ("desk", "gpu"))
    desk.write(".config/sotbus/config.toml", "[message]\nmax_bytes = 20")
    shared = desk.files()["config.toml"]
    desk.run("sotbus link gpu --yes")
    assert (roles(desk), roles(gpu)) == ({"ann.gpu": "hub"}, {"ann.desk": "guest"})
    files = desk.files()
    assert files.pop("config.toml") == shared
    kinds = ("toml", "peers.toml", "key")
    assert set(files) == {f"{host}.{kind}" for host in ("desk", "gpu") for kind in kinds}
    exchange_mail(desk, gpu, "{host}@{user}.{host}")
    for shell in (desk, gpu):
        assert "limit is 20" in shell.run(f"sotbus send @desk {'x' * 21}", 1)


def test_boxes_on_one_home_join_the_hub_that_their_config_names(network):
    desk, gpu, lab = (network.shell(name, nfs_home=True) for name in ("desk", "gpu", "lab"))
    desk.write(".config/sotbus/config.toml", '[topology]\nhub = "lab"')
    desk.run("sotbus link gpu --yes")
    assert roles(lab) == {"ann.desk": "guest", "ann.gpu": "guest"}
    lab.run("sotbus unlink gpu --yes")
    assert (roles(lab), roles(gpu), gpu.settings()) == ({"ann.desk": "guest"}, {}, ("lab", None))


def test_two_users_of_one_box_become_peers(network):
    ann, bob = network.shell("desk"), network.shell("desk", "bob")
    ann.run("sotbus link bob@localhost --peer --yes")
    for shell, other in ((ann, "bob.desk"), (bob, "ann.desk")):
        entry = shell.peers()[other]
        assert (entry.role, entry.same_user, entry.view) == ("peer", False, False)
    exchange_mail(ann, bob, "{host}@{user}.{host}")


def test_a_node_that_was_started_by_hand_is_left_running(network):
    desk, gpu = network.shell("desk"), network.shell("gpu")
    gpu.run("sotbus serve >/dev/null 2>&1 &")
    wait_until(lambda: '"pid"' in gpu.run("sotbus node --json", None), "the node")
    assert "sotbus setup" in desk.run("sotbus link gpu --yes", 1)
    assert desk.files() == gpu.files() == {}
    gpu.run("sotbus node")


def test_a_renamed_hub_is_refused_until_link_renames_it(network):
    desk, gpu = network.shell("desk"), network.shell("gpu")
    desk.run("sotbus link gpu --yes --nickname big")
    gpu.box.rename("tpu")
    gpu.config = gpu.config.with_name("tpu.toml")
    assert "init --rename gpu" in gpu.run("sotbus doctor", 1)
    gpu.run("sotbus init --rename gpu && sotbus setup --yes && sotbus join --name tpu")
    assert gpu.settings() == ("tpu", LISTEN)
    assert [path.name for path in gpu.folder.glob("gpu.*") if path.suffix != ".lock"] == []
    wait_until(lambda: "its name is now ann.tpu" in desk.run("sotbus peers"), "the reason")
    assert "knows this node as ann.gpu" in gpu.run("sotbus peers")
    for shell in (desk, gpu):
        assert "offers the rename" in shell.run("sotbus doctor", 1)
    desk.run("sotbus join --name desk")
    assert "ann.tpu" in desk.run("sotbus send --no-hold tpu@big early", 1)
    assert "held" in desk.run("sotbus send tpu@big 'early, and held'")
    assert "early" not in gpu.run("sotbus poll", None)

    assert "ann.gpu, which has the same key, to ann.tpu" in desk.run("sotbus link gpu --yes")
    assert {name: peer.nickname for name, peer in desk.peers().items()} == {"ann.tpu": "big"}
    assert (desk.settings(), gpu.settings()) == (("tpu", None), ("tpu", LISTEN))
    assert list(json.loads((desk.folder / "desk.links.json").read_text())["ssh"]) == ["ann.tpu"]
    assert "ann.gpu is no longer linked" in desk.run("sotbus poll --wait 30s")
    exchange_mail(desk, gpu, "{host}@{user}.{host}")


def test_unlink_knows_a_renamed_node_by_its_key(network):
    desk, gpu = network.shell("desk"), network.shell("gpu")
    desk.run("sotbus link gpu --yes")
    desk.box.rename("lab")
    desk.run("sotbus init --rename desk && sotbus setup --yes")
    wait_until(lambda: "its name is now ann.lab" in gpu.run("sotbus peers"), "the reason")
    gpu.run("printf 'Host lab\\n HostName desk\\nHost desk\\n Port 1\\n' >>~/.ssh/config")
    assert "Removed ann.gpu from ann.lab" in gpu.run("sotbus unlink lab --yes")
    assert desk.peers() == gpu.peers() == {}


def test_names_that_have_only_ipv6_addresses_are_linked(network):
    desk, lab, gpu = network.shell("desk"), network.shell("lab", "bob"), network.shell("gpu")
    for shell in (desk, lab, gpu):
        shell.box.use_ipv6_names()
    lines = [re.search("sotbus link --accept .*", shell.run("sotbus link --invite"))[0] for shell in (desk, lab)]
    desk.run(f"{lines[1][:-20]} {lines[1][-20:]}. --yes")
    assert "Linked bob.lab and ann.desk" in lab.run(f"{lines[0]} --yes")
    desk.run("sotbus link gpu --yes --address gpu")
    assert desk.peers()["ann.gpu"].address == "tcp://gpu:7710"
    assert "tcp://[fd00::1]:7710" in desk.run("sotbus link --invite --address '[fd00::1]'")


def test_one_spoke_on_a_home_that_the_hub_does_not_share_owns_the_folder(network):
    desk = network.shell("desk")
    gpu, lab = (network.shell(name, nfs_home=True) for name in ("gpu", "lab"))
    assert 'folder = "own"' in gpu.run("sotbus link desk --yes")
    assert "gpu owns it" in lab.run("sotbus link desk --yes")
    assert [load_config(shell.config).own_folder for shell in (desk, gpu, lab)] == [False, True, False]
    old, before = network.shell("old", home="nfs3"), gpu.files()
    for command in ("setup", "link desk"):
        assert "make gpu the hub" in old.run(f"sotbus {command} --yes", 1)
    assert gpu.files() == before
    exchange_mail(desk, gpu, "{host}")
    gpu.run("sotbus unlink desk --yes")
    assert not load_config(gpu.config).own_folder
