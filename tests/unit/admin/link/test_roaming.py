"""Which peers are expected to be offline often, and the plans of ``--roaming`` for colleagues."""

from dataclasses import replace

import pytest
from unit.admin.link.test_colleague_planning import ANN, BOB, CY, GPU, HUB, NEW_KEY, accept, accept_list, entry, pair

from sotbus.admin.link import grants
from sotbus.admin.link.facts import LinkFacts
from sotbus.config.roaming import apply_marks, marked_names

MARKING = replace(ANN, peers=(entry(BOB, marked_roaming=True),))


@pytest.mark.parametrize("view", [True, False])
def test_a_colleague_with_a_zeromq_address_roams_only_if_marked(view):
    assert not entry(BOB, view=view).roams
    assert not entry(BOB, view=view, via="zmq").roams
    assert entry(BOB, view=view, marked_roaming=True).roams


@pytest.mark.parametrize(
    "peer",
    [
        entry(BOB, address=None),
        entry(BOB, address="nats:spiffe://lab/host/lab/user/bob"),
        entry(BOB, address="ssh:lab", via="ssh"),
        entry(BOB, via="other"),
        entry(GPU, "linked"),
        entry(GPU, same_user=True),
    ],
)
def test_any_other_peer_roams_outside_the_view(peer):
    assert not peer.roams
    assert replace(peer, view=False).roams


def test_only_a_colleague_can_be_marked():
    peers = apply_marks([entry(BOB), entry(CY), entry(GPU, "linked")], ["bob.LAB", GPU.name])
    assert marked_names(peers) == [BOB.name]


def test_accepting_again_keeps_the_mark():
    assert not accept(HUB, BOB).entry.roams
    assert accept(HUB, BOB, roaming=True, view=True).entry.roams
    for node in (BOB, replace(BOB, host="bench"), replace(BOB, public_key=NEW_KEY)):
        assert accept(MARKING, node, replace=True).entry.roams
        assert marked_names(grants.with_entries(MARKING.peers, [entry(node)], "ann")) == [node.name]


def test_a_list_marks_only_newcomers_and_names_the_others():
    plan = accept_list(replace(ANN, peers=(entry(BOB),)), BOB, CY, roaming=True, all_boxes=True)
    assert marked_names(plan.linked) == [CY.name]
    assert BOB.name in str(plan.remarks)
    assert marked_names(accept_list(MARKING, BOB, CY, all_boxes=True).linked) == [BOB.name]


def test_a_roaming_box_is_marked_by_a_colleague():
    assert [change.entry.marked_roaming for change in pair(ANN, BOB, peer=True, roaming=True)] == [False, True]
    assert marked_names(LinkFacts.from_json(MARKING.to_json()).peers) == [BOB.name]
