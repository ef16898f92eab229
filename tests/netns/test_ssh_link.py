"""Links over ssh from a laptop, through a jump host, to login nodes that accept only port 22 and forward nothing."""

import json
import re
import sys

import pytest
from netns.boxes import wait_until
from netns.ssh_boxes import PASSWORD
from netns.test_link import exchange_mail
from support.config_files import load_config
from support.keeper import kill_both
from support.macos import MacPython
from support.paths import ROOT

pytestmark = pytest.mark.lab

JUMP, LOGIN, OTHER_LOGIN = "lab", "gpu", "node1"

PROFILE = "echo 'Welcome to the cluster'; echo 'Quota: 93 %' >&2; printf 'no line break'"

QUICK = "[plugin.ssh]\nheartbeat_s = 0.3\ndead_after_s = 2\nreconnect_min_s = 0.2\nreconnect_max_s = 0.5\n"

MUST_LOG_IN = "the user must log in again"

CONTRACT = """
from pathlib import Path
import pytest
from support.ssh_ends import make_ends
from sotbus.testing import TcpRelay, TransportContract

class TestSsh(TransportContract):
    link_s = 30.0

    @pytest.fixture
    async def ends(self, nursery):
        await nursery.start((relay := TcpRelay("lab", 22)).run)
        (Path.home() / ".ssh/relay").write_text(f"Host lab\\n HostName 127.0.0.1\\n Port {relay.port}\\n")
        command = "env%20SOT_SOCKET=/run/home/ann/run/sotbus.sock%20.local/bin/sotbus"
        return make_ends(f"ssh:cluster?command={command}", "gpu", "/run/home/ann/run", relay.outage)
"""


class Site:
    def __init__(self, network, shared_home=False):
        self.network = network
        self.laptop, self.jump = network.shell("laptop", nfs_home=shared_home), network.shell(JUMP)
        self.login = self.login_node(LOGIN)
        self.laptop.box.close_ports()
        self.lead_to(LOGIN)

    def login_node(self, name):
        shell = self.network.shell(name, nfs_home=True)
        shell.write(".bashrc", PROFILE)
        shell.box.configure_sshd("AllowTcpForwarding no\nAllowStreamLocalForwarding no")
        shell.box.filter("iif != lo tcp dport != 22 tcp flags == syn reject with tcp reset")
        shell.box.filter(f"ip saddr {self.laptop.box.address} reject")
        return shell

    def lead_to(self, host, more=""):
        """Make the name ``cluster`` lead to one login node."""
        self.laptop.run("cp -n ~/.ssh/config ~/.ssh/common")
        self.laptop.write(
            ".ssh/config", f"{more}\nHost cluster\n HostName {host}\n ProxyJump {JUMP}\nMatch all\nInclude common"
        )

    def link(self, options="--via ssh --roaming"):
        output = self.laptop.run(f"sotbus link cluster --yes {options}")
        for shell in (self.laptop, self.login):
            shell.run(f"cat >>~/.config/sotbus/{shell.box.name}.toml <<'END'\n\n{QUICK}END\n")
        return output

    def peer(self):
        return json.loads(self.laptop.run("sotbus peers --json"))

    def wait_for(self, text):
        wait_until(lambda: text in self.laptop.run("sotbus peers"), f"'{text}' in peers", 40)
        return self.peer()

    def restart(self):
        self.laptop.run("sotbus node restart")


@pytest.fixture
def site(network):
    return Site(network)


def test_the_transport_keeps_its_contract(network):
    site = Site(network, shared_home=True)  # the test process is also the far node, at a socket there
    site.lead_to(LOGIN, "Include relay")
    laptop = site.laptop
    laptop.write("test_contract.py", CONTRACT)
    laptop.run("mkdir -m 700 ~/run")
    pytest_there = f"PYTHONPATH={ROOT}/tests {sys.executable} -m pytest -q -p no:cacheprovider ~/test_contract.py"
    assert "29 passed in" in laptop.run(pytest_there)


