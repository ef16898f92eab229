"""``--accept-file`` and ``--all-boxes`` with a real node. tests/netns/test_link_people.py has several Unix users."""

import json
import pty

import pytest
from support.config_files import load_config
from support.setup_home import setup_home
from support.zmq_ends import reserved

from sotbus.admin.link import invitation
from sotbus.admin.link.facts import LinkFacts
from sotbus.config import peers, peers_edit
from sotbus.config.key_file import KeyPair
from sotbus.plugin.defaults import shared_files

KEYS = {user: KeyPair.new().public for user in ("bob", "cy")}


@pytest.fixture
def home(tmp_path):
    """A home that never ran setup, with its own invitation in lab.txt."""
    with setup_home(tmp_path) as home, reserved() as address:
        port = address.rpartition(":")[2]
        home.write("lab.txt", home.run("link", "--invite", "--address", "127.0.0.1", "--port", port))
        yield home


def line(user, host="lab", key=""):
    return invitation.write(LinkFacts(user, host, key or KEYS[user]), "")


def accept(home, added, *options, **more):
    with open(home.path / "lab.txt", "a") as file:
        print(*added, sep="\n", file=file)
    return home.run("link", "--accept-file", "lab.txt", *options, **more)


def peers_file(home):
    return str(home.config.with_suffix(".peers.toml"))


def saved(home):
    return load_config(home.config).all_boxes or {}


def in_effect(home):
    rows = map(json.loads, home.run("peers", "--json").splitlines())
    return {row["node"]: row["all_boxes"] for row in rows}


def files(home):
    return {path.name: path.read_bytes() for path in home.config.parent.iterdir() if path.suffix != ".lock"}


def test_later_runs_add_only_newcomers_and_restart_nothing(home):
    accept(home, [line("bob")], "--all-boxes", "--yes")
    running = home.nodes()
    written = {path: path.stat().st_mtime_ns for path in home.config.parent.iterdir()}
    accept(home, [], "--all-boxes", "--yes")
    assert {path: path.stat().st_mtime_ns for path in home.config.parent.iterdir()} == written

    accept(home, [line("cy")], "--yes")
    assert in_effect(home) == {"bob.lab": True, "cy.lab": False}
    accept(home, [], "--all-boxes", "--yes")
    home.run("unlink", "bob.lab", "--yes")
    assert in_effect(home) == {"cy.lab": True}
    assert saved(home) == {"cy.lab": KEYS["cy"]}
    assert home.nodes() == running

    assert "cy.lab" in home.run("config", "show")
    assert "warning" not in home.run("config", "check")


@pytest.mark.quick
def test_a_damaged_line_changes_nothing(home):
    before = files(home)
    assert "line 7" in accept(home, [line("bob"), line("cy")[:-8]], "--all-boxes", "--yes", status=1)
    assert files(home) == before


def test_a_node_that_does_not_start_leaves_no_entry_or_grant(home):
    home.write(".config/sotbus/config.toml", 'plugins = ["filesystem", "zmq"]\n[plugin.zmq]\nheartbeat_s = 0\n')
    before = files(home)
    accept(home, [line("bob"), line("cy")], "--all-boxes", "--yes", status=1)
    assert files(home) == before


@pytest.mark.parametrize(("typed", "is_granted"), [(b"y\n", False), (b"all\ny\n", True)])
def test_a_single_y_links_without_the_grant(home, typed, is_granted):
    ours, theirs = pty.openpty()
    with open(ours, "wb", buffering=0) as keyboard, open(theirs) as terminal:
        keyboard.write(typed)
        accept(home, [line("bob")], stdin=terminal.fileno())
    assert in_effect(home) == {"bob.lab": is_granted}


@pytest.mark.parametrize("command", ["link", "keys"])
def test_a_stale_grant_does_not_revive(home, command):
    accept(home, [line("bob"), line("cy")], "--all-boxes", "--yes")
    peers_edit.remove(shared_files, peers_file(home), "bob.lab")
    if command == "link":
        accept(home, [], "--yes")
    else:
        home.run("keys", "trust", "bob.lab", KEYS["bob"], "--allow", "send")
    assert len(peers.read(peers_file(home))) == 2
    home.run("keys", "trust", "cy.lab", "--nickname", "cy")
    assert list(saved(home)) == ["cy.lab"]
    home.run("keys", "trust", "cy.lab", "--remove")
    assert not saved(home)


@pytest.mark.slow
def test_a_rename_keeps_the_grant_and_a_new_key_loses_it(home):
    home.run("link", "--accept", line("bob"), "--all-boxes", "--yes")
    running = home.nodes()
    home.run("link", "--accept", line("bob", "bench"), "--yes")
    assert saved(home) == {"bob.bench": KEYS["bob"]}
    home.run("link", "--accept", line("bob", "bench", KEYS["cy"]), "--replace", "--yes")
    assert not saved(home)
    assert in_effect(home) == {"bob.bench": False}
    assert home.nodes() == running


def test_the_inbox_outlasts_a_colleague_on_its_host(home):
    home.write(".config/sotbus/vm.toml", '[node]\nuser = "ann"\n[human]\ninbox = "human@vm"\n')
    accept(home, [line("bob", "vm")], "--all-boxes", "--yes")
    assert load_config(home.config).human_inbox == "human@ann.vm"
    home.run("join", "--name", "api")
    home.run("send", "human", "still mine")
    assert "still mine" in home.run("human")


def test_a_new_key_and_a_list_given_to_accept_name_the_right_command(home):
    assert "--accept-file" in home.run("link", "--accept", "lab.txt", "--yes", status=1)
    accept(home, [line("bob")], "--all-boxes", "--yes")
    assert "--replace --all-boxes" in home.run("keys", "new", "--replace")
