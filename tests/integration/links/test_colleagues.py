"""Links between people's hubs that cover all their boxes, with real nodes."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support import held
from support.agents import U, V
from support.federation import NFS3, NFS4, TALK, converse
from support.raw_client import Wire
from support.world import until

from sotbus.config import peers, peers_edit
from sotbus.node.handlers.recipients import PAGE
from sotbus.plugin.defaults import shared_files
from sotbus.wire.stored_message import StoredMessage

PRIVATE = {"project", "summary", "status", "unread", "unread_since"}


def person(federation, user, *hosts, role="linked"):
    """One user's hub, on the first host, and spokes."""
    sites = [federation.site(f"{user}.{host}") for host in hosts]
    federation.star(*sites, role=role)
    return sites


@pytest.fixture
def lab(federation):
    """Two people with a hub and a spoke each. The nodes are not started."""
    ann_fs, ann_ws = person(federation, "ann", "fs", "ws")
    bob_fs, bob_gpu = person(federation, "bob", "fs", "gpu")
    federation.join_people(ann_fs, bob_fs)
    return SimpleNamespace(ann_fs=ann_fs, ann_ws=ann_ws, bob_fs=bob_fs, bob_gpu=bob_gpu)


def add_spoke(federation, hub, name):
    spoke = federation.site(name)
    config = hub.more_config
    federation.star(hub, spoke)
    hub.more_config = config
    return spoke


def listing(member, *options):
    """The listed rows other than the inboxes, and the notes on standard error."""
    status, out, errors = member.run("recipients", "--json", *options)
    assert status == 0, errors
    rows = map(json.loads, out.splitlines())
    return [row for row in rows if not row["address"].startswith("human@")], errors


def addresses(member, *options):
    return {row["to"] for row in listing(member, *options)[0]}


def refusal(member, to):
    status, out, errors = member.run("send", to, "refused")
    assert status == 1, out + errors
    return out + errors


