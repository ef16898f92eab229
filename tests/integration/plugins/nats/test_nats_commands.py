"""Commands on a box with the ``nats`` plugin. None needs a server."""

import json
import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest
import tomli
from cryptography.hazmat.primitives import serialization
from support.logins import login, refused_login
from support.nats_cluster import DAY_S, Cluster, address
from support.nats_site import NatsSite

from sotbus.admin.link import invitation
from sotbus.admin.link.facts import LinkFacts, write_peers
from sotbus.admin.link.local import LocalBox
from sotbus.api import Identity
from sotbus.config import peers
from sotbus.config.key_file import KeyPair
from sotbus.config.loader import Config
from sotbus.errors import ConfigError
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode

BOB = address("bob.lab")


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "nats", [], 2) as cluster:
        yield cluster


@pytest.fixture
def desk_site(tmp_path, cluster):
    with closing(NatsSite(tmp_path / "desk", "ann.desk", cluster, box="vm")) as site:
        (site.settings / "desk.key").unlink()
        site.configure()
        site.files = {
            key: Path(value) for key, value in tomli.loads(site.table)["plugin"]["nats"].items() if "file" in key
        }
        yield site


def ok(site, *words):
    done = site.command(*words)
    assert done.returncode == 0, done
    return done.stdout


def refusal(site, *words):
    done = site.command(*words)
    assert done.returncode in (1, 2), done
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


def issue(cluster, site, *uris, **more):
    cluster.authority.issue(site.files["cert_file"].with_suffix(""), *uris, **more)


def identity_check(site):
    found = json.loads(site.command("doctor", "--json").stdout)
    return next(one for one in (found["checks"] if isinstance(found, dict) else found) if one["name"] == "identity")


@pytest.mark.parametrize(
    ("name", "pod", "options", "in_view"),
    [
        ("ann.gpu", False, [], True),
        ("ann.gpu", False, ["--no-view"], False),
        ("bob.lab", False, [], False),
        ("ann.ci", True, [], False),
        ("bob.lab", False, ["--view"], True),
        ("ann.ci", True, ["--same-user"], True),
        ("ann.ci", True, ["--role", "linked"], True),
    ],
)
def test_only_own_certificates_are_in_the_view_by_default(desk_site, name, pod, options, in_view):
    ok(desk_site, "keys", "trust", name, "--address", address(name, pod=pod), "--allow", "send,list", *options)
    said = ok(desk_site, "keys", "trust", name, "--nickname", "edited")
    assert ("bare names are not looked up there" in said) != in_view
    own = Identity("ann", "desk", "spiffe://lab.example/user/ann", desk_site.address)
    (entry,) = OwnNode(Config(), "vm", own).read_peers(desk_site.peers_file, Plugins.load(["nats"], print))
    assert entry.in_view == in_view


@pytest.mark.quick
def test_keys_show_names_the_node_by_its_certificate_and_its_command_trusts_it(desk_site, cluster, tmp_path):
    shown = json.loads(ok(desk_site, "keys", "show", "--json"))
    assert (shown["node"], shown["identity"], shown["public_key"]) == ("ann.desk", desk_site.address, None)
    (command,) = re.findall(r"^  sotbus (keys trust .*)", ok(desk_site, "keys", "show"), re.MULTILINE)
    with closing(NatsSite(tmp_path / "lab", "bob.lab", cluster)) as lab:
        lab.configure()
        ok(lab, *shlex.split(command))
        ok(lab, "keys", "trust", "ann.desk", "--nickname", "ann")
        (entry,) = peers.read(lab.peers_file)
    assert (entry.name, entry.address, entry.public_key, entry.nickname) == ("ann.desk", desk_site.address, "", "ann")


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (("cy.lab", "--address", BOB), "has the address of the node bob.lab"),
        (("ann.desk", "--address", address("ann.desk", pod=True)), "cannot share a name"),
        (("cy.lab", "--address", "nats://server:4222"), "expected nats:spiffe://"),
        (("cy.lab", "--address", "nats:spiffe://lab.example/host/lab/user/*"), "expected nats:spiffe://"),
        (("cy.lab", "--allow", "send"), "expected a PUBLIC_KEY"),
        (("bob.lab", "--address", address("bob.lab", pod=True)), "a different identity"),
        (("bob.lab", "--address", ""), "expected a PUBLIC_KEY"),
        (("bob.lab", KeyPair.new().public), "a different identity"),
    ],
    ids=range(8),
)
def test_trust_refuses_an_entry_that_does_not_name_one_identity(desk_site, words, why):
    ok(desk_site, "keys", "trust", "bob.lab", "--address", BOB)
    before = Path(desk_site.peers_file).read_text()
    assert why in refusal(desk_site, "keys", "trust", *words)
    assert Path(desk_site.peers_file).read_text() == before


