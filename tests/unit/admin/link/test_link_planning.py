"""The roles, rights and direction that ``sotbus link`` chooses."""

from dataclasses import replace

import pytest

from sotbus.admin.link import planning
from sotbus.admin.link.facts import LinkFacts
from sotbus.admin.link.planning import DialRoute, Options
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest, SotbusError

DESK, GPU, LAB = (LinkFacts("ann", host, str(number) * 40) for number, host in enumerate(("desk", "gpu", "lab")))
BASIC = ("send", "reply", "list")


def plan(first, second, reachable=None, same_folder=False, **options):
    boxes = (first, second) if reachable is None else reachable
    routes = {box.name: DialRoute("tcp://*:7710", f"tcp://{box.host}:7710") for box in boxes}
    return planning.plan(first, second, routes, Options(**options), same_folder=same_folder)


def linked(first, second, *arguments, **options):
    """The two boxes after a link."""
    changes = plan(first, second, *arguments, **options)
    return [
        replace(box, hub=box.hub or change.hub, listen=change.listen, peers=(*box.peers, change.entry))
        for box, change in zip((first, second), changes, strict=True)
    ]


def test_the_named_box_becomes_the_hub_and_listens():
    spoke, hub = plan(DESK, GPU)
    assert spoke.entry == Peer(
        "ann",
        "gpu",
        GPU.public_key,
        "hub",
        "tcp://gpu:7710",
        allow=(*BASIC, "relayed", "oversee"),
        same_user=True,
        default_route=True,
    )
    rights = (*BASIC, "forward", "oversee")
    assert hub.entry == Peer("ann", "desk", DESK.public_key, "linked", allow=rights, same_user=True)
    assert [(change.hub, change.listen) for change in (spoke, hub)] == [("gpu", ""), ("gpu", "tcp://*:7710")]


@pytest.mark.parametrize(("before", "after"), [(None, "7d"), ("2h", "2h"), ("off", "off")])
def test_linking_again_keeps_a_chosen_hold(before, after):
    desk, gpu = linked(DESK, GPU)
    desk = replace(desk, peers=(replace(desk.peers[0], hold=before),))
    assert plan(LinkFacts.from_json(desk.to_json()), gpu)[0].entry.hold_time == after


@pytest.mark.parametrize(
    ("first", "second", "reachable", "options", "hub", "listener"),
    [
        (DESK, GPU, [DESK], {}, "desk", "desk"),
        (DESK, GPU, [GPU], {}, "gpu", "gpu"),
        (DESK, GPU, [DESK], {"roaming": True}, "gpu", "desk"),
        (replace(DESK, hub="DESK"), GPU, None, {}, "desk", "desk"),
        (replace(DESK, hub="desk"), GPU, [GPU], {}, "desk", "gpu"),
        (DESK, replace(GPU, hub="desk"), None, {}, "desk", "desk"),
        (replace(DESK, on_own_disk=True), GPU, None, {}, "gpu", "gpu"),
        (replace(DESK, on_own_disk=True), GPU, [GPU], {"same_folder": True}, "desk", "gpu"),
        (DESK, replace(GPU, can_file=False), None, {"same_folder": True}, "desk", "desk"),
    ],
)
def test_which_box_is_the_hub_and_which_listens(first, second, reachable, options, hub, listener):
    for box, change in zip((first, second), plan(first, second, reachable, **options), strict=True):
        assert change.hub == hub
        assert (change.entry.role == "hub") == (box.host != hub)
        assert bool(change.listen) == (box.host == listener) == (change.entry.address is None)


def test_a_box_on_the_folder_of_the_hub_is_a_guest():
    assert [change.entry.role for change in plan(DESK, GPU, same_folder=True)] == ["hub", "guest"]


def test_roaming_keeps_each_box_out_of_the_view_of_the_other():
    assert [change.entry.view for change in plan(DESK, GPU, roaming=True)] == [False, False]
    assert [change.entry.view for change in plan(DESK, GPU, roaming=True, view=True)] == [True, False]
    assert [change.entry.view for change in plan(replace(GPU, hub="gpu"), DESK, roaming=True)] == [False, False]


@pytest.mark.parametrize(
    ("first", "second", "options", "same_user"),
    [
        (DESK, GPU, {"peer": True}, False),
        (replace(DESK, hub="desk"), replace(GPU, hub="gpu"), {}, True),
        (DESK, replace(GPU, user="bob", host="desk"), {}, True),
    ],
)
def test_peers_get_basic_rights_and_stay_outside_the_view(first, second, options, same_user):
    for change in plan(first, second, **options):
        entry = change.entry
        rights = (*BASIC, "oversee") if same_user else BASIC
        assert (entry.role, entry.allow, entry.view, entry.same_user) == ("peer", rights, False, same_user)
        assert (change.hub, entry.default_route) == ("", False)


