"""The entries to which ``sotbus link`` grants the right ``oversee``, and what its plan says."""

from dataclasses import replace

import pytest

from sotbus.admin.link import planning, report
from sotbus.admin.link.facts import LinkFacts
from sotbus.admin.link.planning import DialRoute, Options
from sotbus.admin.link.transports import LinkTransport
from sotbus.config.peers import Right
from sotbus.errors import BadRequest
from sotbus.protocols import LinkMethod

DESK = LinkFacts("ann", "desk", "0" * 40)
GPU = LinkFacts("ann", "gpu", "1" * 40)
SSH = LinkTransport("ssh", LinkMethod(dial=lambda destination, _: f"ssh:{destination}"), "")


def plan(desk=DESK, gpu=GPU, *, over_ssh=False, same_folder=False, **options):
    """Plan ``sotbus link gpu`` on desk."""
    route = DialRoute("", "ssh:gpu") if over_ssh else DialRoute("tcp://*:7710", "tcp://gpu:7710")
    transport = SSH if over_ssh else None
    return planning.plan(desk, gpu, {gpu.name: route}, Options(**options), same_folder=same_folder, transport=transport)


def link(desk=DESK, gpu=GPU, **edits):
    """Return the two boxes after a link, with these edits of both entries."""
    changes = zip((desk, gpu), plan(desk, gpu), strict=True)
    return [replace(box, peers=(replace(change.entry, **edits),)) for box, change in changes]


def link_without_the_right(desk=DESK, gpu=GPU):
    boxes = link(desk, gpu)
    return [replace(box, peers=(replace(box.peers[0], allow=planning.GRANTS[box.peers[0].role]),)) for box in boxes]


def granted(changes):
    return [change.entry.may(Right.OVERSEE) for change in changes]


@pytest.mark.parametrize("options", [{}, {"same_folder": True}, {"roaming": True}])
def test_own_boxes_oversee_each_other(options):
    assert granted(plan(**options)) == [True, True]


@pytest.mark.parametrize(
    "boxes",
    [
        (DESK, GPU),
        (replace(DESK, hub="desk"), GPU),
        (replace(DESK, hub="desk"), replace(GPU, hub="gpu")),
        link(),
    ],
    ids=["hub", "spoke", "peer", "linked by a port before"],
)
def test_a_box_that_only_ssh_reaches_does_not_oversee_the_box_that_dials(boxes):
    assert granted(plan(*boxes, over_ssh=True)) == [False, True]
    with pytest.raises(BadRequest, match=Right.OVERSEE):
        plan(*boxes, over_ssh=True, allow=("send", Right.OVERSEE))


def test_linking_again_adds_the_right_only_with_allow():
    assert granted(plan(*link_without_the_right())) == [False, False]
    assert granted(plan(*link_without_the_right(), allow=("send", Right.OVERSEE))) == [True, False]


def test_linking_again_keeps_a_grant_to_a_box_that_ssh_reaches():
    changes = zip((DESK, GPU), plan(over_ssh=True), strict=True)
    boxes = [replace(box, peers=(change.entry.with_rights(Right.OVERSEE),)) for box, change in changes]
    assert granted(plan(*boxes, over_ssh=True)) == [True, True]


@pytest.mark.parametrize("edits", [{"allow": ("send", "reply")}, {"targets": ("guard",)}, {"same_user": False}])
def test_a_narrowed_entry_does_not_gain_it(edits):
    boxes = [replace(box, peers=(replace(box.peers[0], **edits),)) for box in link_without_the_right()]
    assert granted(plan(*boxes)) == [False, False]


NARROWED = [
    {"allow": ("send", "reply", "list")},
    {"allow": ()},
    {"allow": None, "default_route": False},
    {"targets": ("@api",)},
    {"same_user": False, "allow": ("send",)},
]


def rights(entry):
    return entry.role, entry.allow, entry.targets, entry.same_user


@pytest.mark.parametrize("edits", NARROWED)
@pytest.mark.parametrize("boxes", [(DESK, GPU), (replace(DESK, hub="desk"), replace(GPU, hub="gpu"))])
def test_linking_again_widens_no_entry_at_either_end(boxes, edits):
    boxes = link(*boxes, **edits)
    assert [rights(change.entry) for change in plan(*boxes)] == [rights(box.peers[0]) for box in boxes]


@pytest.mark.parametrize("edits", NARROWED)
def test_an_invitation_widens_no_entry(edits):
    desk, _ = link(replace(DESK, hub="desk"), replace(GPU, hub="gpu"), **edits)
    change = planning.plan_invited(desk, GPU, "tcp://gpu:7710", "", Options())
    assert rights(change.entry) == rights(desk.peers[0])


def test_an_entry_without_rights_gets_those_of_the_option_allow():
    boxes = link(allow=None, default_route=False, same_user=False)
    own, other = plan(*boxes, allow=("send",))
    assert (own.entry.allow, own.entry.same_user, other.entry.allow) == (("send",), True, None)
    assert "sotbus keys trust ann.desk --allow send,reply,list,forward" in "".join(report.describe(boxes[1], other, ""))


def test_a_narrowed_entry_keeps_it():
    assert granted(plan(*link(allow=("list", Right.OVERSEE)))) == [True, True]


def test_the_option_allow_decides_for_this_box():
    assert granted(plan(allow=("send",))) == [False, True]
    assert granted(plan(allow=("send", Right.OVERSEE))) == [True, True]


def test_a_colleague_never_gets_it():
    own_peers = link(replace(DESK, hub="desk"), replace(GPU, hub="gpu"))
    assert granted(plan(peer=True)) == [False, False]
    assert granted(plan(*own_peers, peer=True)) == [False, False]
    with pytest.raises(BadRequest, match="only for your own boxes"):
        plan(peer=True, allow=(Right.OVERSEE,))


def test_an_invitation_never_grants_it():
    desk, _ = link_without_the_right(replace(DESK, hub="desk"), replace(GPU, hub="gpu"))
    changes = [planning.plan_invited(box, GPU, "tcp://gpu:7710", "", Options()) for box in (desk, DESK)]
    assert granted(changes) == [False, False]


def test_the_plan_says_whether_an_own_box_gets_it():
    def rows(box, change):
        return [line for line in report.describe(box, change, "") if line.split()[0] == Right.OVERSEE]

    dialling, dialled = plan(over_ssh=True)
    (withheld,) = rows(DESK, dialling)
    (given,) = rows(GPU, dialled)
    assert "not granted" in withheld
    assert "from desk, you can read this box's mail" in given
    assert rows(DESK, plan(peer=True)[0]) == []
