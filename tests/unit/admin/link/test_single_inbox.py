"""The boxes that ``sotbus link --inbox`` changes, and the cases that it refuses."""

from argparse import Namespace
from dataclasses import asdict, replace

import pytest

from sotbus.admin.link import inbox_rights
from sotbus.admin.link.facts import Change, LinkFacts
from sotbus.admin.link.inbox_state import InboxState
from sotbus.admin.link.planning import GRANTS
from sotbus.admin.link.side import Side
from sotbus.admin.link.single_inbox import SingleInbox
from sotbus.cli.link import NOT_FOR, run_link
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest, SotbusError, UsageError

KEYS = {"laptop": "0" * 40, "gpu": "1" * 40, "desk": "2" * 40}


def entry(host, role):
    return Peer("ann", host, KEYS[host], role, allow=GRANTS[role], same_user=True, default_route=role == "hub")


LAPTOP, DESK = (LinkFacts("ann", host, KEYS[host], peers=(entry("gpu", "hub"),)) for host in ("laptop", "desk"))
GPU = LinkFacts("ann", "gpu", KEYS["gpu"], peers=(entry("desk", "linked"), entry("laptop", "linked")))


def side(facts, configured="human", **state):
    inbox = InboxState(configured.partition("@")[0], configured, "@" not in configured, **state)
    return Side({"facts": facts.to_json(), "inbox": asdict(inbox)}.get, facts.host, [], ssh=[facts.host, ""])


def senders(named, hub):
    return [sender.facts.host for sender in SingleInbox(side(LAPTOP), named, hub, ()).senders]


@pytest.mark.parametrize("form", ["peer", "invite", "accept"])
def test_the_forms_for_other_people_take_no_inbox(form):
    unset = dict.fromkeys((*NOT_FOR, *NOT_FOR["invite"], "via", "roaming"))
    with pytest.raises(UsageError, match=f"--inbox.*--{form}"):
        run_link(Namespace(**unset | {form: True, "inbox": True}))


def test_a_hub_changes_only_if_it_used_the_inbox_that_closes():
    assert senders(side(DESK), side(GPU)) == ["desk"]
    assert senders(side(DESK), side(GPU, "human@desk")) == ["desk", "gpu"]


def test_a_pool_is_changed_on_its_first_host():
    guest = side(replace(DESK, in_pool=True), "human@ann.gpu", follows_pool=True)
    assert senders(guest, side(GPU, leads_pool=True)) == ["gpu"]
    with pytest.raises(BadRequest, match="first host"):
        senders(guest, None)
    with pytest.raises(BadRequest, match="login pool"):
        SingleInbox(guest, side(GPU), None, ())


@pytest.mark.parametrize("recorded", [(), ("ann.gpu",)])
def test_unread_mail_is_refused_with_a_remedy_that_works(recorded):
    with pytest.raises(SotbusError, match="2 unread") as caught:
        SingleInbox(side(LAPTOP), side(GPU, unread=2), None, recorded)
    assert "sotbus on gpu poll" in caught.value.hint
    assert ("without --inbox" in caught.value.hint) == (not recorded)


def test_the_planned_rights_count_instead_of_the_present_ones():
    inbox = SingleInbox(home := side(LAPTOP), side(GPU), None, ())
    inbox.check_rights({})
    with pytest.raises(BadRequest, match="'send'"):
        inbox.check_rights({home: Change(replace(entry("gpu", "hub"), allow=("reply",)))})


@pytest.mark.parametrize(
    ("box", "change"),
    [
        ("home", {"allow": ("send",)}),
        ("home", {"allow": ("relayed",)}),
        ("home", {"targets": ("guard",)}),
        ("hub", {"allow": ("send",)}),
        ("hub", {"same_user": False}),
        ("sender", {"default_route": False}),
        ("sender", {"allow": None}),
    ],
)
def test_each_hop_through_a_hub_is_checked(box, change):
    boxes = {"sender": DESK, "home": LAPTOP, "hub": GPU}
    inbox_rights.check(**boxes, name="human")
    first, *rest = boxes[box].peers
    boxes[box] = replace(boxes[box], peers=(replace(first, **change), *rest))
    with pytest.raises(BadRequest):
        inbox_rights.check(**boxes, name="human")
