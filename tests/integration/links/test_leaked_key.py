"""Replacing a leaked key by the steps that ``keys new --replace`` prints, while another node has the old key."""

import re
import shlex
import shutil
from dataclasses import replace

import pytest
from support.world import until

from sotbus.config import peers
from sotbus.config.key_file import fingerprint


def replace_key(site, *others):
    """Replace a node's key, check that it stops using the old one, and return the command for its peers."""
    said = site.command("keys", "new", "--replace").stdout
    assert all(other.name in said for other in others)
    site.until_links(up=False)
    return shlex.split(re.search(r"^  sotbus (keys trust .*)", said, re.MULTILINE)[1])


def apply(command, site):
    """Run the command, and check that it changes nothing but one key."""
    before = peers.read(site.peers_file)
    assert site.command(*command).returncode == 0
    expected = {replace(peer, public_key=command[3]) if peer.name == command[2] else peer for peer in before}
    assert set(peers.read(site.peers_file)) == expected


def copy_of(federation, site):
    """Another node with the name, key and peers of ``site``."""
    copy = federation.site(f"{site.user}.copy")
    shutil.copytree(site.settings, copy.settings, dirs_exist_ok=True)
    copy.host, copy.name, copy.more_config = site.host, site.name, site.more_config
    return copy


@pytest.mark.promise("peer rights")
def test_a_spokes_old_key_is_cut_and_refused(federation):
    hub, desk = federation.site("ann.hub"), federation.site("ann.desk")
    federation.star(hub, desk)
    hub.trust(desk, role="linked", allow=("send", "list"), targets=("@worker",), nickname="d", hold="1h")
    federation.start()
    worker, command = hub.agent("worker"), replace_key(desk, hub)
    copy = copy_of(federation, desk)
    [old] = copy.settings.glob("*.old")
    old.replace(copy.settings / "desk.key")
    copy.start()
    copy.until_linked()
    holder = copy.agent("holder")
    holder.ok("send", "worker@hub", "before")

    apply(command, hub)
    assert holder.run("send", "--no-hold", "worker@hub", "after")[0] == 1
    refused = fingerprint(desk.key.public)
    until(lambda: refused in hub.state()["deliveries"]["zmq"]["transport"]["refused_keys"])
    assert holder.run("send", "--no-hold", "worker@hub", "after reconnecting")[0] == 1
    desk.until_links(up=True)
    desk.agent("me").ok("send", "worker@hub", "with the new key")
    assert [line["msg"] for line in worker.mail()] == ["before", "with the new key"]


@pytest.mark.slow
def test_spokes_leave_a_listener_that_has_their_hubs_old_key(federation):
    hub, *spokes = (federation.site(name) for name in ("ann.hub", "ann.desk", "ann.gpu"))
    federation.star(hub, *spokes)
    copy = copy_of(federation, hub)
    federation.sites.remove(copy)
    federation.start()
    command = replace_key(hub, *spokes)
    hub.process.end()
    copy.address = hub.address
    copy.start()
    copy.until_linked()

    for spoke in spokes:
        apply(command, spoke)
        copy.until_links(spoke.name, up=False)
    until(lambda: copy.state()["deliveries"]["zmq"]["transport"]["refused"])
    assert not any(link["up"] for spoke in spokes for link in spoke.state()["links"])
    copy.process.end()
    hub.start()
    hub.until_linked()
