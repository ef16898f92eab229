"""The plans of ``--all-boxes`` and ``--accept-file``, and their effect on addresses."""

from dataclasses import replace

import pytest

from sotbus.admin.link import addresses, list_planning, planning, report
from sotbus.admin.link.facts import LinkFacts
from sotbus.admin.link.invitation import ListedNode
from sotbus.admin.link.planning import DialRoute, Options
from sotbus.config.key_file import fingerprint
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest

ANN = LinkFacts("ann", "fs", "1" * 40)
GPU = LinkFacts("ann", "gpu1", "2" * 40)
BOB = LinkFacts("bob", "lab", "3" * 40)
CY = LinkFacts("cy", "desk", "4" * 40)
NEW_KEY = "5" * 40
LISTEN = "tcp://*:7710"


def address(node):
    return f"tcp://{node.host}:7710"


def entry(node, role="peer", **more):
    defaults = {"allow": planning.GRANTS[role], "same_user": role != "peer", "address": address(node)}
    return Peer(node.user, node.host, node.public_key, role, **(defaults | more))


HUB = replace(ANN, peers=(entry(GPU, "linked"),))
SPOKE = replace(GPU, peers=(entry(ANN, "hub"),), other_spokes="ann.ws1")
GRANTING = replace(ANN, peers=(entry(BOB, all_boxes=True),))


def accept(box, other, **options):
    return planning.plan_invited(box, other, address(other), LISTEN, Options(**options))


def pair(first, second, **options):
    routes = {box.name: DialRoute(LISTEN, address(box)) for box in (first, second)}
    return planning.plan(first, second, routes, Options(**options))


def accept_list(box, *nodes, **options):
    listed = [ListedNode(line, node, address(node)) for line, node in enumerate(nodes, 1)]
    return list_planning.plan(box, listed, LISTEN, Options(**options))


def rows(box, change, topic):
    return "\n".join(line for line in report.describe(box, change, "") if line.startswith(f"  {topic} "))


def test_only_the_option_gives_the_grant():
    assert not accept(HUB, BOB).entry.all_boxes
    assert "fs, gpu1" in rows(HUB, accept(HUB, BOB, all_boxes=True), "boxes")
    assert not any(change.entry.all_boxes for change in pair(HUB, BOB, peer=True))
    assert all(change.entry.all_boxes for change in pair(HUB, BOB, peer=True, all_boxes=True))


@pytest.mark.parametrize(
    ("changed", "is_kept"),
    [({}, True), ({"host": "bench"}, True), ({"user": "dan"}, False), ({"public_key": NEW_KEY}, False)],
)
def test_the_grant_follows_a_new_host_but_no_new_user_or_key(changed, is_kept):
    box = LinkFacts.from_json(GRANTING.to_json())
    change = accept(box, replace(BOB, **changed), replace=True)
    assert change.entry.all_boxes == is_kept
    assert bool(rows(box, change, "revoke")) != is_kept
    assert accept(box, replace(BOB, **changed), replace=True, all_boxes=True).entry.all_boxes


@pytest.mark.parametrize(
    ("box", "other", "named"),
    [(SPOKE, BOB, "ann.fs"), (HUB, replace(BOB, user="Ann"), "Ann"), (GRANTING, replace(CY, user="bob"), "bob.lab")],
)
def test_only_the_option_is_refused(box, other, named):
    for attempt in (accept, accept_list):
        with pytest.raises(BadRequest, match=named):
            attempt(box, other, all_boxes=True)
        attempt(box, other)


def test_the_plan_names_spokes_that_are_left_out():
    other_login = replace(GPU, user="alee")
    hub = replace(ANN, peers=(entry(other_login, "linked"),))
    assert "alee.gpu1" in rows(hub, accept(hub, BOB, all_boxes=True), "left out")
    assert "alee.gpu1" in rows(GRANTING, pair(GRANTING, other_login)[0], "left out")
    assert not rows(hub, accept(hub, BOB), "left out")


def test_a_box_with_grants_becomes_the_hub_of_its_first_spoke():
    assert pair(GRANTING, GPU)[0].entry.role == "linked"


@pytest.mark.parametrize("other", [replace(GPU, hub="gpu1"), replace(GPU, user="bob")])
def test_the_plan_names_grants_that_an_own_link_ends(other):
    assert "bob.lab" in rows(GRANTING, pair(GRANTING, other)[0], "revoke")


@pytest.mark.parametrize(("box", "nickname"), [(HUB, "GPU1"), (HUB, "fs"), (SPOKE, "ws1"), (GRANTING, "lab")])
def test_a_nickname_cannot_take_a_working_address(box, nickname):
    with pytest.raises(BadRequest, match="would go to"):
        accept(box, CY, nickname=nickname)


