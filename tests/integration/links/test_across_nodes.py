"""Addresses and conversations between real nodes, through the command line."""

import json
import signal

import pytest
from support.agents import U
from support.federation import NFS4, TALK, converse
from support.http_client import HttpClient
from support.world import until


@pytest.fixture
def pair(federation):
    a, b = federation.site("ann.alpha"), federation.site("bob.beta")
    a.trust(b, nickname="bobs")
    b.trust(a, nickname="anns")
    federation.start()
    return a, b


@pytest.fixture
def star(federation):
    hub, left, right = (federation.site(f"ann.{host}") for host in ("hub", "left", "right"))
    federation.star(hub, left, right)
    federation.start()
    return hub, left, right


@pytest.mark.promise("resolution")
@pytest.mark.spec("X18", "X33", "X42", "X43", "X45")
def test_a_conversation_crosses_a_link_by_every_form_of_address(pair):
    a, b = pair
    asker, worker, guard = a.agent("asker"), b.agent("worker"), b.service("guard")
    for to in (worker.address, f"{worker.id}@bobs", "worker@BETA", "worker", worker.id):
        converse(asker, to, worker)
    assert asker.send("guard@bobs")["to"] == {"kind": "service", "address": guard.address, "live": True}


@pytest.mark.slow
@pytest.mark.spec("X39")
@pytest.mark.parametrize("to", ["@worker", "worker@right", "worker@ann.right"])
def test_two_spokes_converse_through_their_hub(star, to):
    hub, left, right = star
    converse(left.agent("asker"), to, right.agent("worker"))
    assert hub.texts() == []


def test_a_hub_and_a_spoke_converse_by_handle(star):
    hub, left, _ = star
    first, second = hub.agent("first"), left.agent("second")
    converse(first, "@second", second)
    converse(second, "@first", first)


@pytest.mark.slow
def test_each_box_that_files_an_offer_can_reply(star):
    hub, *spokes = star
    asker, holders = hub.agent("asker"), [spoke.agent("twin") for spoke in spokes]
    sent = asker.send("@twin", "who?", "--key", "k")
    for holder in holders:
        until(holder.mail)
        holder.ok("reply", sent["id"], holder.id)
    assert [line["msg"] for line in asker.mail()] == [holder.id for holder in holders]


@pytest.mark.slow
def test_a_refusal_by_another_node_does_not_use_up_the_id(pair):
    sender, _ = pair[0].agent("sender"), pair[1].agent("worker")
    assert sender.send("nobody@beta", "text", "--id", "m1")["error"] == "not_found"
    assert sender.send("worker@beta", "text", "--id", "m1")["outcome"] == "delivered"


@pytest.mark.slow
def test_boxes_on_one_comm_folder_converse_with_each_other_and_with_a_linked_box(federation):
    hub, one, two, far = (federation.site(f"ann.{host}") for host in ("hub", "one", "two", "far"))
    federation.star(hub, one, two, role="guest")
    far.more_config = hub.more_config
    hub.trust(far, role="linked", allow=(*TALK, "forward"), same_user=True)
    far.trust(hub, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)
    federation.share_folder(hub, dict.fromkeys((hub, one, two), NFS4))
    federation.start()
    boss, first, second, third = hub.agent("boss"), one.agent("first"), two.agent("second"), far.agent("third")
    for asker, to, responder in (
        (boss, "@first", first),
        (first, "boss", boss),
        (first, "@second", second),
        (third, "first", first),
        (third, "@second", second),
        (second, "@third", third),
    ):
        converse(asker, to, responder)
    rows = [json.loads(line) for line in first.ok("recipients", "--json").splitlines()]
    assert sorted(row["address"] for row in rows if row["kind"] == "handle") == [
        *(f"{name}@ann.hub" for name in ("boss", "first", "second")),
        "third@ann.far",
    ]
    for member in (first, third):
        for to in {json.loads(line)["to"] for line in member.ok("recipients", "--json").splitlines()}:
            assert member.send(to)["outcome"] == "delivered"
    hub.process.end()
    one.until_links(up=False)
    for to in ("second", "second@ann.one"):
        assert first.send(to)["outcome"] == "delivered"


