"""The doctor names the restart after an edit that the running node has not applied, and after no other."""

import json

import pytest
from support.tools import require_module

from sotbus.client.connection import RESTART_HINT

pytestmark = pytest.mark.slow

CONFIG = 'extra_plugins = ["ssh"]\nwake.budget = 5\n[plugin.ssh]\nconnect_s = 9\n'

PEER = '[peers."ann.gpu"]\nrole = "peer"\nvia = "ssh"\nallow = ["send", "list"]\n'


@pytest.fixture
def config(nodes):
    """The common file of a config that the node is given by name."""
    path = nodes.base / "lab.toml"
    path.write_text(CONFIG)
    return path


def check(nodes):
    done = nodes.command("doctor", "--json")
    return next(row for row in json.loads(done.stdout) if row["name"] == "node-config")


def is_current(nodes):
    found = check(nodes)
    return found["status"] == "ok" and not found["remedy"]


def test_an_edit_is_named_until_the_restart(nodes, config):
    node = nodes.serve("--config", str(config))
    config.write_text(CONFIG.replace("= 9", "= 8").replace('"ssh"]', '"ssh", "tmux"]'))
    config.with_name("lab.vm.toml").write_text("wake.budget = 6\n")
    found = check(nodes)
    assert found["remedy"] == RESTART_HINT
    assert found["text"].endswith("plugins, wake.budget, plugin.ssh.connect_s")
    node.end()
    nodes.serve("--config", str(config))
    assert is_current(nodes)


def test_an_edit_that_needs_no_restart_is_not_named(nodes, config):
    require_module("apprise", "apprise")
    nodes.serve("--config", str(config))
    config.write_text(
        '# mine\nextra_plugins = ["ssh", "apprise"]\n'
        "[wake]\nbudget = 5\nretry = true\ntext = false\n"
        "[plugin.ssh]\nconnect_s = 9.0\n"
        '[plugin.apprise]\nurls_file = "/urls"\n'
    )
    assert is_current(nodes)


def test_an_edit_of_a_peer_is_named_until_the_reload(nodes, config):
    peers = nodes.config / "sotbus/vm.peers.toml"
    peers.parent.mkdir(parents=True, exist_ok=True)
    peers.write_text(PEER)
    node = nodes.serve("--config", str(config))
    peers.write_text(f"# mine\n{PEER}")
    assert is_current(nodes)
    peers.write_text(PEER.replace(', "list"', ""))
    assert check(nodes)["text"].endswith("the peer ann.gpu")
    node.reload()
    assert is_current(nodes)
