"""``sotbus keys trust`` for transports that use no key, and the plugin that gets each entry."""

import re
import shlex

import pytest
from support.cli.keys import ONE, run
from support.paths import ROOT

from sotbus.api import BoxFacts, hookimpl
from sotbus.config import peers
from sotbus.plugin.manager import Plugins

pytestmark = pytest.mark.usefixtures("key_folder")


@pytest.fixture
def entries(key_folder):
    key_folder.mkdir()
    (key_folder / "config.toml").write_text('plugins = ["filesystem", "zmq", "ssh"]\n')
    return lambda: {peer.name: peer for peer in peers.read(peers.peers_file(str(key_folder), "vm"))}


def test_an_ssh_entry_needs_no_key_and_can_be_changed_and_removed(entries, capsys):
    assert run("trust", "ann.gpu", "--address", "ssh:gpu") == 0
    assert run("trust", "ann.gpu", "--nickname", "big") == 0
    assert run("trust", "ann.gpu", "--address", "ssh:cluster") == 0
    assert entries() == {"ann.gpu": peers.Peer("ann", "gpu", address="ssh:cluster", nickname="big", via="ssh")}
    assert run("trust", "ann.gpu", "--remove") == 0
    assert entries() == {}
    assert "servers" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("ann.gpu --via pigeon", "not in the config's 'plugins'"),
        ("ann.gpu --via zmq", "is missing the key 'public_key'"),
        ("ann.gpu --address tcp://gpu:7710", "expected a PUBLIC_KEY"),
        ("ann.gpu --via ssh --address tcp://gpu:7710", "expected ssh:[USER@]HOST"),
        ("ann.gpu --address ssh:-oProxyCommand=x", "expected ssh:[USER@]HOST"),
        ("ann.vm --via ssh", "this node itself"),
    ],
)
def test_an_unusable_entry_is_refused(entries, capsys, words, error):
    assert run("trust", *words.split()) in (1, 2)
    assert error in capsys.readouterr().err
    assert entries() == {}


def test_a_trusted_key_is_dropped_only_with_replace(entries):
    assert run("trust", "ann.gpu", ONE) == 0
    assert run("trust", "ann.gpu", "--via", "ssh") == 1
    assert run("trust", "ann.gpu", "--via", "ssh", "--replace") == 0
    assert entries()["ann.gpu"].public_key == ""


def test_a_transport_without_keys_never_gets_a_peer_that_is_trusted_by_its_key(entries):
    run("trust", "bob.lab", ONE)
    run("trust", "ann.laptop", "--via", "ssh")
    plugins, box = (
        Plugins.load(["zmq", "ssh"], pytest.fail),
        BoxFacts("vm", "ann", None, "", None, (*entries().values(),)),
    )
    given = {name: [peer.name for peer in plugins.facts_for(box, name).peers] for name in ("zmq", "ssh")}
    assert given == {"zmq": ["bob.lab"], "ssh": ["ann.laptop"]}


def test_the_commands_of_the_example_config_work(key_folder):
    example = (ROOT / "conf/laptop-and-cluster.toml").read_text()
    key_folder.mkdir()
    (key_folder / "config.toml").write_text(example)
    lines = re.findall(r"sotbus keys (trust .*)", re.sub(r"\\\n# +", "", example))
    for host, line in zip(("login1", "laptop"), lines, strict=True):
        assert run(*shlex.split(re.sub("<|>", "", line).replace("user.", "ann.")), host=host) == 0
        [peer] = peers.read(peers.peers_file(str(key_folder), host))
        assert (peer.via, peer.hold_time, peer.view) == ("ssh", "7d", False)


def test_invalid_results_of_the_hooks_are_reported():
    class Wrong:
        sotbus_pairing = hookimpl(lambda _self: "ssh")
        sotbus_environment = hookimpl(lambda _self: "PATH")

    plugins = Plugins((errors := []).append)
    plugins.add("wrong", Wrong())
    assert (plugins.link_methods(), plugins.variables(), len(errors)) == ({}, [], 2)
