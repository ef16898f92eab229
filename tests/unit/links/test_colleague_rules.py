"""The rules of a link for all boxes: when the grant counts, for whom a hub speaks, and what is public."""

from dataclasses import replace

import pytest

from sotbus.config.all_boxes import apply_grants
from sotbus.config.peers import Peer
from sotbus.errors import Refused, SotbusError
from sotbus.links import colleagues, public, rights
from sotbus.links.known_spokes import KnownSpokes
from sotbus.links.links import Links
from sotbus.links.spokes import OtherSpokes
from sotbus.state.messages.crossings import Crossing
from sotbus.state.values import Sender
from sotbus.wire.address import Name, parse
from sotbus.wire.results import RecipientState

TALK = ("send", "reply", "list")

BOB = Peer("bob", "fs", "key", allow=TALK)


def colleague(user):
    return Peer(user, "fs", user, allow=TALK, all_boxes=True)


def spoke(user, host):
    return Peer(user, host, role="linked", allow=TALK, same_user=True)


@pytest.mark.parametrize(
    ("peers", "granted"),
    [
        ([BOB], ["bob.fs"]),
        ([], []),
        ([replace(BOB, public_key="another")], []),
        ([replace(BOB, host="renamed")], []),
        ([replace(BOB, allow=None)], []),
        ([replace(BOB, same_user=True)], []),
        ([replace(BOB, role="linked")], []),
        ([BOB, Peer("ann", "main", role="hub")], []),
        ([BOB, spoke("bob", "laptop")], []),
        ([replace(BOB, user="Ann")], []),
        ([replace(BOB, host="second"), BOB], ["bob.fs"]),
        ([replace(BOB, user="ann.lee")], ["ann.lee.fs"]),
    ],
)
def test_a_grant_counts_only_for_its_entry_on_a_hub_and_once_for_a_user(peers, granted):
    grants = dict.fromkeys(("bob.fs", "bob.second", "Ann.fs", "ann.lee.fs"), "key")
    assert [peer.name for peer in apply_grants(peers, grants, "ann") if peer.all_boxes] == granted


@pytest.mark.parametrize(
    ("node", "hub"),
    [
        ("ann.gpu", "ann.fs"),
        ("ann.lee", "ann.fs"),
        ("ann.lee.gpu", "ann.lee.fs"),
        ("ann.gpu.lab", None),
        ("Ann.gpu", None),
        ("lee.gpu", None),
        ("gpu", None),
        ("bob.gpu", None),
    ],
)
def test_a_hub_speaks_for_its_users_hosts_without_a_dot(node, hub):
    links = Links({}, [colleague("ann"), colleague("ann.lee")], "bob.fs")
    assert getattr(links.colleague_for(node), "name", None) == hub


def test_ann_lee_does_not_speak_for_the_nodes_of_ann_on_a_dotted_host():
    lee = colleague("ann.lee")
    links = Links({}, [lee, spoke("ann", "lee.gpu"), Peer("ann", "lee.desk", allow=TALK)], "ann.lee.hub")
    assert [host for host in ("GPU", "desk", "HUB", "new") if links.speaks_for(lee, f"ann.lee.{host}")] == ["new"]


@pytest.mark.parametrize("node", ["cid.fs", "cid.gpu", "bob.fs", "gpu", "ann.lee.gpu", "ann.stranger", "ann.unmarked"])
def test_a_colleagues_mail_goes_only_to_own_spokes_that_are_named_in_full(node):
    others = [Peer("ann", "stranger", allow=TALK), replace(spoke("ann", "unmarked"), same_user=False)]
    bob = colleague("bob")
    links = Links({}, [bob, colleague("cid"), spoke("ann", "gpu"), spoke("ann", "lee.gpu"), *others], "ann.fs")
    assert colleagues.find_spoke(links, "ann", bob, parse("x@ann.GPU")) == "ann.gpu"
    with pytest.raises(SotbusError, match="unknown node"):
        colleagues.find_spoke(links, "ann", bob, parse(f"x@{node}"))


@pytest.mark.parametrize("kind", ["remote", "handle", "service"])
def test_a_reply_cannot_come_from_another_users_node_with_a_similar_name(kind):
    lee = colleague("lee")
    links = Links({}, [lee], "bob.fs")
    sent = Crossing("id", "id", "id", "", "me", "bob.fs", "", "lee.fs", kind, "queue", "lee.gpu", "", False, 0)

    def may_respond(node):
        sender = Sender("service", Name("queue"), node)
        return rights.may_respond(lee, sender, "queue", sent, speaks=links.speaks_for(lee, node))

    assert list(filter(may_respond, ("lee.gpu", "ann.lee.gpu", "bob.ws"))) == ["lee.gpu"]


@pytest.mark.parametrize(("obstacle", "shown"), [("blocked", {"obstacle", "obstacle_s"}), ("limit", set())])
def test_a_receipt_keeps_only_public_fields(obstacle, shown):
    private = {"jobs": ["1 train"], "reported": True, "status": {}, "of_a_later_release": 1}
    state = RecipientState(id="x", state="idle", obstacle=obstacle, obstacle_s=1.0, **private)
    receipt = public.filter_result("message", {"address": "api@bob.gpu", "facts": [], "recipient": state})
    assert receipt["recipient"].keys() == {"id", "state"} | shown


def test_an_operation_that_is_not_listed_tells_another_user_nothing():
    assert public.filter_result("of_a_later_release", {"id": "x"}) == {}
    with pytest.raises(Refused):
        public.filter_request("bob.fs", "moved", {"body": {}})


def test_another_user_gets_the_public_part_of_an_origin():
    origin = {"kind": "instance", "label": "title", "public_label": "api", "answers_to": "human@ann.mac", "later": 1}
    request = public.filter_request("bob.fs", "send", {"sotbus": {"origin": origin, "notified": True}})
    assert request == {"sotbus": {"origin": {"kind": "instance", "label": "api"}}}


@pytest.mark.parametrize("content", ["", "[1]", "7", '{"hub": "ann.fs", "selectors": {"ann.gpu": 1}}'])
def test_a_damaged_list_of_spokes_is_ignored(tmp_path, content):
    (tmp_path / "spokes.json").write_text(content)
    known = KnownSpokes()
    known.load(str(tmp_path))
    assert known.selectors("ann.fs") == {}


@pytest.mark.parametrize(
    ("selector", "other", "is_same"),
    [
        ("gpu", "ann.GPU", True),
        ("mac", "alee.mac", True),
        ("srv", "bob.srv", True),
        ("gpu.lab", "ann.gpu.lab", True),
        ("gpu", "bob.gpu", False),
        ("lee.srv", "bo.lee.srv", False),
    ],
)
async def test_held_mail_shares_a_queue_only_under_two_names_of_one_node(selector, other, is_same):
    links = Links({}, [replace(spoke("ann", "fs"), role="hub", default_route=True)], "ann.ws")
    await links.known_spokes.replace("ann.fs", {"ann.gpu": "gpu", "alee.mac": "mac"}, 0)
    spokes = OtherSpokes(links, lambda _: [], "ann")
    assert spokes.is_same(selector, other) == spokes.is_same(other, selector) == is_same
