"""The entries to which ``sotbus link`` grants the right ``oversee``, and what its plan says."""

from dataclasses import replace

import pytest

from sotbus.admin.link import planning, report
from sotbus.admin.link.facts import Facts
from sotbus.admin.link.planning import DialRoute, Options
from sotbus.admin.link.transports import LinkTransport
from sotbus.config.peers import OVERSEE
from sotbus.errors import BadRequest
from sotbus.protocols import LinkMethod

DESK = Facts("ann", "desk", "0" * 40)
GPU = Facts("ann", "gpu", "1" * 40)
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
    return [change.entry.may(OVERSEE) for change in changes]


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
    with pytest.raises(BadRequest, match=OVERSEE):
        plan(*boxes, over_ssh=True, allow=("send", OVERSEE))


def test_linking_again_adds_the_right():
    assert granted(plan(*link_without_the_right())) == [True, True]


@pytest.mark.parametrize("edits", [{"allow": ("send", "reply")}, {"targets": ("guard",)}, {"same_user": False}])
def test_a_narrowed_entry_does_not_gain_it(edits):
    boxes = [replace(box, peers=(replace(box.peers[0], **edits),)) for box in link_without_the_right()]
    assert granted(plan(*boxes)) == [False, False]


def test_a_narrowed_entry_keeps_it():
    assert granted(plan(*link(allow=("list", OVERSEE)))) == [True, True]


def test_the_option_allow_decides_for_this_box():
    assert granted(plan(allow=("send",))) == [False, True]
    assert granted(plan(allow=("send", OVERSEE))) == [True, True]


def test_a_colleague_never_gets_it():
    own_peers = link(replace(DESK, hub="desk"), replace(GPU, hub="gpu"))
    assert granted(plan(peer=True)) == [False, False]
    assert granted(plan(*own_peers, peer=True)) == [False, False]
    with pytest.raises(BadRequest, match="only for your own boxes"):
        plan(peer=True, allow=(OVERSEE,))


def test_an_invitation_grants_it_only_to_a_box_that_is_already_the_users_own():
    desk, _ = link_without_the_right(replace(DESK, hub="desk"), replace(GPU, hub="gpu"))
    changes = [planning.plan_invited(box, GPU, "tcp://gpu:7710", "", Options()) for box in (desk, DESK)]
    assert granted(changes) == [True, False]


def test_the_plan_says_whether_an_own_box_gets_it():
    def rows(box, change):
        return [line for line in report.describe(box, change, "") if line.split()[0] == OVERSEE]

    dialling, dialled = plan(over_ssh=True)
    (withheld,) = rows(DESK, dialling)
    (given,) = rows(GPU, dialled)
    assert "not granted" in withheld
    assert "from desk, you can read this box's mail" in given
    assert rows(DESK, plan(peer=True)[0]) == []
