"""A link with a release that is too old: both ends hold their mail and name the box to upgrade."""

import json
from contextlib import ExitStack

import pytest
from compat.boxes import Box, NatsBox, SshBox, texts
from compat.machine import kill
from compat.releases import WORKING_TREE
from support.nats_cluster import Cluster, address
from support.tools import require_tool
from support.world import until

TOO_OLD = "eefc4f33"
"""The last release before ``OLDEST_LINKED``."""

HUB, GPU, RIG = "ann.hub", "ann.gpu", "ann.rig"

KINDS = {"zmq": Box, "ssh": SshBox, "nats": NatsBox}


@pytest.fixture
def start(installed, tmp_path):
    """Starts a hub and its spokes, of which the node ``old`` runs ``TOO_OLD``."""

    def make(old, *names, transport="zmq", guest=None):
        versions = {name: installed(TOO_OLD) if name == old else WORKING_TREE for name in names}
        if transport == "nats":
            cluster = stack.enter_context(Cluster(tmp_path / "nats", [require_tool("nats-server", "nats-server")], 1))
            cluster.start([address(name) for name in names])
        hub, *spokes = boxes = [KINDS[transport](stack, tmp_path, *named) for named in versions.items()]
        for spoke in spokes:
            add = hub.add_guest if spoke.name == guest else hub.add_spoke
            add(spoke)
        for box in boxes:
            if transport == "nats":
                box.use(cluster)
            box.start()
        return boxes

    with ExitStack() as stack:
        yield make


def printed(box, words):
    """The output of a command, whatever its exit status, on one line."""
    box.begin(f"sotbus {words}")
    _, out, errors = box.result()
    return " ".join((out + errors).split())


def until_named(box, words, old):
    until(lambda: f"must be upgraded on {old.name}" in printed(box, words))


def upgrade(box):
    """Restart a node with the working tree. It is killed, so that NATS tells its peers nothing."""
    box.machine.install(WORKING_TREE)
    kill(box.machine.node)
    box.machine.serve()


def hold_and_upgrade(one, other, old):
    """Check that two boxes hold their mail for each other until ``old`` is upgraded, and then deliver it once."""
    for sender, reader in ((one, other), (other, one)):
        for text in ("first", "second"):
            assert sender.json("send", reader.to, text)[0]["outcome"] == "held"
        until_named(sender, "held", old)
    assert texts(one) == texts(other) == []

    upgrade(old)
    until(lambda: not one.json("held") and not other.json("held"))
    assert texts(one) == texts(other) == ["first", "second"]


@pytest.mark.never_rerun
@pytest.mark.parametrize("transport", KINDS)
@pytest.mark.parametrize("old_node", [HUB, RIG])
def test_both_ends_hold_their_mail_until_the_upgrade(start, old_node, transport):
    hub, rig = start(old_node, HUB, RIG, transport=transport)
    old, new = (hub, rig) if old_node == HUB else (rig, hub)
    for box in (old, new):
        until_named(box, "peers", old)
    assert json.loads(printed(new, "peers --json"))["state"] == "down"
    hold_and_upgrade(new, old, old)


@pytest.mark.never_rerun
@pytest.mark.parametrize(("old_node", "guest"), [(HUB, None), (RIG, None), (HUB, RIG), (RIG, RIG)])
def test_spokes_and_guests_hold_their_mail_for_each_other(start, old_node, guest):
    hub, gpu, rig = start(old_node, HUB, GPU, RIG, guest=guest)
    old = hub if old_node == HUB else rig
    for box in (gpu, rig):
        until_named(box, "doctor --all" if box is not old else "peers", old)
    hold_and_upgrade(gpu, rig, old)


def test_reports_and_mail_that_cannot_wait_name_the_box(start):
    hub, gpu, rig = start(RIG, HUB, GPU, RIG)
    for words in ("doctor", "doctor --all", "top --once", "recipients", "send hub text"):
        until_named(hub, words, rig)
    for words in ("top --once", "recipients"):
        until_named(gpu, words, rig)
    until_named(rig, "send @hub text", rig)
    assert hub.refusal("@rig")["error"] == "not_here"
    assert texts(hub) == texts(rig) == []