@pytest.mark.promise("peer rights")
def test_spokes_of_two_people_converse_and_stay_colleagues(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_gpu.agent("train")
    converse(web, "train@bob.gpu", train)

    assert lab.ann_ws.command("human", "send", "train@bob.gpu", "in person").returncode == 0
    [fields] = (line["sotbus"] for line in train.mail())
    assert fields["origin"]["id"] == "human"
    assert "proof" not in fields["origin"]
    assert not StoredMessage.of_fields(fields).is_from_own_user
    assert web.send("@train")["error"] == "not_here"
    assert web.send("train")["error"] == "not_found"
    assert web.send("train@gpu")["error"] == "unknown_node"


def test_every_box_lists_the_others_with_addresses_that_work(federation, lab):
    federation.start()
    members = [site.agent(f"{site.user}-{site.host}") for site in federation.sites]
    for member in members:
        member.ok("status", "working", "a secret plan")
    for site, member in zip(federation.sites, members, strict=True):
        rows, errors = listing(member)
        assert errors == ""
        theirs = [row for row in rows if f"@{site.user}." not in row["address"]]
        assert not any(PRIVATE & row.keys() for row in theirs)
        for to in {row["to"] for row in theirs}:
            member.ok("send", to, site.name)
        assert all(f"{other.user}-{other.host}" in member.ok("top", "--once") for other in federation.sites)
    senders = [sorted(line["msg"] for line in member.mail()) for member in members]
    assert senders == 2 * [["bob.fs", "bob.gpu"]] + 2 * [["ann.fs", "ann.ws"]]
    for member in members[:2]:
        assert addresses(member, "--node", "bob.gpu") == {"bob-gpu@bob.gpu"}
        assert member.run("recipients", "--node", "bob.nowhere")[0] == 1


@pytest.mark.slow
def test_a_list_of_several_pages_arrives_whole_on_every_box_and_is_new_each_time(federation, lab):
    federation.start()
    members, names = [site.agent("me") for site in federation.sites], []
    for count in (PAGE + 10, 1):
        with Wire(str(lab.bob_gpu.socket.parent / "agent.sock")).greet() as wire:
            for _ in range(count):
                names.append(f"pump{len(names)}")
                assert "error" not in wire.ask("service", {"action": "register", "name": names[-1], "token": True})
        for member in members:
            rows, errors = listing(member, "--status", "all", "--name", "pump")
            assert errors == ""
            assert sorted(row["address"] for row in rows) == sorted(f"{name}@bob.gpu" for name in names)


def test_a_parked_conversation_shows_its_project_and_obstacle_only_to_its_user(federation, lab):
    federation.start()
    for site in (lab.bob_fs, lab.bob_gpu):
        site.agent(conversation=U).end()
    for site in federation.sites:
        member = site.agent("me")
        rows, _ = listing(member, "--status", "all")
        shown = [bool(PRIVATE & row.keys()) for row in rows if row["parked"]]
        assert shown == 2 * [site.user == "bob"]
        found = addresses(member, "--status", "all", "--name", "project0")
        assert len(found) == 2 * (site.user == "bob")


@pytest.mark.promise("peer rights")
def test_a_note_and_a_receipt_show_an_obstacle_only_to_its_user(federation, lab):
    federation.start()
    agent = lab.bob_gpu.agent(conversation=U)
    for site in (lab.ann_ws, lab.bob_fs):
        asker = site.agent("asker")
        status, _, note = asker.run("send", "--expect", "1s", agent.address, "question")
        [notice] = until(asker.mail)
        assert (status, "nothing can wake it" in note) == (0, True)
        assert ("no hook" in note) == (site.user == "bob"), note
        assert ("cannot be woken" in notice["msg"]) == (site.user == "bob"), notice["msg"]


@pytest.mark.promise("peer rights")
def test_a_node_shows_a_direct_peer_only_what_its_entry_allows(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("bob.gpu")
    federation.link(desk, gpu)
    federation.start()
    asker, agent = desk.agent("asker"), gpu.agent(conversation=U)
    gpu.agent(conversation=V).end()
    for same_user in (False, True):
        gpu.trust(desk, same_user=same_user)
        status, _, note = asker.run("send", "--expect", "1s", agent.address, "question")
        [notice] = until(asker.mail)
        assert (status, "nothing can wake it" in note) == (0, True)
        assert ("no hook" in note) == same_user, note
        assert ("cannot be woken" in notice["msg"]) == same_user, notice["msg"]
        rows, _ = listing(asker, "--node", "bob.gpu", "--status", "all")
        assert [bool(PRIVATE & row.keys()) for row in rows] == 2 * [same_user]

    gpu.trust(desk, allow=("send",))
    status, _, note = asker.run("send", agent.address, "without the right to list")
    assert (status, "nothing can wake it" in note) == (0, False)


def test_both_hubs_need_the_grant_and_a_refusal_names_the_one_without_it(federation, lab):
    federation.start()
    ann_hub, ann_spoke, bob_hub, bob_spoke = (site.agent("me") for site in federation.sites)
    lab.bob_fs.grant_all_boxes()
    reason = "bob.fs has not linked all boxes with ann.fs"
    for hub, spoke, other_hub, other_spoke in (
        (ann_hub, ann_spoke, "me@bob.fs", "me@bob.gpu"),
        (bob_hub, bob_spoke, "me@ann.fs", "me@ann.ws"),
    ):
        assert hub.send(other_hub)["outcome"] == "delivered"
        for sender, to in ((hub, other_spoke), (spoke, other_hub), (spoke, other_spoke)):
            assert reason in refusal(sender, to)
    assert all(reason in listing(member)[1] for member in (ann_hub, ann_spoke))
    assert not any("@ann." in to for to in addresses(bob_spoke))
    assert "bob.fs must link again" in ann_hub.ok("peers")
    assert not any("refused" in site.texts() for site in federation.sites)


@pytest.mark.promise("peer rights")
def test_the_hubs_entry_limits_a_colleague_on_all_boxes(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_gpu.agent("train")
    lab.bob_fs.agent("open")
    lab.bob_fs.agent("closed")
    question = train.send("web@ann.ws")["id"]

    lab.bob_fs.trust(lab.ann_fs, view=False, targets=("@open", "@train"))
    assert addresses(web) == {"web", "open@bob.fs"}
    assert web.send("open@bob.fs")["outcome"] == "delivered"
    assert {web.send(to)["error"] for to in ("closed@bob.fs", "train@bob.gpu", "train@bob.none")} == {"not_found"}

    lab.bob_fs.trust(lab.ann_fs, view=False, allow=("send",))
    assert addresses(web) == {"web"}
    assert "recipient" not in web.send("train@bob.gpu", "allowed")
    assert web.json("reply", question, "refused")["error"] == "op_denied"

    lab.bob_fs.trust(lab.ann_fs, view=False, allow=("reply",))
    assert web.send("train@bob.gpu", "refused")["error"] == "op_denied"
    web.ok("reply", question, "answer")

    peers_edit.remove(shared_files, lab.bob_fs.peers_file, "ann.fs")
    lab.bob_fs.process.reload()
    lab.ann_fs.until_links("bob.fs", up=False)
    assert web.send("train@bob.gpu", "refused", "--no-hold")["error"] == "unavailable"
    assert train.send("web@ann.ws")["error"] == "unknown_node"
    assert sorted(lab.bob_gpu.texts()) == ["allowed", "answer"]


@pytest.mark.slow
def test_a_target_with_a_box_opens_one_recipient_of_a_spoke(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_gpu.agent("train")
    closed = lab.bob_gpu.agent("closed")
    lab.bob_gpu.service("guard")
    lab.bob_fs.agent("open")

    def limit(targets):
        done = lab.bob_fs.command("keys", "trust", "ann.fs", "--targets", targets)
        assert done.returncode == 0, done.stderr
        return done.stderr

    assert "--targets train@gpu,guard@gpu,@open'" in limit("@train,guard,@open")
    for nobody in ("tram@gpu", "train@gup", "train@fs", U):
        assert f"cannot reach {nobody}" in limit(nobody)
    assert limit("train@gpu,guard@bob.gpu,open@fs") == ""

    assert addresses(web) == {"web", "train@bob.gpu", "guard@bob.gpu", "open@bob.fs"}
    converse(web, "train@bob.gpu", train)
    assert {web.send(to)["outcome"] for to in ("guard@bob.gpu", "open@bob.fs")} == {"delivered"}
    hidden = ("closed@bob.gpu", closed.address, "open@bob.gpu", "train@bob.fs", "train@bob.none")
    assert {web.send(to)["error"] for to in hidden} == {"not_found"}
    web.ok("send", "--all", "--colleagues", "to all")
    assert ([line["msg"] for line in train.mail()], closed.mail()) == (["to all"], [])

    lab.bob_fs.grant_all_boxes()
    assert "--all-boxes" in limit("train@gpu")


def test_ann_and_ann_lee_are_two_people(federation, lab):
    lee_fs, lee_ws = person(federation, "ann.lee", "fs", "ws")
    federation.join_people(lab.ann_fs, lab.bob_fs, lee_fs)
    federation.start()
    members = {f"me@{site.name}": site.agent("me") for site in (lab.ann_ws, lab.bob_gpu, lee_ws)}
    for own, sender in members.items():
        assert addresses(sender) == {"me", *members} - {own}
        for to in members.keys() - {own}:
            members[to].ok("reply", sender.send(to, to)["id"], "answer")
            assert [line["msg"] for line in members[to].mail() + sender.mail()] == [to, "answer"]


def test_the_grant_carries_no_mail_of_other_nodes_and_explicit_rights_keep_their_effect(federation, lab):
    laptop = add_spoke(federation, lab.ann_fs, "alee.mac")
    namesake = federation.site("ann.other")
    lab.ann_fs.trust(namesake, allow=(*TALK, "forward"), view=False)
    namesake.trust(lab.ann_fs, allow=(*TALK, "relayed"), default_route=True, view=False)
    federation.start()
    stranger, roamer, boss, train = (site.agent("me") for site in (namesake, laptop, lab.bob_fs, lab.bob_gpu))
    for to in ("me@bob.fs", "me@bob.gpu"):
        assert "ann.fs does not count ann.other as a box of its user" in refusal(stranger, to)
        assert "must be named ann.HOST" in refusal(roamer, to)
    assert {train.send(to)["error"] for to in ("me@ann.other", "me@alee.mac")} == {"unknown_node"}
    assert not any("@a" in to for to in addresses(train))

    lab.bob_fs.trust(lab.ann_fs, allow=(*TALK, "relayed"), view=False)
    boss.ok("reply", stranger.send("me@bob.fs")["id"], "answer")
    assert "must be named ann.HOST" in refusal(roamer, "me@bob.gpu")
    lab.ann_fs.trust(lab.bob_fs, allow=(*TALK, "forward"), view=False)
    assert boss.send("me@ann.other")["outcome"] == "delivered"
    assert train.send("me@ann.other")["error"] == "unknown_node"


def test_an_earlier_link_with_a_colleagues_spoke_does_not_hide_it_from_ones_spokes(federation, lab):
    federation.link(lab.ann_fs, lab.bob_gpu, view=False)
    federation.start()
    boss, web, train = lab.ann_fs.agent("boss"), lab.ann_ws.agent("web"), lab.bob_gpu.agent("train")
    for sender in (boss, web):
        train.ok("reply", sender.send("train@bob.gpu")["id"], "answer")
    assert [line["sotbus"]["via"] for line in train.mail()] == ["ann.fs", "bob.fs"]


@pytest.mark.slow
def test_the_answer_of_a_session_on_a_guest_returns_from_any_address_of_its_handle(federation):
    ann_fs, ann_ws = person(federation, "ann", "fs", "ws")
    bob_fs, one, two = person(federation, "bob", "fs", "one", "two", role="guest")
    federation.share_folder(bob_fs, {one: NFS4, two: NFS3})
    federation.join_people(ann_fs, bob_fs)
    federation.start()
    web, train = ann_ws.agent("web"), two.agent("train")
    assert len(addresses(web)) == 2
    for node in ("bob.fs", "bob.one", "bob.two"):
        converse(web, f"train@{node}", train)


@pytest.fixture
def guest_lab(federation):
    """Ann's hub and spoke, and a guest of bob's hub. The nodes are not started."""
    ann_fs, ann_ws = person(federation, "ann", "fs", "ws")
    bob_fs, guest = person(federation, "bob", "fs", "gpu", role="guest")
    federation.share_folder(bob_fs, {guest: NFS4})
    federation.join_people(ann_fs, bob_fs)
    return ann_fs, ann_ws, guest


def test_a_guest_with_earlier_links_replies_the_way_that_the_question_came(federation, guest_lab):
    ann_fs, ann_ws, guest = guest_lab
    for site in (ann_fs, ann_ws):
        federation.link(site, guest, view=False)
    federation.start()
    web, train = ann_ws.agent("web"), guest.agent("train")
    for to in ("train@bob.fs", "train@bob.gpu"):
        train.ok("reply", web.send(to)["id"], "answer")
    assert [line["sotbus"]["via"] for line in web.mail()] == ["ann.fs", "bob.gpu"]


@pytest.mark.slow
def test_a_plain_send_from_a_colleagues_guest_counts_as_its_answer(federation, guest_lab):
    _, ann_ws, guest = guest_lab
    federation.start()
    web, train, silent = ann_ws.agent("web"), guest.agent("train"), guest.agent("silent")
    web.send("train@bob.fs", "question", "--expect", "10s")
    train.mail()
    train.ok("send", "web@ann.ws", "answer")
    ignored = web.send(silent.address, "question", "--expect", "12s")["id"]
    assert [line["msg"] for line in web.mail()] == ["answer"]
    assert [line["sotbus"]["notice"]["message"] for line in until(web.mail)] == [ignored]


def test_a_colleagues_hub_on_a_guests_host_does_not_hide_the_end_of_ones_own_agent(federation):
    hub, guest = person(federation, "ann", "fs", "gpu", role="guest")
    federation.share_folder(hub, {guest: NFS4})
    federation.join_people(hub, federation.site("bob.gpu"))
    federation.start()
    boss, agent = hub.agent("boss"), guest.agent(conversation=U)
    agent.hook("start", "claude", {"session_id": U}, CLAUDE_CODE_SESSION_ID=U)
    boss.ok("send", "--expect", "1h", "@project0-vm", "question")
    agent.mail()
    agent.end()
    [notice] = until(boss.mail)
    assert notice["sotbus"]["notice"]["reason"] == "ended"


@pytest.mark.never_rerun
def test_mail_waits_for_a_colleagues_box_and_delays_none_for_ones_own_on_that_host(federation, lab):
    ann_gpu = add_spoke(federation, lab.ann_fs, "ann.gpu")
    lab.ann_ws.more_config += "[mail]\nmax_held = 1\n"
    federation.start()
    web, own, theirs = lab.ann_ws.agent("web"), ann_gpu.agent("train"), lab.bob_gpu.agent("train")
    service = lab.bob_gpu.agent()
    service.ok("service", "register", "queue")
    service.end()
    assert web.send("queue@bob.gpu")["error"] == "unavailable"  # the spoke's verdict, which is no outage

    for down, seen_by in ((lab.bob_gpu, lab.bob_fs), (lab.bob_fs, lab.ann_fs)):
        held.stop(down, seen_by)
        assert web.send("train@bob.gpu", down.name)["outcome"] == "held"
        assert web.send("train@gpu", "own")["outcome"] == "delivered"
        assert f"{down.name} is not listed" in listing(web)[1]
        assert "Nothing needs you" in web.ok("top", "--once")
        assert web.ok("held", "--json", "--node", "gpu") == ""
        held.start(down)
        held.until_drained(lab.ann_ws)
    assert [line["msg"] for line in theirs.mail()] == ["bob.gpu", "bob.fs"]
    assert [line["msg"] for line in own.mail()] == ["own", "own"]

    held.stop(lab.bob_fs, lab.ann_fs)
    held.stop(ann_gpu, lab.ann_fs)
    sent = [web.send(to) for to in ("train@bob.gpu", "boss@bob.fs", "train@gpu")]
    assert [result.get("error") or result["outcome"] for result in sent] == ["held", "hold_full", "held"]


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_frozen_spoke_does_not_hide_a_colleagues_other_boxes(federation, lab):
    federation.start()
    web, _ = lab.ann_ws.agent("web"), lab.bob_fs.agent("boss")
    lab.bob_gpu.process.tell(signal.SIGSTOP)
    rows, errors = listing(web)
    lab.bob_gpu.process.tell(signal.SIGCONT)
    assert {row["to"] for row in rows} == {"web", "boss@bob.fs"}
    assert errors.startswith("bob.gpu is not listed")


def test_a_spokes_failure_shows_its_cause_only_to_its_user(federation, lab):
    federation.start()
    web, boss, _ = lab.ann_ws.agent("web"), lab.bob_fs.agent("boss"), lab.bob_gpu.agent("train")
    inbox = lab.bob_gpu.home / "inbox" / "train.jsonl"
    inbox.unlink(missing_ok=True)
    inbox.mkdir()
    assert "Is a directory" in refusal(boss, "train@bob.gpu")
    assert "bob.gpu: the request failed, and its owner can see why" in refusal(web, "train@bob.gpu")
    assert "Is a directory" not in refusal(web, "train@bob.gpu")


def test_two_people_who_wait_for_each_other_are_told(federation, lab):
    federation.start()
    web, train = lab.ann_ws.agent("web"), lab.bob_gpu.agent("train")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(train.run, "ask", "--wait", "1m", "web@ann.ws", "first")
        question = json.loads(web.ok("poll", "--json", "--wait", "1m"))["sotbus"]["id"]
        error = web.json("ask", "--wait", "20s", "train@bob.gpu", "second")["error"]
        web.ok("reply", question, "answer")
        assert error == "mutual_ask" or waiting.result()[0] == 75


@pytest.mark.promise("peer rights")
def test_the_host_of_ones_own_spoke_never_selects_a_colleague(federation):
    hub, ws = person(federation, "ann", "fs", "ws")
    bob = federation.site("bob.gpu")
    federation.start()
    web, _ = ws.agent("web"), bob.agent("train")
    gpu = add_spoke(federation, hub, "ann.gpu")
    stored = ws.base / "state" / "sotbus" / "spokes.json"
    until(lambda: stored.exists() and "ann.gpu" in stored.read_text())  # without a send or a list
    held.stop(hub, ws)
    federation.link(ws, bob, view=False)
    ws.process.end()
    held.start(ws)
    for name in ("train", "human"):
        refused = web.send(f"{name}@gpu")
        assert (refused["error"], refused["candidates"]) == ("ambiguous", [f"{name}@ann.gpu", f"{name}@bob.gpu"])

    held.start(hub)
    held.start(gpu)
    hub.until_links(up=True)
    ws.until_links(up=True)
    gpu.agent("train")
    assert addresses(web) == {"web", "train@ann.gpu", "train@bob.gpu"}
    assert web.send("train@GPU")["error"] == "ambiguous"
    hub.trust(ws, role="linked", allow=("send", "reply", "forward"), same_user=True)
    assert web.send("train@gpu")["error"] == "ambiguous"
    ws.trust(hub, role="hub", allow=(*TALK, "relayed"), default_route=True)
    assert web.send("train@gpu")["error"] == "ambiguous"
    assert bob.texts() == []

    peers_edit.remove(shared_files, hub.peers_file, "ann.gpu")
    hub.trust(ws, role="linked", allow=(*TALK, "forward"), same_user=True)
    assert web.send("train@gpu")["to"]["address"] == "train@bob.gpu"


@pytest.mark.slow
def test_a_hub_forwards_to_the_own_box_that_has_its_host_as_a_nickname(federation):
    hub, laptop, gpu = person(federation, "ann", "fs", "laptop", "gpu")
    federation.link(hub, federation.site("bob.gpu"))
    federation.start()
    writer, trainer = laptop.agent("writer"), gpu.agent("trainer")
    assert writer.send("trainer@gpu")["error"] == "ambiguous"
    entry = next(peer for peer in peers.read(hub.peers_file) if peer.name == gpu.name)
    peers_edit.put(shared_files, hub.peers_file, replace(entry, nickname="gpu"))
    hub.process.reload()
    assert writer.send("trainer@gpu")["to"]["address"] == "trainer@ann.gpu"
    assert len(trainer.mail()) == 1
