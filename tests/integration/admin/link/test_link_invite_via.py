"""Invitations over a plugin's transport: the example package's, through a private Redis server."""

import json
import re
from contextlib import ExitStack

import pytest
from support.installed import install
from support.paths import ROOT
from support.redis_server import redis_server
from support.setup_home import setup_home

from sotbus.admin.link import invitation
from sotbus.admin.link.facts import LinkFacts
from sotbus.config import peers
from sotbus.config.key_file import KeyPair

pytestmark = pytest.mark.slow

NODES = ("ann.desk", "bob.lab")
CY = LinkFacts("cy", "far", KeyPair.new().public)


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    folder = tmp_path_factory.mktemp("installed")
    install(ROOT / "examples/plugin", folder)
    return folder


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis"), NODES) as port:
        yield port


@pytest.fixture
def homes(tmp_path, package, port):
    """Two people's boxes, whose only transport is the plugin."""
    with ExitStack() as stack:
        made = []
        for node in NODES:
            user, host = node.split(".")
            home = stack.enter_context(setup_home(tmp_path / host, "home"))
            home.environ |= {"SOT_SELF_HOST": host, "PYTHONPATH": str(package)}
            home.config = home.config.with_name(f"{host}.toml")
            table = f'host = "127.0.0.1"\nport = {port}\npassword_file = "{home.write("password", "secret")}"\n'
            home.write(home.config, f'extra_plugins = ["redis"]\nnode.user = "{user}"\n[plugin.redis]\n{table}')
            made.append(home)
        yield made


def invite(home, *options):
    return re.search(r"sotbus link --accept (\S+)", home.run("link", "--invite", *options))[1]


def entries(home):
    found = peers.read(str(home.config.with_suffix(".peers.toml")))
    return [(peer.name, peer.via, peer.address, peer.public_key, peer.same_user) for peer in found]


def test_two_invitations_link_over_the_plugin(homes):
    ann, bob = homes
    bob.write(bob.config, bob.config.read_text().replace('extra_plugins = ["redis"]\n', ""))
    from_ann, from_bob = invite(ann), invite(bob, "--via", "redis")
    assert from_ann.startswith("v2,ann,desk,redis+redis:desk,")
    shown = ann.run("link", "--accept", from_bob, "--yes")
    assert from_ann in shown
    assert "fingerprint" not in shown  # the key proves nothing on this transport
    assert "Linked bob.lab and ann.desk" in bob.run("link", "--accept", from_ann, "--yes")
    assert entries(ann) == [("bob.lab", "redis", "redis:lab", "", False)]
    assert "zmq" not in ann.config.read_text() + bob.config.read_text()
    ann.run("join", "web")
    bob.run("send", "--from", "me", "web@ann.desk", "over the broker")
    assert "over the broker" in ann.run("poll", "--wait", "30")


def test_a_list_links_over_the_transport_of_this_box_and_skips_other_lines(homes):
    ann, bob = homes
    text = "".join(home.run("link", "--invite") for home in homes) + invitation.write(CY, "tcp://127.0.0.1:1")
    for home in homes:
        shown = home.run("link", "--accept-file", str(home.write("lab.txt", text)), "--yes")
        assert re.search(r"skip +cy.far \(line \d+\) invites over zmq", shown)
    assert "Linked with ann.desk" in shown
    assert entries(bob) == [("ann.desk", "redis", "redis:desk", "", False)]
    again = ann.run("link", "--accept-file", "lab.txt", "--yes")
    assert "Nothing to change" in again
    assert "differs" not in again
    for home in homes:
        assert "to all boxes" in home.run("link", "--accept-file", "lab.txt", "--all-boxes", "--yes")
    status = json.loads(ann.run("peers", "--json"))
    assert (status["state"], status["all_boxes"], status["all_boxes_granted"]) == ("up", True, True)


def test_a_box_without_the_plugin_refuses(homes):
    ann, bob = homes
    line = invite(ann)
    bob.config.unlink()
    del bob.environ["PYTHONPATH"]
    for words in (["--accept", line], ["--accept-file", str(bob.write("lab.txt", line))]):
        assert 'the plugin "redis" is not installed' in bob.run("link", *words, "--yes", status=1)
    assert not list(bob.config.parent.iterdir())


def test_a_transport_for_one_users_boxes_is_refused(homes):
    ann, _ = homes
    ann.write(ann.config, 'extra_plugins = ["unix"]\n')
    from_cy = invitation.write(CY, "ssh:127.0.0.1", "ssh")
    for words in (["--invite"], ["--invite", "--via", "ssh"], ["--accept", from_cy, "--yes"]):
        assert "only for your own boxes" in ann.run("link", *words, status=1)
    assert invite(ann, "--via", "zmq", "--no-listen").startswith("v1,")


def test_a_box_with_two_transports_must_choose(homes):
    ann, _ = homes
    ann.write(ann.config, ann.config.read_text().replace('"redis"]', '"redis", "unix"]'))
    assert "--via" in ann.run("link", "--invite", status=1)
    ann.write(ann.config, ann.config.read_text().replace('"unix"]', '"zmq"]'))
    assert invite(ann, "--no-listen").startswith("v1,")


def test_zmq_is_not_offered_if_it_cannot_be_loaded(homes):
    ann, _ = homes
    ann.write(ann.config, 'extra_plugins = ["zmq"]\n[plugin.zmq]\nheartbeat_s = 0\n')
    assert "heartbeat_s" in ann.run("link", "--invite", "--no-listen", status=1)


def test_an_invitation_does_not_take_over_a_link_with_a_key(homes):
    ann, _ = homes
    ann.run("link", "--accept", invitation.write(CY, "tcp://127.0.0.1:1"), "--no-listen", "--yes")
    line = invitation.write(CY, "redis:far", "redis")
    assert "--replace" in ann.run("link", "--accept", line, "--yes", status=1)
    assert "--replace" in ann.run("link", "--accept-file", str(ann.write("lab.txt", line)), "--yes")
    assert entries(ann) == [("cy.far", None, "tcp://127.0.0.1:1", CY.public_key, False)]
    ann.run("link", "--accept", line, "--yes", "--replace")
    assert entries(ann) == [("cy.far", "redis", "redis:far", "", False)]


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (["--invite", "--no-listen"], "--no-listen"),
        (["--invite", "--port", "7710"], "--port"),
        (["--accept", invitation.write(CY, "tcp://127.0.0.1:1", "redis")], "expected redis:HOST"),
    ],
    ids=range(3),
)
def test_bad_input_changes_nothing(homes, words, cause):
    ann, _ = homes
    assert cause in ann.run("link", *words, "--yes", status=1)
    assert list(ann.config.parent.iterdir()) == [ann.config]
