"""The limits on a colleague's mail, its way to a moved inbox, and mutes, with real nodes."""

import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from support import held
from support.federation import NFS3, TALK
from support.world import until

MAX_UNREAD = 10
LIMIT = f"[mail]\nmax_unread = {MAX_UNREAD}\n"


@pytest.fixture
def lab(federation):
    """Two people with a hub and a spoke each. Bob's inbox is on his spoke. The nodes are not started."""
    ann_fs, ann_ws, bob_fs, bob_laptop = map(federation.site, ("ann.fs", "ann.ws", "bob.fs", "bob.laptop"))
    federation.star(ann_fs, ann_ws)
    federation.star(bob_fs, bob_laptop)
    federation.join_people(ann_fs, bob_fs)
    for site in (bob_fs, bob_laptop):
        site.more_config += f'{LIMIT}[human]\ninbox = "human@bob.laptop"\n'
    return SimpleNamespace(ann_fs=ann_fs, ann_ws=ann_ws, bob_fs=bob_fs, bob_laptop=bob_laptop)


def count_accepted(sender, to):
    """Send until the mailbox is full."""
    for count in range(2 * MAX_UNREAD):
        if "error" in (result := sender.send(to)):
            assert (result["error"], result.get("outcome_unknown", False)) == ("mailbox_full", False), result
            return count
    pytest.fail("the mailbox has no limit")


def read_inbox(site):
    return [json.loads(line) for line in site.command("human", "--json").stdout.splitlines()]


def test_a_handles_inbox_limits_only_other_users(federation, lab):
    federation.start()
    web, own = lab.ann_ws.agent("web"), lab.bob_fs.agent("own")
    train = lab.bob_laptop.agent("train")
    train.ok("status", "--topics", "gpu")
    assert count_accepted(web, "train@bob.laptop") == MAX_UNREAD
    assert "is full" in "".join(web.run("send", "--topic", "gpu", "--colleagues", "to many")[1:])

    neighbour = lab.bob_laptop.agent("neighbour")
    for sender, to in ((own, "train@laptop"), (own, "@train"), (neighbour, "train"), (neighbour, "@train")):
        sender.ok("send", to, "own")
    assert len(train.mail()) == MAX_UNREAD + 4
    neighbour.ok("send", "@train", "past the node")
    assert count_accepted(web, "train@bob.laptop") == MAX_UNREAD - 1


def test_a_hub_limits_what_it_files_for_a_guest(federation):
    hub, guest, ann = map(federation.site, ("bob.fs", "bob.old", "ann.fs"))
    federation.star(hub, guest, role="guest")
    federation.share_folder(hub, {guest: NFS3})
    federation.join_people(hub, ann)
    hub.more_config += LIMIT
    federation.start()
    guest.agent("train")
    assert count_accepted(ann.agent("web"), "train@bob.old") == MAX_UNREAD
    guest.agent("own").ok("send", "train", "own")


def test_another_users_spoke_meets_the_limit_with_mail_for_a_handle(federation):
    hub, stranger, spoke = map(federation.site, ("bob.fs", "ann.ws", "bob.gpu"))
    federation.star(hub, stranger, spoke)
    hub.trust(stranger, role="linked", allow=(*TALK, "forward"))
    for site in (hub, spoke):
        site.more_config += LIMIT
    federation.start()
    web = stranger.agent("web")
    readers = hub.agent("near"), spoke.agent("far")
    assert count_accepted(web, "@near") == MAX_UNREAD
    results = [web.send("@far") for _ in range(MAX_UNREAD + 1)]
    assert ["error" in result for result in results] == [False] * MAX_UNREAD + [True]
    assert not results[-1].get("outcome_unknown")
    hub.agent("own").ok("send", "@far", "own")
    for reader in readers:
        assert reader.ok("poll").count("@ann.ws] text") == MAX_UNREAD
    assert spoke.command("human", "feed", "--node", spoke.name).stdout.count("web@ann.ws") == MAX_UNREAD