def test_link_offers_ssh_and_the_link_survives_a_cut_and_a_reboot(site):
    laptop, login = site.laptop, site.login
    output = site.link("--roaming")
    assert "The link can run over ssh instead" in output
    assert "nothing starts the node" not in output
    assert laptop.box.open_ports() == login.box.open_ports() == set()
    assert not [name for shell in (laptop, login) for name in shell.files() if name.endswith(".key")]
    entry = laptop.peers()["ann.gpu"]
    assert (entry.role, entry.address, entry.via) == ("hub", "ssh:cluster", "ssh")
    exchange_mail(laptop, login, "{host}@{host}")
    laptop.start("sotbus ask gpu@cluster 'which checkpoint?'")
    message_id = re.search(r"id (\w{26})\].*which checkpoint", login.run("sotbus poll --wait 30"))[1]
    login.run(f"sotbus reply {message_id} 'step 4200'")
    assert "step 4200" in laptop.finish()

    login.run("sotbus node restart")
    site.restart()
    site.wait_for(": up")
    site.network.switch.run("ip", "link", "set", "dev", "laptop", "down")
    site.wait_for(": down")
    wait_until(lambda: ": down" in login.run("sotbus peers"), "the cut, on the login node")
    assert "returns by itself" in laptop.run("sotbus doctor", 1)
    assert login.run("sotbus send laptop@laptop 'while you were away'").startswith("held")
    assert "ann.gpu, which may know it, is unreachable" in laptop.run("sotbus send gpu@gup typo")
    assert "1 message held for it will be returned" in laptop.run("sotbus unlink --local gpu", None)
    site.network.switch.run("ip", "link", "set", "dev", "laptop", "up")
    site.wait_for(": up")
    mail = []
    wait_until(lambda: mail.append(laptop.run("sotbus poll")) or "gup" in "".join(mail), "the return of the typo")
    wait_until(lambda: mail.append(laptop.run("sotbus poll")) or "were away" in "".join(mail), "the held message")

    pid = json.loads(login.run("sotbus node --json"))["pid"]
    login.run(f"{kill_both(pid)}; rm -r /tmp/sotbus-1000")
    wait_until(
        lambda: f'"pid": {pid},' not in (found := login.run("sotbus node --json", None)) and "pid" in found, "a node"
    )
    site.wait_for(": up")
    login.run("sotbus node stop")
    assert "sotbus node restart" in site.wait_for("no node is running")["detail"]
    login.run("sotbus node restart")

    assert "Linked" in laptop.run("sotbus link cluster --yes")
    assert laptop.peers()["ann.gpu"] == entry
    assert "certificate" not in laptop.run("sotbus unlink cluster --yes")
    assert laptop.peers() == login.peers() == {}


def test_a_refused_login_is_not_repeated_until_the_user_helps(site):
    laptop, login = site.laptop, site.login
    site.link()
    laptop.run("mv ~/.ssh/id_ed25519 ~/key")
    site.restart()
    peer = site.wait_for("remedy")
    assert "a jump host asks for input" in peer["detail"]
    assert "'sotbus node restart' on laptop, or wait 3" in peer["hint"]
    assert "ssh-add" in peer["hint"]
    assert "ssh-add" in laptop.run("sotbus doctor", 1)
    assert "ssh-add" in laptop.run("sotbus top --once")
    log = site.jump.box.sshd_log()
    assert "Failed password" not in log
    assert log.count("[preauth]") == 1

    for shell, name in ((laptop, "asker"), (login, "reader")):
        shell.run(f"sotbus join --name {name}")
    assert MUST_LOG_IN in laptop.run("sotbus send --expect 1s reader@gpu 'which port?'")
    assert MUST_LOG_IN in json.loads(laptop.run("sotbus send --json reader@gpu 'and TLS?'"))["waits"]
    assert re.search(rf"{MUST_LOG_IN}.*ssh-add", laptop.run("sotbus held"))
    assert re.search(rf"still held on this node, because {MUST_LOG_IN}", laptop.run("sotbus poll --wait 30"))

    laptop.run('eval "$(ssh-agent)"; ssh-add ~/key; sotbus node restart')
    site.wait_for(": up")
    assert "which port?" in login.run("sotbus poll --wait 30")

    site.lead_to(LOGIN, "ControlPath ~/.ssh/master-%h")
    login.run("rm ~/.ssh/authorized_keys")
    site.restart()
    assert "Permission denied" in site.wait_for("remedy")["detail"]
    laptop.write("askpass", f"#!/bin/sh\necho {PASSWORD}")
    laptop.run("chmod +x ~/askpass; SSH_ASKPASS=~/askpass SSH_ASKPASS_REQUIRE=force ssh -fNM cluster >/dev/null 2>&1")
    site.wait_for(": up")
    assert "Failed password" not in login.box.sshd_log()

    laptop.run("ssh -O exit cluster")
    site.lead_to(LOGIN, "Host cluster\n StrictHostKeyChecking ask")
    site.restart()
    assert "check the host key" in site.wait_for("Host key verification failed")["hint"]