def test_trust_names_an_invalid_address_in_the_entry_that_it_changes(desk_site):
    Path(desk_site.peers_file).write_text('[peers."bob.lab"]\naddress = "nats:bob"\n')
    assert "expected nats:spiffe://" in refusal(desk_site, "keys", "trust", "bob.lab", "--nickname", "bob")


def test_link_leaves_a_nats_peer_alone(desk_site):
    ok(desk_site, "keys", "trust", "bob.lab", "--address", BOB)
    line = invitation.write(LinkFacts("bob", "lab", KeyPair.new().public), "tcp://127.0.0.1:1")
    assert "already reaches bob.lab" in refusal(desk_site, "link", "--accept", line, "--yes", "--no-listen")


def test_unlink_says_that_the_servers_need_a_reload_only_for_a_nats_peer(desk_site):
    ok(desk_site, "keys", "trust", "bob.lab", "--address", BOB)
    ok(desk_site, "keys", "trust", "cy.lab", KeyPair.new().public)
    assert "config server" not in ok(desk_site, "unlink", "cy.lab", "--local", "--yes")
    assert "sotbus config server" in ok(desk_site, "unlink", "bob.lab", "--local", "--yes")
    assert not peers.read(desk_site.peers_file)


def test_link_does_not_make_a_hub_of_a_node_that_is_not_named_after_its_box(desk_site, monkeypatch):
    monkeypatch.setattr("os.environ", desk_site.environ())
    box = LocalBox(desk_site.box())
    assert box.facts()["host"] == "desk"
    with pytest.raises(ConfigError, match="cannot be a hub"):
        box.add(write_peers([peers.Peer("ann", "gpu", KeyPair.new().public, "linked")]), "desk", "", [])


def test_replace_moves_a_peer_from_a_key_to_an_identity(desk_site):
    ok(desk_site, "keys", "trust", "bob.lab", KeyPair.new().public, "--allow", "send")
    assert "a different key" in refusal(desk_site, "keys", "trust", "bob.lab", "--address", BOB)
    ok(desk_site, "keys", "trust", "bob.lab", "--address", BOB, "--replace")
    assert peers.read(desk_site.peers_file) == (peers.Peer("bob", "lab", address=BOB, allow=("send",)),)


@pytest.mark.parametrize(
    ("entry", "why"),
    [
        (f'[peers."cy.lab"]\naddress = "{BOB}"', ":2: .* has the address of the node bob.lab"),
        ('[peers."bob.lab"]\naddress = "tcp://lab:7710"', ":2: .* is missing the key 'public_key'"),
    ],
)
def test_a_node_does_not_start_with_an_entry_that_nothing_authenticates(desk_site, entry, why):
    desk_site.plugins += ', "zmq"'
    desk_site.configure()
    Path(desk_site.peers_file).write_text(entry)
    assert re.search(why, refusal(desk_site, "serve", "--check"))


def test_the_server_config_admits_this_node_and_the_peers_of_the_given_files(desk_site, cluster, tmp_path):
    def admitted(*words):
        config = ok(desk_site, "config", "server", "--server", cluster.servers[1].url, *words)
        assert f'listen: "127.0.0.1:{cluster.servers[1].port}"' in config
        return {f"nats:{uri}" for uri in re.findall(r'user: "(.*?)", permissions', config)}

    ok(desk_site, "keys", "trust", "bob.lab", "--address", BOB)
    ok(desk_site, "keys", "trust", "cy.near", KeyPair.new().public)
    pod, other = address("runner.ci", pod=True), tmp_path / "other.toml"
    other.write_text(f'[peers."runner.ci"]\naddress = "{pod}"\n')
    assert admitted() == {desk_site.address, BOB}
    assert admitted(str(other)) == {desk_site.address, pod}
    assert admitted(str(other), desk_site.peers_file) == {desk_site.address, BOB, pod}
    assert "--server" in refusal(desk_site, "config", "server")
    assert "--server" in refusal(desk_site, "config", "server", "--server", "elsewhere")
    assert "no such peers file" in refusal(desk_site, "config", "server", "missing.toml")