def test_options_describe_the_other_node_only():
    own, other = plan(DESK, GPU, peer=True, view=True, nickname="g", allow=("reply",))
    assert (own.entry.view, own.entry.nickname, own.entry.allow) == (True, "g", ("reply",))
    assert other == plan(DESK, GPU, peer=True)[1]


def test_a_second_run_keeps_edits_and_the_direction():
    desk, gpu = linked(replace(DESK, hub="desk"), GPU, [GPU])
    edited = replace(desk.peers[0], nickname="g", targets=("guard",), allow=("reply",), view=False, same_user=False)
    desk = replace(desk, peers=(edited,))
    assert [change.entry for change in plan(desk, gpu)] == [edited, gpu.peers[0]]
    assert plan(desk, gpu, nickname="", view=True)[0].entry == replace(edited, nickname=None, view=True)


def test_a_peer_that_has_lost_its_entry_does_not_become_ones_own_box():
    desk, _ = linked(DESK, GPU, peer=True)
    for change in plan(desk, replace(GPU, hub="gpu")):
        assert (change.entry.role, change.entry.allow, change.entry.same_user) == ("peer", BASIC, False)


def test_a_peer_without_rights_does_not_become_the_hub():
    desk = replace(DESK, peers=(Peer("ann", "gpu", GPU.public_key),))
    with pytest.raises(BadRequest, match="would become hub") as raised:
        plan(desk, GPU)
    assert "sotbus unlink ann.gpu" in raised.value.hint


def test_an_existing_default_route_stays_the_only_one():
    desk = replace(DESK, peers=(Peer("ann", "lab", LAB.public_key, allow=BASIC, default_route=True),))
    assert not plan(desk, GPU)[0].entry.default_route


def test_a_third_box_is_sent_to_the_hub():
    desk, gpu = linked(DESK, GPU)
    assert planning.spoke_of_another(LAB, desk, Options()) is desk
    assert planning.spoke_of_another(desk, LAB, Options()) is desk
    assert planning.spoke_of_another(LAB, replace(DESK, hub="gpu"), Options()).host == "desk"
    for first, second, options in ((LAB, gpu, Options()), (desk, gpu, Options()), (LAB, desk, Options(peer=True))):
        assert planning.spoke_of_another(first, second, options) is None


def test_a_new_key_needs_replace():
    desk, gpu = linked(DESK, GPU)
    gpu = replace(gpu, public_key="3" * 40)
    with pytest.raises(BadRequest):
        plan(desk, gpu)
    assert plan(desk, gpu, replace=True)[0].entry == replace(desk.peers[0], public_key="3" * 40)


@pytest.mark.parametrize(
    ("boxes", "options", "remedy"),
    [
        ((DESK, GPU), {"reachable": []}, "--port"),
        ((DESK, GPU), {"peer": True, "allow": ("send", "forward")}, "keys trust"),
        (linked(DESK, GPU), {"peer": True}, "sotbus unlink ann.gpu"),
        ((replace(DESK, on_own_disk=True), GPU), {"same_folder": True, "roaming": True}, "--roaming"),
    ],
)
def test_an_impossible_link_is_refused_with_a_remedy(boxes, options, remedy):
    with pytest.raises(BadRequest) as caught:
        plan(*boxes, **options)
    assert remedy in caught.value.hint


@pytest.mark.parametrize("other", [replace(GPU, public_key=DESK.public_key), replace(GPU, host="DESK")])
def test_two_nodes_need_two_names_and_two_keys(other):
    with pytest.raises(BadRequest):
        planning.check_distinct(DESK, other)


def test_an_invitation_makes_a_peer_and_cannot_redirect_the_hub():
    change = planning.plan_invited(DESK, LAB, "tcp://lab:1", "", Options())
    assert change.entry == Peer("ann", "lab", LAB.public_key, "peer", "tcp://lab:1", allow=BASIC, view=False)
    desk, _ = linked(DESK, GPU)
    for other, address in ((GPU, "tcp://lab:1"), (replace(GPU, public_key="3" * 40), "tcp://lab:1"), (LAB, "")):
        with pytest.raises(BadRequest):
            planning.plan_invited(desk, other, address, "", Options(replace=True))


def renamed_hub():
    """A spoke, and its hub after a change of host name that no config knows of."""
    desk, gpu = linked(DESK, GPU, nickname="big", allow=("reply",))
    return desk, replace(gpu, host="tpu")


@pytest.mark.parametrize("order", [1, -1])
def test_a_renamed_hub_keeps_its_role_and_entry(order):
    desk, tpu = renamed_hub()
    assert planning.spoke_of_another(*(desk, tpu)[::order], Options()) is None
    spoke, hub = plan(*(desk, tpu)[::order])[::order]
    assert spoke.entry == replace(desk.peers[0], host="tpu", address="tcp://tpu:7710")
    assert [(change.former_name, change.former_hub, change.hub) for change in (spoke, hub)] == [
        ("ann.gpu", "gpu", "tpu"),
        ("", "gpu", "tpu"),
    ]