@pytest.mark.slow
def test_the_link_returns_by_itself_once_the_other_box_is_repaired(site):
    site.login.write("flaky", '#!/bin/sh\nPYTHONPATH=~/broken exec ~/.local/bin/sotbus "$@"')
    site.login.run("chmod +x ~/flaky")
    site.link("--via ssh --roaming --remote-command '~/flaky'")
    config = f".config/sotbus/{LOGIN}.toml"
    site.login.run(f"cp ~/{config} ~/good")
    for name, text, said in [("broken/sotbus/__init__.py", "import half", "half"), (config, "[", f"{LOGIN}.toml")]:
        site.login.write(name, text)
        site.restart()
        site.wait_for(said)
        site.login.run(f"rm -rf ~/broken; cp ~/good ~/{config}")
        site.wait_for(": up")


def test_a_login_that_needs_a_password_undoes_the_link_with_a_remedy(site):
    laptop = site.laptop
    site.login.run("rm ~/.ssh/authorized_keys")
    laptop.write("askpass", f"#!/bin/sh\necho {PASSWORD}")
    prompt = "chmod +x ~/askpass; SSH_ASKPASS=~/askpass SSH_ASKPASS_REQUIRE=force"
    output = laptop.run(f"{prompt} sotbus link cluster --via ssh --yes", 1)
    assert "ssh -fNM cluster" in output
    assert output.endswith("Then run this command again\n")
    assert laptop.peers() == site.login.peers() == {}


def test_a_login_pool_leads_on_to_the_linked_host(site):
    laptop, login, other = site.laptop, site.login, site.login_node(OTHER_LOGIN)
    site.link()
    site.lead_to(OTHER_LOGIN)
    site.restart()
    site.wait_for(": up")
    assert f"from {other.box.address}" in login.box.sshd_log()
    assert "cluster led to ann.node1, but was linked as ann.gpu" in laptop.run("sotbus link cluster --yes")
    assert list(laptop.peers()) == ["ann.gpu"]

    login.run("mv ~/.ssh/id_ed25519 ~/key")
    site.restart()
    peer = site.wait_for("remedy")
    assert "cluster led to node1, and ssh from there to gpu failed: ann@gpu: Permission denied" in peer["detail"]
    assert "on node1, run 'ssh gpu'" in peer["hint"]
    login.run("mv ~/key ~/.ssh/id_ed25519")
    assert "Removed ann.laptop from ann.gpu" in laptop.run("sotbus unlink gpu --yes")


