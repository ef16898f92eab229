"""The keys, peers and links that a release stored work once the working tree is installed on both ends."""

import json
import re
from contextlib import ExitStack

import pytest
from compat.machine import Machine, admin
from compat.releases import FIRST
from support.installed import install
from support.world import until
from support.zmq_ends import reserved

from sotbus.admin.link import invitation
from sotbus.config import pool_cards
from sotbus.links.known_names import KnownNames
from sotbus.links.known_spokes import KnownSpokes


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


@pytest.fixture
def address(stack):
    return stack.enter_context(reserved())


@pytest.fixture
def box(release, stack, tmp_path):
    """A function that returns a terminal on a new machine, on which the release is installed."""

    def make(host, config=""):
        machine = stack.enter_context(Machine(tmp_path / host, release, host))
        machine.config.write_text(config)
        return stack.enter_context(admin(machine))

    return make


def until_linked(*sessions):
    until(lambda: all(link["up"] for session in sessions for link in session.json("node")[0]["links"]))


def texts(session):
    return [message["msg"] for message in session.json("poll")]


def trust(session, other, *options):
    key = json.loads(other("keys", "show", "--json"))
    session("keys", "trust", *options, "--", key["node"], key["public_key"])


def upgrade(*sessions):
    """Stop the node that a command has started on each machine, and install the working tree."""
    for session in sessions:
        session("node", "stop")
    for session in sessions:
        session.machine.upgrade()


def test_a_link_that_was_made_by_hand_carries_mail(release, box, address):
    config = 'plugins = ["filesystem", "zmq"]\n[topology]\nhub = "hub"\n'
    key_table = "" if release.commit == FIRST else "[node]\n"  # key_file was a setting of the plugin
    hub = box("hub", f'{config}[plugin.zmq]\nlisten = "{address}"\n{key_table}key_file = "~/elsewhere.key"\n')
    laptop = box("laptop", f'{config}folder = "own"\n')
    for session, name in ((hub, "api"), (laptop, "web")):
        session("keys", "new")
        session("join", "--name", name)
    trust(hub, laptop, "--role", "linked")
    trust(laptop, hub, "--role", "hub", "--address", address)

    for session in (hub, laptop):
        session.machine.upgrade()
        session.machine.serve()

    until_linked(hub, laptop)
    hub("send", "@web", "down")
    laptop("send", "@api", "up")
    assert (texts(hub), texts(laptop)) == (["up"], ["down"])


def invite(session, *options):
    return re.search(r"sotbus link --accept (\S+)", session("link", "--invite", *options))[1]


@pytest.fixture
def invited(box, address):
    """ann's and bob's terminals, each with the invitation that the release made for the other."""
    ann = box("desk", '[node]\nuser = "ann"\n')
    bob = box("lab", '[node]\nuser = "bob"\n')
    bob.invitation = invite(ann, "--address", "127.0.0.1", "--port", address.rpartition(":")[2])
    ann.invitation = invite(bob, "--no-listen")
    ann("join", "--name", "api")
    bob("join", "--name", "web")
    return ann, bob


def accept(session, *options):
    session("link", "--accept", session.invitation, "--yes", *options)


def converse(ann, bob):
    until_linked(ann, bob)
    [question] = ann.json("send", "web@lab", "which port?")
    assert texts(bob) == ["which port?"]
    bob("reply", question["id"], "8080")
    assert texts(ann) == ["8080"]


@pytest.mark.since("882dd3d")
def test_invitations_are_accepted(invited):
    for session in invited:
        session.begin("sotbus node stop")
        session.result()
        session.machine.upgrade()

    for session in invited:
        accept(session)

    converse(*invited)


@pytest.mark.since("86260d42")
def test_an_invitation_over_a_plugins_transport_is_read(release, box, tmp_path):
    password = tmp_path / "password"
    password.touch(0o600)
    password.write_text("secret")
    table = f'[plugin.redis]\nhost = "127.0.0.1"\npassword_file = "{password}"\n'
    ann = box("desk", f'extra_plugins = ["redis"]\nnode.user = "ann"\n{table}')
    install(release.source / "examples/plugin", tmp_path / "plugin")
    ann.machine.installation.replace(release, tmp_path / "plugin")
    text = invite(ann)

    invited = invitation.read(text)

    assert text.startswith("v2,")
    assert (invited.node.name, invited.via, invited.address) == ("ann.desk", "redis", "redis:desk")


