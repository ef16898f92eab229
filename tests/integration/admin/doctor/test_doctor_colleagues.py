"""``doctor`` and ``setup`` on boxes whose hub is linked with other people's."""

import json
import signal

import pytest
from support.federation import TALK
from support.setup_home import setup_home
from support.world import until

from sotbus.config import peers_edit
from sotbus.config.key_file import KeyPair
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files


def checks(site):
    return {check["name"]: check for check in json.loads(site.command("doctor", "--json").stdout)}


def findings(site):
    return {name: check for name, check in checks(site).items() if check["remedy"]}


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_colleagues_who_are_down_frozen_or_yet_to_accept_are_no_fault_and_a_refused_key_is_a_warning(federation):
    hub, spoke, down, frozen, invited = map(federation.site, ("ann.fs", "ann.ws", "bob.fs", "cy.fs", "di.fs"))
    colleagues = (down, frozen, invited)
    federation.star(hub, spoke)
    for colleague in colleagues:
        hub.trust(colleague, view=False)
    hub.grant_all_boxes(*colleagues)
    frozen.trust(hub, view=False)
    frozen.grant_all_boxes(hub)
    for site in (hub, spoke, frozen, invited):
        site.start()
        site.process.until_said("READY=1")
    hub.until_links(spoke.name, frozen.name, up=True)
    senders = [site.service("sender") for site in (hub, spoke)]

    def check_both():
        for site in (hub, spoke):
            done = site.command("doctor", "--all", "--json")
            assert (done.returncode, [box["status"] for box in json.loads(done.stdout)]) == (0, ["ok", "ok"])
        assert findings(spoke) == {}
        [(name, refusal)] = findings(hub).items()
        assert (name, refusal["status"], invited.name in refusal["text"]) == ("node", "ok", True)

    frozen.process.tell(signal.SIGSTOP)
    check_both()
    hub.until_links(frozen.name, up=False)
    for sender in senders:
        for colleague in colleagues:
            for host in ("fs", "gpu"):
                sent = sender.send(f"train@{colleague.user}.{host}")
                assert sent.get("outcome") == "held", sent
    check_both()


def test_a_colleague_in_the_view_who_is_away_is_a_warning_that_hides_no_fault(federation):
    hub, spoke, bob = map(federation.site, ("ann.fs", "ann.ws", "bob.fs"))
    hub.trust(bob)
    hub.start()
    hub.process.until_said("READY=1")
    (found,) = findings(hub).values()
    assert found["status"] == "ok"
    assert "bob.fs is down" in found["text"]
    assert "sotbus peers" in found["remedy"]
    assert hub.command("doctor", "--all").returncode == 0
    hub.trust(spoke, same_user=True)
    assert findings(hub)["node"]["status"] == "fault"


def test_setup_needs_no_colleague(federation, tmp_path):
    down, frozen, invited = map(federation.site, ("bob.fs", "cy.fs", "di.fs"))
    for site in (frozen, invited):
        site.start()
        site.process.until_said("READY=1")
    frozen.process.tell(signal.SIGSTOP)
    with setup_home(tmp_path, "ann") as home:
        home.write(".config/sotbus/vm.toml", 'plugins = ["filesystem", "zmq"]\n')
        home.run("keys", "new")
        for site in (down, frozen, invited):
            home.run("keys", "trust", site.name, site.key.public, "--address", site.address, "--allow", "send,list")
        home.run("setup", "--yes")
        assert "up to date" in home.run("setup", "--yes")
        peers = json.loads(home.run("node", "--json"))["deliveries"]["zmq"]["transport"]["peers"]
        assert [peer["not_sent"] for peer in peers] == [0, 0, 0]  # nothing has waited for them


@pytest.mark.quick
@pytest.mark.parametrize(
    ("name", "entry", "reason"),
    [
        ("cy.fs", None, "no entry"),
        ("cy.fs", {"public_key": KeyPair.new().public}, "another key"),
        ("cy.fs", {"allow": None}, "no 'allow'"),
        ("cy.fs", {"role": "hub"}, "only a hub"),
        ("ann.far", {}, "your own user name"),
        ("bob.far", {}, "bob.fs already speaks"),
    ],
)
def test_a_grant_that_does_not_count_is_a_warning_with_its_reason(federation, name, entry, reason):
    hub, bob, other = map(federation.site, ("ann.fs", "bob.fs", name))
    hub.configure()
    hub.trust(bob)
    if entry is not None:
        keys = {"public_key": other.key.public, "allow": TALK} | entry
        peers_edit.put(shared_files, hub.peers_file, Peer(other.user, other.host, **keys))
    hub.grant_all_boxes(bob, other)
    found = findings(hub)["all-boxes"]
    assert found["status"] == "ok"
    assert reason in found["text"].partition(f"the grant for {name} ")[2]
    assert "config.toml" in found["remedy"]


def test_a_spoke_that_colleagues_cannot_reach_is_named(federation):
    hub, spoke, laptop, bob = map(federation.site, ("ann.fs", "ann.ws", "annie.laptop", "bob.fs"))
    federation.star(hub, spoke, laptop)
    hub.configure()
    hub.trust(bob)
    hub.grant_all_boxes(bob)
    found = checks(hub)["all-boxes"]
    assert (found["status"], found["remedy"]) == ("ok", "")
    assert "annie.laptop is left out" in found["text"]
    assert "ann.ws" not in found["text"]


def test_a_colleague_who_is_not_accepted_is_logged_once_on_each_side(federation):
    ann, bob = map(federation.site, ("ann.fs", "bob.fs"))
    ann.trust(bob)
    for site in (bob, ann):
        site.start()
        site.process.until_said("READY=1")
    until(lambda: bob.state()["deliveries"]["zmq"]["transport"]["refused"].get("unknown key", 0) >= 4)
    for site in (ann, bob):
        site.process.end()
    assert len(bob.process.events("key refused")) == 1
    assert sum("not in its peers file" in event["reason"] for event in ann.process.events("dial failed")) == 1