def test_a_link_changes_its_transport_and_a_second_cluster_becomes_a_peer(network):
    laptop, gpu, lab = (network.shell(name) for name in ("laptop", "gpu", "lab"))
    assert "On gpu: nothing starts the node after a reboot" in laptop.run("sotbus link gpu --yes")
    assert "only for your own boxes" in laptop.run("sotbus link bob@lab --peer --via ssh --yes", 1)
    laptop.run("sotbus link gpu --via ssh --yes")
    assert (gpu.box.open_ports(), gpu.settings()) == (set(), ("gpu", None))
    assert "zmq" not in load_config(gpu.config).plugins
    laptop.run("sotbus link lab --via ssh --yes")
    assert (laptop.peers()["ann.lab"].role, laptop.peers()["ann.lab"].same_user) == ("peer", True)
    laptop.run("sotbus link gpu --via zmq --yes")
    assert (gpu.box.open_ports(), gpu.peers()["ann.laptop"].via) == ({7710}, None)
    exchange_mail(laptop, gpu)
    exchange_mail(laptop, lab, "{host}@{host}")


def test_the_transport_of_the_plugin_tutorial_links_boxes(network):
    source = (ROOT / "examples/plugin/sotbus_flag/unix.py").read_text()
    desk, gpu = network.shell("desk", nfs_home=True), network.shell("gpu", nfs_home=True)
    assert '"unix" is not installed' in desk.run("sotbus link gpu --via unix --yes", 1)
    assert "does not support 'sotbus link'" in desk.run("sotbus link gpu --via tmux --yes", 1)
    for shell in (desk, gpu):
        (info := shell.box.base / "site/flag-0.1.dist-info").mkdir()
        (info / "METADATA").write_text("Name: flag\nVersion: 0.1\n")
        (info / "entry_points.txt").write_text("[sotbus]\nunix = flag_unix\n")
        (info.parent / "flag_unix.py").write_text(source)
    assert "set its address in [plugin.unix]" in desk.run("sotbus link gpu --via unix --yes", 1)
    gpu.run("mkdir -m 700 ~/private")
    gpu.write(".config/sotbus/gpu.toml", '[plugin.unix]\nlisten = "/run/home/ann/private/link"')  # not in plugins yet
    desk.write(".config/sotbus/desk.toml", "[plugin.unix]\nreconnect_min_s = 0.2")
    assert "dial     unix:/run/home/ann/private/link" in desk.run("sotbus link gpu --via unix --yes")
    assert not [name for name in desk.files() if name.endswith(".key")]
    gpu.run("sotbus join --name trainer")
    desk.run("sotbus join --name web && sotbus send trainer@gpu hello")
    assert "hello" in gpu.run("sotbus poll")
    assert "gpu: up" in desk.run("sotbus peers")


def test_a_mac_links_after_its_self_test_and_gets_the_mail_of_a_night_asleep(site):
    laptop, login = site.laptop, site.login
    mac = MacPython(laptop.box.base / "mac", seen_at="/run/box/mac")
    laptop.run("ln -sf /run/box/mac/bin/sotbus ~/.local/bin/sotbus")
    assert "until 'sotbus setup' passes its self-test" in laptop.run("sotbus link cluster --yes", 1)
    assert "experimental on macOS" in laptop.run("sotbus setup --yes")
    site.link()
    assert laptop.settings()[0] == LOGIN
    exchange_mail(laptop, login, "{host}@{host}")
    login.run("sotbus send @laptop 'by handle'")
    assert "by handle" in laptop.run("sotbus poll --wait 30")
    assert "no faults" in laptop.run("sotbus doctor")
    login.run("sotbus node restart")
    site.restart()
    site.wait_for(": up")

    pid = json.loads(laptop.run("sotbus node --json"))["pid"]
    laptop.run(f"kill -STOP {pid}")
    wait_until(lambda: ": down" in login.run("sotbus peers"), "the closed lid, on the login node")
    assert login.run("sotbus send laptop@laptop 'while you slept'").startswith("held")
    mac.sleep(8 * 3600)
    laptop.run(f"kill -CONT {pid}")
    assert "while you slept" in laptop.run("sotbus poll --wait 60")
    laptop.run("sotbus unlink cluster --yes")
    assert laptop.peers() == login.peers() == {}
