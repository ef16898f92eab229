"""The commands of docs/nats.md and conf/nats.toml, run by ordinary users on five boxes."""

import compileall
import json
import re

import pytest
from netns.boxes import wait_until
from netns.ssh_boxes import Network
from support.paths import ROOT
from support.tools import require_tool

pytestmark = pytest.mark.lab

SERVERS = ("nats1", "nats2", "nats3")


class Lab(Network):
    NAMES = ("desk", "lab", *SERVERS)


def test_the_documented_commands_build_a_cluster_that_survives_a_server_failure(namespaces, tmp_path):
    for tool, package in (
        ("sshd", "openssh-server"),
        ("scp", "openssh-client"),
        *[(t, t) for t in ("openssl", "nats-server")],
    ):
        require_tool(tool, package)
    for folder in ("sotbus", "plugins"):  # the users cannot write the cache
        compileall.compile_dir(ROOT / folder, quiet=1)
    blocks = re.findall(r"```sh\n# (\w+)@(\w+)\n(.*?)```", (ROOT / "docs/nats.md").read_text(), re.DOTALL)
    for command in re.findall(r"^#   (sotbus .*?)  ", (ROOT / "conf/nats.toml").read_text(), re.MULTILINE):
        assert any(command.removesuffix(" --yes") in block for _, _, block in blocks), command
    with Lab(tmp_path) as network:
        servers = {name: network.shell(name) for name in SERVERS}
        shells = {"ann": network.shell("desk"), "bob": network.shell("lab", "bob")}
        ann, bob = shells.values()
        ann.run(f"ln -s {ROOT} ~/sotbus")

        def until_linked():
            wait_until(lambda: json.loads(ann.run("sotbus peers lab --json"))["state"] == "up", "the link", 60)

        for user, host, block in blocks:
            assert shells[user].box.name == host
            if "sotbus send" in block:
                until_linked()
            shells[user].run(f"( set -e\n{block.replace('sotbus setup', 'sotbus setup --yes')} )")
        assert "please look at the branch" in bob.run("sotbus poll")
        until_linked()
        assert "is valid until" in bob.run("sotbus doctor")
        assert not ann.box.open_ports() | bob.box.open_ports()

        def server():
            return json.loads(ann.run("sotbus node --json"))["deliveries"]["nats"]["transport"]["server"]

        first = server()
        used = servers[re.search(r"nats\d", first)[0]]
        wait_until(lambda: "Reloaded server configuration" in used.run("cat ~/nats/log"), "the reload")
        used.run("kill -KILL $(cat ~/nats/pid)")
        wait_until(lambda: server() not in (None, first), "another server")
        until_linked()
        ann.run("sotbus send review@lab 'through another server'")
        assert "through another server" in bob.run("sotbus poll")