def test_spokes_that_know_one_hub_by_two_names_do_not_become_peers():
    desk, tpu = renamed_hub()
    assert planning.why_peers(desk, linked(LAB, tpu)[0], Options()) == ""


def test_a_rename_takes_no_other_nodes_name():
    desk, tpu = renamed_hub()
    with pytest.raises(BadRequest, match="another node as"):
        plan(replace(desk, peers=(*desk.peers, Peer("ann", "tpu", LAB.public_key))), tpu, replace=True)


def test_an_invitation_offers_the_rename_of_a_peer():
    desk, lab = linked(DESK, LAB, peer=True)
    change = planning.plan_invited(desk, replace(lab, host="bench"), "tcp://bench:1", "", Options())
    assert (change.former_name, change.entry.name) == ("ann.lab", "ann.bench")


@pytest.mark.parametrize(
    ("obstacle", "options", "owns"),
    [("", {}, True), ("lab owns it", {}, False), ("", {"same_folder": True}, False), ("", {"peer": True}, False)],
)
def test_only_a_spoke_with_a_folder_that_nobody_else_owns_claims_it(obstacle, options, owns):
    boxes = (replace(box, needs_own_folder=True, folder_obstacle=obstacle) for box in (DESK, GPU))
    assert [change.own_folder for change in plan(*boxes, **options)] == [owns, False]


def on_home(host, lock, recorded=None, owner="", **more):
    """A box on a shared home whose lock record names ``recorded``."""
    can_file, on_disk = recorded in (None, lock), lock.startswith("local")
    fields = {"lock": lock, "can_file": can_file, "on_own_disk": on_disk, "needs_own_folder": not on_disk}
    return LinkFacts("ann", host, (host * 40)[:40], folder_owner="" if can_file else owner, **fields, **more)


SERVER, V4, V3 = "local 1", "nfs4 fs:/home", "none@3"


@pytest.mark.parametrize(
    ("first", "second", "same_folder", "hub"),
    [
        (on_home("fs", SERVER), on_home("ws1", V4), True, "fs"),
        (on_home("ws1", V4, SERVER, "fs"), on_home("fs", SERVER, SERVER), True, "fs"),
        (on_home("ws1", V4, V4), on_home("old", V3, V4, "ws1"), True, "ws1"),
        (on_home("old", V3, V3), on_home("ws1", V4, V3, "old"), True, "old"),
        (on_home("ws2", V4, V4), replace(GPU, hub="gpu"), False, "gpu"),
        (on_home("old", V3, V3), GPU, False, "gpu"),
        (on_home("fs", SERVER, SERVER), GPU, False, "gpu"),
    ],
)
def test_a_link_after_which_both_boxes_can_send_by_handle_is_accepted(first, second, same_folder, hub):
    assert [change.hub for change in plan(first, second, same_folder=same_folder)] == [hub, hub]


@pytest.mark.parametrize(
    ("first", "second", "same_folder", "unable", "remedy"),
    [
        (on_home("fs", SERVER, V4, "ws1"), on_home("ws1", V4, V4, hub="ws1"), True, "fs", "Adding the file server"),
        (on_home("ws1", V4, V4), on_home("fs", SERVER, V4), True, "fs", "Adding the file server"),
        (on_home("fs", SERVER), on_home("ws1", V4, hub="ws1"), True, "fs", "Adding the file server"),
        (on_home("fs", SERVER, V4, "ws1"), GPU, False, "fs", "Adding the file server"),
        (on_home("ws1", V4, SERVER, "fs"), on_home("ws2", V4, SERVER, "fs"), True, "ws2", "sotbus link fs"),
        (GPU, on_home("ws1", V4, SERVER, "fs"), False, "ws1", "sotbus link fs"),
        (on_home("old", V3, V4, "ws1"), replace(GPU, hub="gpu"), False, "old", "make ws1 the hub"),
        (on_home("desk", SERVER, "local 2"), GPU, False, "desk", "Renewing the lock record"),
    ],
)
def test_a_new_link_that_leaves_a_box_unable_to_send_by_handle_is_refused(first, second, same_folder, unable, remedy):
    with pytest.raises(SotbusError, match=f"^{unable} could not send by handle") as refusal:
        plan(first, second, same_folder=same_folder)
    assert remedy in refusal.value.hint
    assert [change.entry.role for change in plan(first, second, peer=True)] == ["peer", "peer"]


def test_an_existing_link_is_renewed_even_if_a_box_cannot_file():
    desk, gpu = linked(DESK, GPU)
    assert plan(replace(desk, can_file=False), gpu)[0].hub == "gpu"


def test_the_way_out_of_a_lost_hub_depends_on_how_the_box_got_it():
    desk, _ = linked(DESK, GPU)
    assert "'sotbus unlink --local ann.gpu' on desk" in planning.way_out(desk)
    assert "'sotbus setup --no-pool' on desk" in planning.way_out(replace(desk, in_pool=True))
    assert "/c/config.toml" in planning.way_out(replace(DESK, hub="gpu", hub_file="/c/config.toml"))