def test_a_nickname_that_is_in_use_stays():
    box = replace(ANN, peers=(*HUB.peers, entry(BOB, nickname="gpu1")))
    assert accept(box, BOB).entry.nickname == "gpu1"


@pytest.mark.parametrize(("box", "host"), [(HUB, "fs"), (HUB, "gpu1"), (SPOKE, "ws1")])
def test_an_inbox_on_a_host_that_becomes_ambiguous_gets_its_full_name(box, host):
    box = replace(box, inbox=f"human@{host}")
    change = accept(box, replace(BOB, host=host))
    assert f"ann.{host}" in rows(box, change, "address")
    assert addresses.pin_inbox(box, [change.entry]) == f"human@ann.{host}"
    assert not addresses.pin_inbox(box, [accept(box, BOB).entry])


def test_only_an_own_box_without_a_nickname_gets_its_host_as_one():
    rival = entry(replace(BOB, host="GPU1"))
    assert [(peer.name, peer.nickname) for peer in addresses.keep_own_hosts(HUB, [rival])] == [("ann.gpu1", "gpu1")]
    assert not addresses.keep_own_hosts(HUB, [entry(BOB)])
    assert not addresses.keep_own_hosts(HUB, [entry(replace(GPU, user="alee", public_key=NEW_KEY), "linked")])
    for other in (entry(GPU, "linked", nickname="big"), entry(replace(CY, host="gpu1"))):
        box = replace(ANN, peers=(other,))
        assert not addresses.keep_own_hosts(box, [rival])
        assert "ambiguous" in rows(box, accept(box, replace(BOB, host="gpu1")), "address")


def test_an_inbox_on_an_unknown_spoke_is_not_redirected():
    with pytest.raises(BadRequest, match="human@lab"):
        accept(replace(SPOKE, inbox="human@lab"), BOB)


def test_a_list_skips_own_boxes():
    unlinked = LinkFacts("ann", "laptop", NEW_KEY)
    plan = accept_list(HUB, ANN, GPU, unlinked, BOB, replace(CY, user="ann.lee"), all_boxes=True)
    assert [peer.name for peer in plan.changed] == ["bob.lab", "ann.lee.desk"]


@pytest.mark.parametrize("listed", [replace(BOB, public_key=NEW_KEY), replace(BOB, host="bench"), ANN])
def test_a_list_only_names_an_entry_that_differs(listed):
    plan = accept_list(replace(ANN, peers=(entry(BOB),)), listed, CY, all_boxes=True)
    assert [peer.name for peer in plan.changed] == ["cy.desk"]
    assert "bob.lab" in dict(plan.remarks)["differs"]


def test_a_list_keeps_the_edits_of_an_entry_that_it_upgrades():
    edited = entry(BOB, allow=("reply",), address="tcp://tunnel:1")
    plan = accept_list(replace(ANN, peers=(edited,)), BOB, all_boxes=True)
    assert plan.upgraded == [replace(edited, all_boxes=True)]


@pytest.mark.parametrize("rival", [replace(BOB, public_key=NEW_KEY), replace(BOB, user="dan"), replace(CY, user="bob")])
def test_a_list_that_contradicts_itself_is_refused(rival):
    with pytest.raises(BadRequest, match="line 2"):
        accept_list(HUB, BOB, rival, all_boxes=True)


def test_two_boxes_that_do_not_listen_still_link_with_the_others():
    listed = [ListedNode(1, BOB, ""), ListedNode(2, CY, address(CY))]
    plan = list_planning.plan(ANN, listed, "", Options())
    assert [peer.name for peer in plan.new] == ["cy.desk"]
    assert "bob.lab" in dict(plan.remarks)["skip"]


def test_the_plan_for_ten_people_fits_on_a_screen():
    people = [LinkFacts(f"user{number}", f"box{number}", f"a{number}" * 20) for number in range(10)]
    lines = list(report.describe_list(HUB, accept_list(HUB, *people, all_boxes=True), LISTEN))
    assert len(lines) < 24
    for node in people:
        assert any(node.name in line and fingerprint(node.public_key) in line for line in lines)


def test_a_plan_without_the_option_says_which_boxes_it_connects():
    assert "only this box" in rows(HUB, accept(HUB, BOB), "boxes")
    assert "only this box" not in rows(GRANTING, accept(GRANTING, BOB), "boxes")
    assert "no longer goes through ann.fs" in rows(SPOKE, accept(SPOKE, BOB), "warning")
    assert "will reach ann.gpu1" in rows(GRANTING, pair(GPU, GRANTING)[1], "boxes")


def test_the_remedy_for_a_new_key_keeps_the_grant():
    [(_, remark)] = accept_list(GRANTING, replace(BOB, public_key=NEW_KEY)).remarks
    assert "--replace --all-boxes" in remark