def test_ask_waits_for_a_reply_from_another_node(star, tmp_path):
    _, left, right = star
    asker, worker = left.agent("asker"), right.agent("worker")
    asker.leave(tmp_path / "ended", tmp_path / "out", "ask", "worker@right", "ready?")
    (line,) = until(worker.mail)
    worker.ok("reply", line["sotbus"]["id"], "yes")
    assert until(lambda: (tmp_path / "ended").exists() and (tmp_path / "ended").read_text()) == "0"
    assert (tmp_path / "out").read_text().endswith(f"[worker · {worker.address}] yes\n")


@pytest.mark.slow
@pytest.mark.spec("X12")
def test_mail_shows_the_readers_nickname_as_it_is_now_and_stores_the_name(pair):
    a, b = pair
    sender, reader = a.agent("sender"), b.agent("reader")
    sender.send(reader.address, "hello")
    assert f"[sender · {sender.id}@anns] hello\n" in reader.ok("poll")
    assert reader.send(f"sender · {sender.id}@anns")["to"]["address"] == sender.address
    b.trust(a, nickname="other")
    assert reader.ok("log", "--from", f"{sender.id}@other").endswith(f"[sender · {sender.id}@other] hello")
    assert json.loads(reader.ok("log", "--json"))["message"]["sotbus"]["origin"]["node"] == "ann.alpha"


@pytest.mark.promise("resolution")
@pytest.mark.spec("X36", "X38")
def test_a_host_with_two_users_is_ambiguous_and_lists_both(federation):
    ann, bob = federation.site("ann.lab"), federation.site("bob.lab")
    federation.link(ann, bob)
    federation.start()
    sender, _ = ann.agent("sender"), bob.service("guard")
    refused = sender.send("guard@lab")
    assert (refused["error"], refused["candidates"]) == ("ambiguous", ["guard@ann.lab", "guard@bob.lab"])
    assert sender.send("guard@bob.lab")["outcome"] == "delivered"
    assert sender.send("guard@elsewhere")["error"] == "unknown_node"
    rows = map(json.loads, sender.ok("recipients", "--node", "lab", "--json").splitlines())
    listed = {row["address"] for row in rows if row["kind"] != "handle"}
    assert listed == {sender.address, "human@ann.lab", "guard@bob.lab", "human@bob.lab"}
    typed = sender.ok("recipients", "--node", "lab", "--name", "guard").split()[0]
    assert sender.send(typed)["to"]["address"] == "guard@bob.lab"
    assert sender.run("recipients", "--node", "lab")[2] == "ann.lab: ok\nbob.lab: ok\n"


@pytest.mark.slow
def test_an_entry_without_allow_changes_no_result(federation):
    a, b = federation.site("ann.alpha"), federation.site("bob.beta")
    federation.link(a, b, allow=None)
    federation.start()
    sender, _, _ = a.agent("sender"), a.service("guard"), b.service("guard")
    assert sender.send("guard")["to"]["address"] == "guard@ann.alpha"
    refused = sender.send("guard@bob.beta")
    assert (refused["error"], "sotbus link" in refused["hint"]) == ("unknown_node", True)
    a.trust(b, view=False)
    assert sender.send("guard@bob.beta")["error"] == "op_denied"
    assert b.texts() == []


@pytest.mark.promise("peer rights")
def test_each_right_is_needed(pair):
    a, b = pair
    sender, worker = a.agent("sender"), b.agent("worker")
    sent = sender.send(worker.address)
    a.trust(b, allow=("send", "list"))
    assert worker.json("reply", sent["id"], "no")["error"] == "op_denied"
    worker.ok("ack", sent["id"], "secret")
    assert "secret" not in sender.ok("message", sent["id"])
    b.trust(a, allow=("send",))
    refused = sender.send("worker")
    assert (refused["error"], refused["nodes"]) == ("unavailable", ["bob.beta"])
    assert sender.json("peers")["blocks_bare_names"] is True
    errors = sender.run("recipients")[2]
    assert ("bob.beta is not listed: " in errors, "unreachable" in errors) == (True, False)
    b.trust(a, allow=("list",))
    assert sender.send("worker")["error"] == "op_denied"
    assert (a.texts(), b.texts()) == ([], ["text"])