def test_no_server_config_without_a_plugin_that_has_servers(nodes):
    assert "[plugin.nats]" in refusal(nodes, "config", "server")


@pytest.mark.parametrize(
    ("valid_days", "status", "text"),
    [
        ((-300, 15), "ok", "valid until"),
        ((-300, 13), "fault", "expires soon"),
        ((-0.6, 0.4), "ok", "valid until"),
        ((-0.9, 0.1), "fault", "expires soon"),
        ((-2, -1), "fault", "expired on"),
    ],
)
def test_doctor_warns_before_the_certificate_expires(desk_site, cluster, valid_days, status, text):
    issue(cluster, desk_site, desk_site.address.removeprefix("nats:"), valid_s=[days * DAY_S for days in valid_days])
    found = identity_check(desk_site)
    assert (found["status"], text in found["text"]) == (status, True), found


def test_doctor_reports_a_key_that_everybody_may_read(desk_site):
    desk_site.files["key_file"].chmod(0o644)
    assert "chmod 600" in identity_check(desk_site)["remedy"]


@pytest.mark.never_rerun
@pytest.mark.parametrize(
    "uris",
    [
        (),
        ("spiffe://d/host/desk/user/ann", "spiffe://d/host/desk/user/bob"),
        ("spiffe://d/host/desk.example/user/ann",),
        ("spiffe://d/nats",),
        ("https://d/host/desk/user/ann",),
    ],
)
def test_a_certificate_must_name_exactly_one_node(desk_site, cluster, uris):
    issue(cluster, desk_site, *uris)
    assert "must have exactly one node URI" in refusal(desk_site, "serve", "--check")


@pytest.mark.slow_variants
@pytest.mark.parametrize("key", ["ca_file", "cert_file", "key_file"])
def test_a_file_that_cannot_be_used_is_named(desk_site, key):
    for spoil in (lambda path: path.write_text("junk"), Path.unlink, Path.mkdir):
        spoil(desk_site.files[key])
        assert f"{key} {desk_site.files[key]}" in refusal(desk_site, "serve", "--check")
        assert f"{key} {desk_site.files[key]}" in identity_check(desk_site)["text"]


def test_an_encrypted_key_is_refused_without_a_prompt(desk_site):
    key = serialization.load_pem_private_key(desk_site.files["key_file"].read_bytes(), None)
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"word")
    desk_site.files["key_file"].write_bytes(key.private_bytes(*form))
    assert "is encrypted" in refusal(desk_site, "serve")


def test_a_configured_user_cannot_contradict_the_certificate(desk_site):
    desk_site.more_config = '[node]\nuser = "bob"\n'
    desk_site.configure()
    assert "[node] user is bob" in refusal(desk_site, "serve", "--check")


@pytest.mark.parametrize(
    "line",
    [
        "servers = []",
        'servers = ["ws://host"]',
        'servers = ["tls://ann:hunter2@host"]',
        'servers = ["host:99999"]',
        'ca_file = "ca.crt"',
        'subject_prefix = "a.>"',
        "dead_after_s = 0.1",
    ],
)
def test_an_invalid_setting_is_named(desk_site, line):
    key = line.split()[0]
    desk_site.table = re.sub(rf"(?m)^{key} = .*", line, desk_site.table)
    desk_site.configure()
    said = refusal(desk_site, "config", "check")
    assert (f"[plugin.nats] {key}" in said, "hunter2" in said) == (True, False), said


def test_the_certificates_decide_on_which_boxes_a_command_may_run(desk_site):
    for name in ("ann.desk", "ann.gpu", "bob.gpu", "ann.ci"):
        ok(desk_site, "keys", "trust", name, "--address", address(name, pod=name == "ann.ci"), "--allow", "send,list")
    for box in ("gpu", "ann.gpu"):
        assert login(desk_site, box) == ("ann@gpu", ["jobs"])
    for box in ("bob.gpu", "ann.ci"):
        assert refused_login(desk_site, box).endswith("choose one of: ann.gpu\n")


def test_keys_show_advises_no_mark_that_a_shared_peers_file_would_spread(desk_site):
    assert "--same-user" not in ok(desk_site, "keys", "show")