@pytest.mark.since("882dd3d")
def test_a_link_by_invitation_carries_replies_and_is_undone(invited):
    ann, bob = invited
    accept(ann)
    accept(bob)

    upgrade(ann, bob)

    for session in invited:
        session("node", "restart")
    converse(ann, bob)
    assert json.loads(ann("keys", "show", "--json"))["listen"]
    ann("unlink", "bob.lab", "--yes")
    assert not json.loads(ann("keys", "show", "--json"))["listen"]  # only links.json says that the link opened the port


@pytest.mark.since("ebf5243")
@pytest.mark.never_rerun
def test_held_mail_arrives_once(invited):
    ann, bob = invited
    accept(ann)
    accept(bob)
    until_linked(ann, bob)
    bob("node", "stop")
    until(lambda: not ann.json("node")[0]["links"][0]["up"])
    assert ann.json("send", "web@bob.lab", "held")[0]["outcome"] == "held"

    upgrade(ann)
    bob.machine.upgrade()

    for session in invited:
        session("node", "restart")
    until(lambda: not ann.json("held"))
    assert texts(bob) == ["held"]


@pytest.mark.since("a83383a")
def test_a_grant_for_all_boxes_outlasts_a_new_setup(invited):
    ann, bob = invited
    accept(ann, "--all-boxes")
    accept(bob)

    upgrade(ann, bob)

    ann("node", "restart")
    bob("node", "restart")
    until_linked(ann, bob)
    assert ann.json("peers")[0]["all_boxes"]
    ann("setup", "--yes", "--no-systemd")
    until_linked(ann, bob)
    assert ann.json("peers")[0]["all_boxes"]
    assert not bob.json("peers")[0].get("all_boxes")


@pytest.mark.since("a83383a")
def test_a_spokes_list_of_the_other_spokes_is_read(box, address):
    config = 'plugins = ["filesystem", "zmq"]\n[node]\nuser = "ann"\n'
    hub = box("hub", f'{config}[plugin.zmq]\nlisten = "{address}"\n')
    desk, gpu = box("desk", config), box("gpu", config)
    hub("keys", "new")
    for spoke in (desk, gpu):
        spoke("keys", "new")
        trust(hub, spoke, "--role", "linked", "--same-user", "--allow", "send,reply,list,forward")
        as_hub = ("--role", "hub", "--address", address, "--default-route")
        trust(spoke, hub, *as_hub, "--same-user", "--allow", "send,reply,list,relayed")
    for session in (hub, desk, gpu):
        session.machine.serve()
    until_linked(hub, desk, gpu)
    desk("recipients")
    desk.machine.stop_node()

    spokes = KnownSpokes()
    spokes.load(str(desk.machine.state_file("spokes.json").parent))

    assert list(spokes.selectors("ann.hub")) == ["ann.gpu"]


@pytest.mark.since("86260d42")
def test_the_names_that_a_box_was_seen_to_have_are_read(box, address):
    config = 'plugins = ["filesystem", "zmq"]\n[node]\nuser = "ann"\n'
    hub, gpu = box("hub", f'{config}[plugin.zmq]\nlisten = "{address}"\n'), box("gpu", config)
    for session in (hub, gpu):
        session("keys", "new")
    rights = ("--same-user", "--allow", "send,reply,list")
    trust(hub, gpu, "--role", "linked", *rights)
    trust(gpu, hub, "--role", "hub", "--address", address, *rights)
    gpu.machine.serve()
    gpu("join", "--name", "train")
    gpu("service", "register", "queue")
    hub.machine.serve()
    until_linked(hub, gpu)
    hub("recipients")
    path = until(lambda: next(hub.machine.base.rglob("names.json"), None))
    hub.machine.stop_node()

    names = KnownNames()
    names.load(str(path.parent), {"ann.gpu"})

    assert [names.had("ann.gpu", name) for name in ("train", "queue", "other")] == [True, True, False]
    assert not names.had("ann.gpu", "train", handles=False)


@pytest.mark.since("ebf5243")
def test_the_login_pool_and_its_card_are_read(box):
    first = box("login1")
    first("setup", "--yes", "--no-systemd", "--pool", "login*")
    key = json.loads(first("keys", "show", "--json"))

    upgrade(first)

    card = pool_cards.read_card(str(first.machine.config.parent), "login1")
    assert (card.name, card.public_key, card.role) == (key["node"], key["public_key"], "hub")
    first("node", "restart")
    first.begin("sotbus doctor --json")
    checks = {check["name"]: check for check in json.loads(first.result()[1])}
    assert checks["login-pool"]["status"] == "ok"
    assert "login*" in checks["login-pool"]["text"]
