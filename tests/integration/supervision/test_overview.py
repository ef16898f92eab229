"""What the node reports for ``sotbus top``, with real nodes and hooks."""

import json

import psutil
import pytest
from support.agent_world import conversation
from support.world import until

from sotbus.client.node import NodeClient
from sotbus.node.handlers import overview as events
from sotbus.wire.operations import OverviewRequest


def overview(box):
    done = box.command("top", "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def row(box, **wanted):
    """The one session with these fields, once there is one."""
    (found,) = until(lambda: [one for one in overview(box)["sessions"] if wanted.items() <= one.items()])
    return found


@pytest.mark.slow_variants
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_an_agent_is_followed_through_its_turn_and_its_mail(desk, harness):
    nodes, agent = desk.nodes, getattr(desk, harness)(conversation(1))
    handle = row(nodes, id=conversation(1), harness=harness, state="idle")["handle"]
    agent.begin_turn()
    agent.run("status", "working", "migrating")
    row(nodes, handle=handle, state="working", summary="migrating")
    assert desk.send(f"@{handle}", "plain") == desk.send(conversation(1), "addressed") == "delivered"
    assert row(nodes, handle=handle, unread=2, why="not woken: working")["oldest_s"] >= 0
    agent.run("status", "blocked", "may I?")
    row(nodes, handle=handle, state="blocked", summary="may I?", why="not woken: waiting for user input")
    assert sorted(agent.poll()) == ["addressed", "plain"]
    assert not {"unread", "why", "oldest_s"} & row(nodes, handle=handle).keys()


@pytest.mark.quick
def test_claude_works_again_as_soon_as_its_dialog_is_answered(desk):
    agent = desk.claude(conversation(1))
    agent.begin_turn()
    agent.hook("blocked")
    agent.show(busy=True, status="waiting")
    desk.send(conversation(1), "hello")
    row(desk.nodes, id=conversation(1), state="blocked", why="not woken: waiting for user input")
    agent.show(busy=True)
    row(desk.nodes, id=conversation(1), state="working", why="not woken: working")


@pytest.mark.never_rerun
def test_a_stopped_agent_is_suspended_and_is_woken_once_it_continues(desk):
    nodes, agent = desk.nodes, desk.claude(conversation(1))
    handle = row(nodes, id=conversation(1), state="idle")["handle"]
    process = psutil.Process(nodes.registry()["agents"][handle]["pid"])
    process.suspend()
    try:
        row(nodes, handle=handle, state="suspended")
        desk.send(conversation(1), "hello")
        assert "fg" in row(nodes, handle=handle, unread=1, why="its process is suspended")["hint"]
        assert " suspended " in nodes.command("top", "--once").stdout
        nodes.command("pause", handle)
        assert "fg" in row(nodes, handle=handle, paused="manual", why="its process is suspended")["hint"]
        nodes.command("resume", handle)
    finally:
        process.resume()
    agent.expect_wake()
    row(nodes, handle=handle, why="woken just now, but has not read its mail")


def test_each_reason_for_unread_mail_is_named(desk):
    nodes = desk.nodes
    woken, quiet, closed = (desk.claude(conversation(n), f"p{n}") for n in (1, 2, 3))
    desk.claude(conversation(4), "p4", lost=["wait"])
    desk.claude(conversation(5), "p5").exit()
    closed.exit()
    assert desk.sender.run("send", "--quiet", quiet.conversation, "no hurry")[0] == 0
    assert [desk.send(conversation(n), "hello") for n in (1, 3, 4)] == ["delivered", "queued", "delivered"]
    woken.expect_wake()
    row(nodes, id=conversation(1), why="woken just now, but has not read its mail")
    row(nodes, id=conversation(2), why="not woken: quiet or expired mail")
    assert "resumed" in row(nodes, id=conversation(3), state="parked", unread=1, label="p3-vm")["why"]
    assert until(lambda: row(nodes, id=conversation(4), unread=1).get("hint"))
    assert conversation(5) not in json.dumps(overview(nodes)), "a closed conversation without mail is left out"


def test_the_age_is_that_of_the_oldest_unread_message(nodes):
    nodes.serve()
    nodes.join("bob")
    lines = [("", "2020-01-01T00:00:00Z"), ("bob", "2021-01-01T00:00:00Z"), ("bob", "2022-01-01T00:00:00Z")]
    for to, ts in lines:
        with nodes.inbox("bob").open("a") as file:
            file.write(json.dumps({"from": "ann", "to": to, "repo": "r", "msg": "hi", "ts": ts}) + "\n")
        found = row(nodes, handle="bob")
    since_2021 = nodes.client("bob").clock() - 1609459200
    assert (found["unread"], found["oldest_s"]) == (2, pytest.approx(since_2021, abs=86_400))


@pytest.mark.never_rerun
def test_traffic_counts_each_message_once_by_any_route(linked):
    here, there = linked
    ann, bob, _ = here.agent("ann"), here.agent("bob"), there.agent("far")
    before = overview(here)["messages"]
    ann.ok("send", "@bob", "without the node")
    ann.ok("send", "--key", "k", "@bob", "through the node")
    ann.ok("send", bob.id, "to an ID")
    ann.ok("send", "far@gpu", "over the link")
    assert overview(here)["messages"] == before + 4
    bob.mail()
    assert overview(here)["messages"] == before + 4


@pytest.mark.slow
def test_other_boxes_show_state_and_harness_but_no_summary_and_a_lost_link_has_a_remedy(federation):
    here, there, private = (federation.site(name) for name in ("ann.vm", "ann.gpu", "eve.lab"))
    federation.star(here, there)
    federation.link(here, private, allow=("send",))
    federation.start()
    far, _ = there.agent("far", harness="pi"), there.service("builds")
    far.ok("status", "blocked", "a secret")
    private.agent("hidden")
    assert row(here, handle="far", state="blocked") == {
        "kind": "instance", "address": far.address, "id": far.id, "box": "gpu",
        "handle": "far", "label": "far", "harness": "pi", "state": "blocked",
        "status": {"obstacle": "unwakeable", "text": "cannot be woken"},
        "unread": 0, "hint": "sotbus on gpu doctor",
    }  # fmt: skip
    found = overview(here)
    assert [one["label"] for one in found["sessions"]] == ["human", "human", "builds", "far"]
    assert [link["round_trip_s"] > 0 for link in found["links"]] == [True, True]
    assert [(one["subject"], one["detail"][:19]) for one in found["events"]] == [("eve.lab", "sessions not listed")]
    there.process.end()
    here.until_links("ann.gpu", up=False)
    down = overview(here)["events"][0]
    assert (down["subject"], down["detail"][:9], "doctor" in down["hint"]) == ("ann.gpu", "link down", True)
    assert "ann.gpu DOWN, eve.lab up" in here.command("top", "--once").stdout


@pytest.mark.slow
def test_failures_are_counted_bounded_and_never_hold_the_text(linked):
    site, _ = linked
    ann = site.agent("ann")
    for _ in range(3):
        ann.send("nobody", "top secret")
    ann.json("reply", "01ARZ3NDEKTSV4RRFFQ69G5FAV", "top secret")
    reply, send = found = overview(site)["events"]
    assert (send["subject"], send["code"], send["count"]) == ("ann -> nobody", "not_found", 3)
    assert reply["subject"].endswith("-> re:01ARZ3NDEKTSV4RRFFQ69G5FAV")
    assert all(one["hint"] for one in found)
    assert "top secret" not in json.dumps(found)
    with site.wire() as wire:
        wire.greet()
        for number in range(events.KEPT + 5):
            wire.ask("comm.file", {"from": "ann", "to": f"gone{number}", "text": "x"})
    assert len(overview(site)["events"]) == events.KEPT


def test_a_notice_is_shown_only_to_someone_who_is_watching(nodes):
    nodes.serve()
    with nodes.wire() as wire:
        wire.greet().ask("agent.send", {"text": "unwatched"})
        assert overview(nodes)["events"] == []
        wire.ask("agent.send", {"title": "Build", "text": "done"})
    assert [(one["code"], one["detail"]) for one in overview(nodes)["events"]] == [("notice", "Build: done")]


def test_sessions_that_do_not_fit_one_response_come_in_pages(nodes):
    nodes.serve()
    nodes.join("first")
    entry = {key: nodes.registry()["agents"]["first"][key] for key in ("host", "last_seen")} | {"summary": "é" * 5000}
    agents = {f"other{number}": entry for number in range(800)}
    nodes.client("first").registry.update(lambda document: document["agents"].update(agents) or True, 10)
    assert {one["handle"] for one in overview(nodes)["sessions"] if one["kind"] != "service"} == {"first", *agents}

    node = NodeClient({}, "vm", socket=str(nodes.socket))
    pages = [node.call(OverviewRequest(0))]
    nodes.client("first").registry.update(lambda document: document["agents"].clear() or True, 10)
    while pages[-1].more:  # the later pages are not built anew
        pages.append(node.call(OverviewRequest(sum(len(page.sessions) for page in pages))))
    assert {row.handle for page in pages for row in page.sessions} >= agents.keys()


@pytest.mark.never_rerun
def test_once_prints_plain_text_and_needs_no_textual(linked, tmp_path):
    site, _ = linked
    site.agent("ann")
    site.amend("ann", summary="[bold]a\x1b[2J\nb\ud800")
    service = site.agent()
    service.ok("service", "register", "builds")
    site.agent("bob").send("builds")
    service.end()
    (tmp_path / "textual.py").write_text("raise ModuleNotFoundError(name='textual')")
    done = site.command("top", env={"PYTHONPATH": str(tmp_path)})
    assert done.returncode == 0, done.stderr
    needs, _, title, _, heading, down, why, hint, ann, *_ = done.stdout.splitlines()
    assert needs == "Nothing needs you on your 2 boxes."
    assert title == "ann.vm: 2 sessions, 1 service: 0 working, 0 blocked, 1 with unread mail"
    assert heading.split() == ["NAME", "BOX", "HARNESS", "STATE", "UNREAD", "OLDEST", "SUMMARY"]
    assert (down.split()[:5], why) == (["builds", "vm", "service", "down", "1"], "    the service is down")
    assert "start the service" in hint
    assert ann.split() == ["@ann", "vm", "claude", "idle", "0", r"[bold]a\x1b[2J\x0ab\ud800"]


@pytest.mark.parametrize(
    ("words", "status", "error"),
    [
        (["--once"], 1, "the node is not running\nhint: "),
        (["--every", "0"], 2, "--every"),
        (["--name", "a b"], 1, "a b"),
    ],
)
def test_problems_are_reported_before_the_screen_opens(nodes, words, status, error):
    done = nodes.command("top", *words)
    assert (done.returncode, done.stdout) == (status, "")
    assert error in done.stderr