@pytest.mark.promise("peer rights")
def test_forwarding_needs_both_grants_and_replies_need_neither(star):
    hub, left, right = star
    asker, worker = left.agent("asker"), right.agent("worker")
    assert asker.send("worker@nowhere")["error"] == "unknown_node"
    hub.trust(left, role="linked")
    missed = asker.send("worker")
    assert (missed["error"], "worker@NODE" in missed["hint"]) == ("not_found", True)
    assert "'forward'" in asker.send(worker.address)["detail"]
    hub.trust(left, role="linked", allow=(*TALK, "forward"))
    right.trust(hub, role="hub")
    assert "'relayed'" in asker.send(worker.address)["detail"]
    assert right.texts() == []
    right.trust(hub, role="hub", allow=(*TALK, "relayed"))
    hub.trust(right, role="linked")
    left.trust(hub, role="hub", default_route=True)
    converse(asker, "worker@right", worker)


@pytest.mark.promise("peer rights")
def test_targets_hide_everybody_else_and_do_not_limit_replies(pair):
    a, b = pair
    sender, hidden, shown = a.agent("sender"), b.agent("hidden"), b.agent("shown")
    imitator, parked = b.agent(label="backup"), b.agent(conversation=U)
    b.service("guard")
    b.service("down").end()
    parked.end()
    b.trust(a, targets=("Guard", "backup", "@shown"))
    for name in ("guard", "shown", shown.id):
        assert sender.send(f"{name}@beta")["outcome"] == "delivered"
    for name in ("hidden", hidden.id, "backup", imitator.id, "down", U, "nobody"):
        refused = sender.send(f"{name}@beta")
        assert (refused["error"], refused["detail"]) == ("not_found", f"bob.beta: unknown recipient {name}")
        assert sender.send(name)["error"] == "not_found"
    listed = sender.ok("recipients", "--node", "bobs").splitlines()
    assert [line.split()[0] for line in listed] == ["guard@bobs", "shown@bobs"]
    converse(hidden, sender.address, sender)


@pytest.mark.slow
def test_namesakes_on_different_nodes_share_no_mute_rate_key_or_id(federation):
    a, b, c = (federation.site(name) for name in ("ann.alpha", "bob.beta", "cy.gamma"))
    federation.link(a, c)
    federation.link(b, c)
    c.more_config = "[limits]\nsender_per_min = 4\n"
    federation.start()
    guards, reader = [site.service("guard") for site in (a, b, c)], c.agent("reader")
    for guard in guards:
        for _ in range(2):
            assert guard.send(reader.address, guard.address, "--key", "k", "--id", "m1")["id"] == "m1"
    lines = reader.mail()
    assert [line["msg"] for line in lines] == [guard.address for guard in guards]
    assert len({line["sotbus"]["id"] for line in lines}) == 3
    reader.ok("reply", lines[0]["sotbus"]["id"], "for the first")
    assert guards[0].json("message", "m1")["state"] == "replied"
    assert guards[1].json("message", "m1")["state"] == "shown"
    assert [line["sotbus"]["re"] for line in guards[0].mail()] == ["m1"]
    assert reader.ok("mute", "guard@alpha") == "muted guard@ann.alpha"
    assert [guard.send(reader.address).get("error") for guard in guards] == ["op_denied", None, None]
    reader.ok("unmute", "guard@alpha")
    until(lambda: guards[1].send(reader.address).get("error") == "rate_limited")
    assert guards[0].send(reader.address)["outcome"] == "delivered"


@pytest.mark.slow
def test_mail_from_a_namesake_is_unread(pair):
    here, there = (site.service("guard") for site in pair)
    here.send("guard@beta")
    assert there.run("unread")[1].split()[0] == "1"


@pytest.mark.slow
def test_a_mute_also_stops_attested_mail_for_a_handle_from_another_box(star):
    _, left, right = star
    noisy, reader = left.agent("noisy"), right.agent("reader")
    reader.ok("mute", f"noisy · {noisy.address}")
    refused = noisy.send("@reader", "text", "--key", "k")
    assert (refused["detail"], refused.get("outcome_unknown")) == (
        "the recipient has muted you; nothing was filed",
        None,
    )
    assert "nobody@NODE" in reader.run("mute", "nobody")[2]
    assert "muted" in noisy.send("reader@right")["detail"]
    assert right.texts() == []


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_reply_finds_its_way_after_every_node_was_killed(star, federation):
    _, left, right = star
    asker, worker = left.agent("asker"), right.agent("worker")
    sent = asker.send("worker@right")
    for site in star:
        site.process.end(signal.SIGKILL)
    federation.start()
    worker.ok("reply", sent["id"], "still here")
    assert [line["msg"] for line in asker.mail()] == ["still here"]


