"""Conversations between real nodes that share a comm folder, whether or not they may append to it."""

import json

import pytest
from support import held
from support.federation import NFS3, NFS4, TALK, converse


@pytest.fixture
def lab(federation):
    """A file server as the hub of two guests, which therefore cannot append. Its nodes are not started."""
    hub, one, two = (federation.site(f"ann.{host}") for host in ("hub", "one", "two"))
    federation.star(hub, one, two, role="guest")
    federation.share_folder(hub, {one: NFS4, two: NFS3})
    return hub, one, two


def fields(member):
    (line,) = member.mail()
    return line["sotbus"]


@pytest.mark.quick
def test_the_hub_files_mail_for_an_address_on_a_guest_with_its_id_and_sender(federation, lab):
    federation.start()
    _, one, two = lab
    converse(one.agent("first"), "second@two", two.agent("second"))


@pytest.mark.slow
def test_guests_converse_with_the_hub_and_among_their_own_sessions(federation, lab):
    federation.start()
    hub, one, two = lab
    boss, first, beside, second = hub.agent("boss"), one.agent("first"), one.agent("beside"), two.agent("second")
    for asker, to, responder in (
        (boss, "first@one", first),
        (first, "boss", boss),
        (first, "beside@one", beside),
        (first, "@second", second),
        (boss, "second@one", second),
    ):
        converse(asker, to, responder)
    assert boss.json("resolve", "first@one")["destination"]["address"] == "first@ann.one"
    assert "second on two is idle" in first.run("send", "second@two", "text")[2]


def test_a_mute_holds_whichever_node_of_the_folder_files(federation, lab):
    federation.start()
    hub, one, two = lab
    senders, second = (hub.agent("boss"), one.agent("first")), two.agent("second")
    for sender, name in zip(senders, ("boss", "first@ann.one"), strict=True):
        second.ok("mute", name)
        for to in ("second", "@second", "second@two"):
            assert sender.send(to).get("error") == "op_denied", (name, to)
        second.ok("unmute", name)
        assert sender.send("@second", name)["outcome"] == "delivered"
    assert [line["msg"] for line in second.mail()] == ["boss", "first@ann.one"]
    assert list(hub.home.glob("state/mutes.*")) == []


@pytest.mark.slow
def test_a_guest_decides_who_reaches_its_sessions_and_whose_user_they_are(federation, lab):
    hub, one, two = lab
    bob, eve = federation.site("bob.desk"), federation.site("eve.desk2")
    two.trust(bob, targets=("@second",))
    bob.trust(two, view=False)
    hub.trust(eve, allow=("send", "reply", "forward"), view=False)
    eve.trust(hub, allow=("reply", "relayed"), default_route=True, view=False)
    federation.start()
    first, second, hidden = one.agent("first"), two.agent("second"), two.agent("hidden")
    direct, forwarded = bob.agent("direct"), eve.agent("forwarded")
    converse(direct, "second@two", second)
    assert direct.send("hidden@two")["error"] == "not_found"
    for sender, via, is_own in ((direct, bob, False), (forwarded, hub, False), (first, hub, True)):
        sender.ok("send", "second@two", "text")
        found = fields(second)
        assert (found["via"], found.get("same_user", False)) == (via.name, is_own)
    second.ok("mute", first.address)
    assert first.send("second@two")["error"] == "op_denied"
    assert second.mail() == hidden.mail() == []


@pytest.mark.slow
def test_mail_for_a_guest_is_held_while_its_hub_is_down(federation, lab):
    hub, one, two = lab
    bob = federation.site("bob.desk")
    federation.link(bob, two, view=False)
    federation.start()
    first, second, direct = one.agent("first"), two.agent("second"), bob.agent("direct")
    held.stop(hub, two)
    one.until_links(up=False)
    sent = [sender.send("second@two") for sender in (first, direct)]
    assert [result["outcome"] for result in sent] == ["held", "held"]
    assert "the hub did not answer" in second.send("first@two")["detail"]
    held.start(hub)
    for site in (one, bob):
        held.until_drained(site)
    assert sorted(line["sotbus"]["id"] for line in second.mail()) == sorted(result["id"] for result in sent)


@pytest.mark.never_rerun
@pytest.mark.slow
def test_two_spokes_on_a_folder_that_is_not_the_hubs_converse_and_file_one_copy(federation):
    hub, one, two = (federation.site(f"ann.{host}") for host in ("hub", "one", "two"))
    federation.star(hub, one, two)
    one.more_config += 'folder = "own"\n'
    federation.share_folder(one, {one: NFS4, two: NFS4})
    federation.start()
    boss, first, second = hub.agent("boss"), one.agent("first"), two.agent("second")
    for asker, to, responder in (
        (first, "@second", second),
        (second, "first", first),
        (boss, "@second", second),
        (boss, "@first", first),
        (boss, "second", second),
        (second, "boss", boss),
    ):
        converse(asker, to, responder)
    boss.ok("send", "@second", "plain")
    assert one.texts().count("plain") == 1


@pytest.mark.slow
def test_the_owner_of_such_a_folder_files_an_offer_for_a_spoke_that_cannot_append(federation):
    hub, one, two = (federation.site(f"ann.{host}") for host in ("hub", "one", "two"))
    federation.star(hub, one, two)
    federation.share_folder(one, {two: NFS3})
    federation.start()
    boss, second = hub.agent("boss"), two.agent("second")
    converse(boss, "@second", second)


def says_no_reply(asker, to):
    """Ask, and return why no reply can return. The question must not wait."""
    status, out, _ = asker.run("ask", "--json", "--wait", "1h", to, "question")
    error = json.loads(out)
    assert (status, error["error"]) == (75, "no_reply"), error
    return error["detail"]


def test_ask_and_expect_say_at_once_that_a_shared_folder_alone_carries_no_reply(federation):
    one, two = federation.site("ann.one"), federation.site("ann.two")
    one.more_config = two.more_config = '[topology]\nhub = "one"\n'
    federation.share_folder(one, {one: NFS4, two: NFS4})
    for site in (one, two):
        site.start(listen=False)
        site.process.until_said("READY=1")
    first, beside, second = one.agent("first"), one.agent("beside"), two.agent("second")
    assert "@second runs on two, and no link carries replies from there to ann.one" in says_no_reply(first, "@second")
    status, _, errors = first.run("send", "--expect", "1h", "second", "question")
    assert status == 0
    assert "note: the message was sent, but no reply can return" in errors
    assert len(second.mail()) == 2
    assert "no_reply" not in first.send("beside", "question", "--expect", "1h")
    assert len(beside.mail()) == 1


@pytest.mark.slow
def test_ask_says_at_once_which_link_on_the_way_carries_no_reply(federation):
    hub, left, right = (federation.site(f"ann.{host}") for host in ("hub", "left", "right"))
    federation.star(hub, left, right)
    federation.start()
    asker, worker = left.agent("asker"), right.agent("worker")
    as_hub, as_spoke = {"role": "hub", "same_user": True}, {"role": "linked", "same_user": True}
    assert "no_reply" not in asker.send("@worker", "question", "--expect", "1h")
    right.trust(hub, **as_hub, allow=TALK)
    assert "ann.right does not grant ann.hub the right 'relayed'" in says_no_reply(asker, "@worker")
    hub.trust(right, **as_spoke, allow=None)
    assert "ann.hub exchanges only mail for handles with ann.right" in says_no_reply(asker, "@worker")
    left.trust(hub, **as_hub, allow=("send", "list"))
    assert "ann.left does not grant ann.hub the right 'reply'" in says_no_reply(asker, "@worker")
    assert len(worker.mail()) == 4
