"""A spoke's list of the user's other spokes, through their hub."""

import json
import re
import signal

import pytest
from support.federation import TALK


@pytest.fixture
def star(federation):
    hub, left, right = (federation.site(f"ann.{host}") for host in ("hub", "left", "right"))
    federation.star(hub, left, right)
    return hub, left, right


def listing(member, *options):
    """The listed rows, other than the inboxes, by the address to type, and the notes on standard error."""
    status, out, errors = member.run("recipients", "--json", *options)
    assert status == 0, errors
    rows = map(json.loads, out.splitlines())
    return {row["to"]: row for row in rows if not row["address"].startswith("human@")}, errors


@pytest.mark.quick
@pytest.mark.real_timeouts
def test_another_spoke_is_listed_with_addresses_that_work_and_named_when_missing(federation, star):
    hub, left, right = star
    federation.start()
    me, worker, guard = left.agent("me"), right.agent("worker"), right.service("guard")
    rows, errors = listing(me)
    assert (set(rows), errors) == ({"me", "worker@right", "guard@right"}, "")
    assert set(listing(me, "--node", "right", "--name", "work")[0]) == {"worker@right"}
    assert me.run("recipients", "--node", "nowhere")[0] == 1
    for to, reader in (("worker@right", worker), ("guard@right", guard)):
        me.ok("send", to, to)
        assert [line["msg"] for line in reader.mail()] == [to]
    assert "worker" in me.ok("top", "--once")

    hub.trust(right, role="linked", allow=(*TALK, "forward"), same_user=True, view=False)
    right.process.tell(signal.SIGSTOP)  # a laptop that has just fallen asleep
    rows, errors = listing(me)
    assert (set(rows), errors) == ({"me"}, "ann.right is not listed: no answer within 1s\n")
    right.process.tell(signal.SIGCONT)

    hub.process.end()
    left.until_links(up=False)
    assert [line.split()[0] for line in listing(me)[1].splitlines()] == ["ann.hub", "ann.right"]
    assert "ann.right: sessions not listed" in me.ok("top", "--once")


@pytest.mark.slow
def test_entries_without_same_user_are_named_with_commands_that_complete_the_list(federation, star):
    hub, left, right = star
    for spoke in (left, right):
        hub.trust(spoke, role="linked", allow=(*TALK, "forward"))
    left.trust(hub, role="hub", allow=(*TALK, "relayed"))
    federation.start()
    me, _ = left.agent("me"), right.agent("worker")
    for sites in ((left, hub), (hub,)):
        rows, errors = listing(me)
        assert set(rows) == {"me"}
        for site, command in zip(sites, re.findall(r"'sotbus (keys trust [^']*)'", errors), strict=True):
            assert site.command(*command.split()).returncode == 0
            site.process.reload()
    rows, errors = listing(me)
    assert (set(rows), errors) == ({"me", "worker@right"}, "")

    hub.trust(right)  # no other spoke is left to miss
    hub.trust(left, role="linked", allow=(*TALK, "forward"))
    left.trust(hub, role="hub", allow=(*TALK, "relayed"))
    assert listing(me)[1] == ""


@pytest.mark.slow
def test_the_rights_of_both_links_limit_the_list(federation, star):
    hub, left, right = star
    stranger = federation.site("bob.right")
    federation.link(hub, stranger, allow=(*TALK, "forward", "relayed"), view=False)
    federation.start()
    me, _, _, guest = left.agent("me"), right.agent("worker"), right.agent("secret"), stranger.agent("guest")
    as_spoke = {"role": "linked", "allow": (*TALK, "forward"), "same_user": True}
    as_hub = {"role": "hub", "allow": (*TALK, "relayed"), "same_user": True, "default_route": True}

    assert set(listing(me)[0]) == {"me", "worker@ann.right", "secret@ann.right"}  # two nodes are on a host "right"
    assert set(listing(guest)[0]) == {"guest"}
    hub.trust(left, **as_spoke, targets=("@worker",))
    assert set(listing(me)[0]) == {"me", "worker@ann.right"}
    for change in ({"allow": TALK}, {"same_user": False}):
        hub.trust(left, **as_spoke | change)
        rows, errors = listing(me)
        assert (set(rows), "other spokes are not listed" in errors, "right:" in errors) == ({"me"}, True, False)
    hub.trust(left, **as_spoke)
    right.trust(hub, **as_hub, targets=("@worker",))
    assert set(listing(me)[0]) == {"me", "worker@ann.right"}
    right.trust(hub, **as_hub | {"allow": TALK})
    rows, errors = listing(me)
    assert (set(rows), "ann.right is not listed" in errors, "'relayed'" in errors) == ({"me"}, True, True)