def test_a_node_that_is_down_is_a_certain_failure_and_is_named(pair):
    a, b = pair
    sender, worker = a.agent("sender"), b.agent("worker")
    sent = sender.send("worker@beta", "first", "--key", "k")
    a.until_listed(b)
    sender.ok("resolve", "worker")
    b.process.end()
    a.until_links(up=False)
    refused = sender.send(worker.address, "second", "--no-hold")
    assert (refused["error"], refused.get("outcome_unknown")) == ("unavailable", None)
    assert sender.send("worker@beta", "first", "--key", "k") == sent
    receipt = sender.json("message", sent["id"])
    assert (receipt["address"], [fact["state"] for fact in receipt["facts"]]) == (
        "worker@bob.beta",
        ["filed", "unknown"],
    )
    refused = sender.send("worker")
    assert (refused["nodes"], "worker@bob.beta" in refused["hint"]) == (["bob.beta"], True)
    peer = sender.json("peers")
    assert (peer["state"], peer["blocks_bare_names"]) == ("down", False)
    assert "bob.beta is down" in a.command("doctor").stdout
    with open(a.peers_file, "a") as file:
        file.write("colour = true\n")
    assert "has no key 'colour'" in a.command("doctor").stdout


def test_scripts_of_another_node_are_not_limited_like_http_senders(federation):
    a, b = federation.site("ann.alpha"), federation.site("bob.beta")
    federation.link(a, b)
    b.more_config = "[limits]\nanonymous_per_min = 1\n"
    federation.start()
    worker = b.agent("worker")
    assert [a.command("send", "--from", "task", "worker@beta", "done").returncode for _ in range(2)] == [0, 0]
    assert worker.ok("poll").count("[task · anon@ann.alpha] done") == 2


@pytest.mark.slow
def test_http_lists_each_nodes_status_and_keeps_a_reply_for_an_anonymous_sender(federation):
    a, b, c = (federation.site(name) for name in ("ann.alpha", "bob.beta", "cy.gamma"))
    federation.link(a, b)
    a.trust(c)
    c.trust(a, allow=())
    a.more_config = "[http]\nsocket = true\n"
    federation.start()
    worker, client = b.agent("worker"), HttpClient(str(a.socket.parent / "http.sock"))
    listed = client.get("/v1/recipients").body
    assert [(one["node"], one["status"]) for one in listed["nodes"]] == [
        ("ann.alpha", "ok"),
        ("bob.beta", "ok"),
        ("cy.gamma", "unreachable"),
    ]
    refused = client.post("/v1/messages", {"to": "worker", "text": "x"})
    assert (refused.status, refused.body["nodes"]) == (503, ["cy.gamma"])
    sent = client.post("/v1/messages", {"to": "worker@beta", "text": "x", "from": "ci"}).body
    assert "[ci · anon@ann.alpha] x" in worker.ok("poll")
    worker.ok("reply", sent["id"], "done")
    replies = client.get(f"/v1/messages/{sent['id']}/replies").body["replies"]
    assert [(one["from"], one["text"]) for one in replies] == [(f"worker · {worker.address}", "done")]


def test_resolve_shows_who_was_asked_and_the_rule(pair):
    a, b = pair
    asker = a.agent(label="guard")
    b.service("guard")
    assert asker.ok("resolve", "guard").splitlines() == [
        f"ann.alpha: instance {asker.id} (live)",
        "bob.beta: service guard (live)",
        "rule: services come first",
        "-> guard@bob.beta",
    ]
    assert asker.json("resolve", "guard@bobs")["destination"]["kind"] == "service"
    assert asker.json("resolve", "nobody@bobs")["error"] == "not_found"


def test_peers_shows_both_directions(pair):
    a, b = pair
    b.trust(a, allow=("send", "list"))
    lines = a.command("peers").stdout.splitlines()
    assert lines[0].startswith("bob.beta (bobs): up, sotbus ")
    assert lines[1:] == [
        "  role        peer",
        "  its rights  send, reply, list",
        "  our rights  send, list",
        "  bare names  looked up there",
    ]