def test_held_mail_waits_for_room_and_delays_no_other(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_fs.agent("train")
    other = lab.bob_fs.agent("other")
    held.stop(lab.bob_fs, lab.ann_fs)
    texts = [str(number) for number in range(MAX_UNREAD + 2)]
    assert {web.send("train@bob.fs", text)["outcome"] for text in texts} == {"held"}
    web.send("other@bob.fs")
    held.start(lab.bob_fs)
    until(other.mail)
    assert [line["msg"] for line in train.mail()] == texts[:MAX_UNREAD]
    until(lambda: not held.held(lab.ann_ws))
    assert [line["msg"] for line in train.mail()] == texts[MAX_UNREAD:]


@pytest.mark.parametrize("box", ["ann_fs", "ann_ws"])
def test_a_colleague_converses_with_a_moved_inbox(federation, lab, box):
    federation.start()
    web = getattr(lab, box).agent("web")
    sent = web.send("human@bob.fs", "question", "--key", "k", "--expect", "1h")
    assert (sent["outcome"], sent["to"]["address"]) == ("delivered", "human@bob.fs")
    assert web.send("human@bob.fs", "question", "--key", "k")["id"] == sent["id"]
    assert web.json("message", sent["id"])["state"] == "filed"
    [mail] = read_inbox(lab.bob_laptop)
    assert mail["from"].endswith(web.address)
    assert web.json("message", sent["id"])["state"] == "shown"

    replied = lab.bob_laptop.command("human", "reply", str(mail["number"]), "answer")
    assert replied.returncode == 0, replied.stderr
    [answer] = (line["sotbus"] for line in web.mail())
    assert (answer["re"], "same_user" in answer, "proof" in answer["origin"]) == (sent["id"], False, False)
    assert web.json("message", sent["id"])["state"] == "replied"
    web.ok("reply", answer["id"], "thanks")
    assert [mail["text"] for mail in read_inbox(lab.bob_laptop)] == ["thanks"]
    [path] = lab.bob_laptop.base.glob("state/sotbus/mail/*/human.jsonl")
    assert "same_user" not in path.read_text()


def test_a_moved_inbox_keeps_room_for_its_persons_agents(federation, lab):
    federation.start()
    assert count_accepted(lab.ann_ws.agent("web"), "human@bob.fs") == 9
    assert count_accepted(lab.bob_fs.agent("own"), "human") == 1


def test_an_own_spoke_learns_that_a_moved_inbox_has_its_mail(federation, lab):
    spoke = federation.site("bob.gpu")
    config = lab.bob_fs.more_config
    federation.star(lab.bob_fs, spoke)
    lab.bob_fs.more_config = config
    federation.start()
    converser = spoke.agent("own")
    assert converser.send("human@fs")["outcome"] == "delivered"
    assert lab.bob_laptop.command("human", "reply", "1", "answer").returncode == 0
    assert [line["msg"] for line in converser.mail()] == ["answer"]


def test_mail_for_a_moved_inbox_waits_while_its_box_is_off_and_delays_no_other(federation, lab):
    federation.start()
    senders = [lab.ann_fs.agent("near"), lab.ann_ws.agent("far")]
    train = lab.bob_fs.agent("train")
    held.stop(lab.bob_laptop, lab.bob_fs)
    for sender in senders:
        sent = sender.send("human@bob.fs", sender.address)
        assert (sent["outcome"], sent["waits"].partition(";")[0]) == ("held", "bob.fs cannot reach the inbox")
        assert sender.send("human@bob.fs", "never", "--no-hold")["error"] == "busy"
        sender.ok("send", "train@bob.fs", "passes")
        until(train.mail)
    held.start(lab.bob_laptop)
    until(lambda: not held.held(lab.ann_fs) and not held.held(lab.ann_ws))
    assert sorted(mail["text"] for mail in read_inbox(lab.bob_laptop)) == sorted(sender.address for sender in senders)


def test_only_the_whole_grant_reaches_a_moved_inbox(federation, lab):
    federation.start()
    web = lab.ann_fs.agent("web")
    lab.bob_fs.trust(lab.ann_fs, view=False, targets=("human",))
    assert web.send("human@bob.fs")["error"] == "not_found"
    lab.bob_fs.trust(lab.ann_fs, view=False, allow=("reply", "list"))
    assert web.send("human@bob.fs")["error"] == "op_denied"
    lab.bob_fs.trust(lab.ann_fs, view=False)
    for hub, other in ((lab.bob_fs, lab.ann_fs), (lab.ann_fs, lab.bob_fs)):
        hub.grant_all_boxes()
        assert web.send("human@bob.fs")["error"] == "not_found"
        hub.grant_all_boxes(other)
    lab.bob_fs.trust(lab.bob_laptop, role="linked")
    assert web.send("human@bob.fs")["error"] == "not_found"
    assert read_inbox(lab.bob_laptop) == []


def test_a_mute_is_refused_unless_it_names_one_sender(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_laptop.agent("train")
    web.ok("recipients")
    for pattern in ("*@bob.laptop", "*", "train@bob.*", "*@*", "@*", "@bob.laptop", "bob.laptop"):
        status, _, errors = web.run("mute", pattern)
        assert (status, "keys trust" in errors) == (1, True), (pattern, errors)
    assert web.ok("mutes") == ""
    web.ok("mute", "train@bob.LAPTOP")
    assert train.send("web@ann.ws")["error"] == "op_denied"
    assert "train@bob.laptop -> web" in web.ok("top", "--once")


def test_a_pattern_that_an_earlier_release_stored_can_be_unmuted(federation, lab):
    federation.start()
    web = lab.ann_fs.agent("web")
    lab.ann_fs.process.end()
    held.sql(lab.ann_fs, f"INSERT INTO mutes VALUES ('{web.id}', '*@bob.laptop', 0), ('{web.id}', '*@ann.ws', 0)")
    held.start(lab.ann_fs)
    web.ok("unmute", "*@bob.laptop")
    web.ok("unmute", "*@ws")
    assert web.ok("mutes") == ""


def test_a_colleagues_awaited_reply_passes_the_limit(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_laptop.agent("train")
    for to in ("train@bob.laptop", train.address):
        count_accepted(web, to)
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(train.ok, "ask", "--body", "--wait", "30s", "web@ann.ws", "question")
        [question] = until(web.mail)
        web.ok("reply", question["sotbus"]["id"], "answer")
        assert asking.result() == "answer"
