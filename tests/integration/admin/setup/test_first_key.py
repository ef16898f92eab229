"""``setup`` with an example config, on a box that has no key yet."""

import json
import re
import shlex

import pytest
from support.doc_examples import code_blocks
from support.paths import ROOT
from support.setup_home import setup_home
from support.world import until
from support.zmq_ends import reserved

from sotbus.config.key_file import KeyPair

(README_HUB,) = code_blocks((ROOT / "README.md").read_text(), "toml")

KEY = ".config/sotbus/files.key"


@pytest.fixture
def address():
    with reserved() as address:
        yield address


@pytest.fixture
def hub(tmp_path, address):
    """The box ``files`` with the README's config, but on a free port of loopback."""
    with setup_home(tmp_path, "files") as home:
        home.environ["SOT_SELF_HOST"] = "files"
        home.write(".config/sotbus/files.toml", README_HUB.replace("tcp://*:7710", address))
        yield home


@pytest.fixture
def desk_home(tmp_path):
    with setup_home(tmp_path, "desk") as home:
        home.environ["SOT_SELF_HOST"] = "desk"
        home.write(".config/sotbus/desk.toml", read_example("linked-box") + 'folder = "own"\n')  # it may be on tmpfs
        yield home


def read_example(name):
    return re.sub(r'(?m)^hub = "[^"]*"', 'hub = "files"', (ROOT / f"conf/{name}.toml").read_text())


def read_transport(box):
    return json.loads(box.run("node", "--json"))["deliveries"]["zmq"]["transport"]


def read_keys(box):
    return json.loads(box.run("keys", "show", "--json"))


def until_linked(box):
    until(lambda: json.loads(box.run("peers", "--json"))["state"] == "up")


@pytest.mark.never_rerun
def test_the_readmes_hub_runs_and_admits_a_box_only_once_it_is_trusted(hub, desk_home, address):
    hub.run("setup", "--yes")
    assert until(lambda: read_transport(hub)["listening"]) == address
    desk_home.run("keys", "new")
    desk_home.run(*read_keys(hub)["trust"][1:])
    desk_home.run("setup", "--yes")
    until(lambda: read_transport(hub)["refused_keys"])
    assert read_transport(hub)["peers"] == []
    hub.run("keys", "new", "--if-missing")
    hub.run(*read_keys(desk_home)["trust"][1:])
    assert "up to date" in hub.run("setup", "--yes")
    until_linked(desk_home)


def test_link_uses_the_first_key(hub, desk_home):
    hub.run("setup", "--yes")
    key = (hub.path / KEY).read_text()
    environ = shlex.join(f"{name}={value}" for name, value in (hub.environ | {"PATH": "/usr/bin:/bin"}).items())
    ssh = f"""#!/bin/sh
        [ "$2" != -G ] || {{ echo hostname 127.0.0.1; exit; }}
        for last; do :; done
        export {environ}
        cd && exec sh -c "$last"
    """
    desk_home.write("bin/ssh", ssh).chmod(0o755)
    desk_home.run("link", "files", "--yes", "--address", "127.0.0.1", "--no-listen")
    until_linked(desk_home)
    assert (hub.path / KEY).read_text() == key


def test_a_missing_key_is_an_error_while_peers_exist(hub):
    hub.run("keys", "trust", "ann.desk", KeyPair.new().public)
    assert "files.key does not exist" in hub.run("setup", "--yes", status=1)
    assert not (hub.path / KEY).exists()


@pytest.mark.quick
def test_the_plan_names_the_key_before_it_is_made(hub):
    assert str(hub.path / KEY) in hub.run("setup", status=None)
    assert not (hub.path / KEY).exists()


def test_a_box_that_does_not_listen_can_make_its_key_after_setup(desk_home):
    desk_home.run("setup", "--yes")
    desk_home.run("keys", "new")


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted({path.stem for path in ROOT.glob("conf/*.toml")} - {"nats"}))
def test_each_example_that_needs_no_certificate_starts_without_peers(hub, address, name):
    example = read_example(name).replace("tcp://*:7710", address)
    hub.write(".config/sotbus/files.toml", example)
    hub.run("setup", "--yes")
    assert (hub.path / KEY).exists() == ("\nlisten" in example)


def test_setup_fails_while_another_users_node_has_the_port(hub, address, tmp_path):
    hub.run("setup", "--yes")
    with setup_home(tmp_path, "second") as second:
        second.environ["SOT_SELF_HOST"] = "files"
        second.write(".config/sotbus/files.toml", read_example("hub").replace("tcp://*:7710", address))
        for _ in range(2):
            assert f"cannot listen on {address}" in second.run("setup", "--yes", status=1)
        hub.run("node", "stop")
        second.run("setup", "--yes")
        assert read_transport(second)["listening"] == address
