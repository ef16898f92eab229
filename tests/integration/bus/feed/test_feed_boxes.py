"""``sotbus human feed`` over several boxes: each message once, each missing box by name, and no gap after an outage."""

import json
import signal
import time
from functools import partial

import psutil
import pytest
from support import held
from support.federation import NFS4, TALK
from support.feed import append_plain, exchange, feed, following, notes, said, texts
from support.world import until
from support.zmq_ends import reserved

from sotbus.bus.feed.box_feed import PIECE_CHARACTERS, read_events
from sotbus.client.node import NodeClient
from sotbus.errors import SotbusError
from sotbus.node.handlers.feed_workers import PAGE_BYTES
from sotbus.wire.feed import FeedQuery, FeedRequest
from sotbus.wire.message import stamp


@pytest.fixture
def boxes(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(desk, gpu)
    federation.start()
    return desk, gpu


@pytest.fixture
def lab(federation):
    """A hub and its two spokes."""
    hub, gpu, laptop = map(federation.site, ("ann.hub", "ann.gpu", "ann.laptop"))
    federation.star(hub, gpu, laptop)
    federation.start()
    return hub, gpu, laptop


def rows(site, *words):
    return [json.loads(line) for line in feed(site, "--json", *words).splitlines()]


def workers(site):
    """The processes that search a box's mail."""
    return psutil.Process(site.process.pid).children()


def ask_node(site, request):
    return NodeClient({}, site.host, socket=str(site.socket)).call(request)


def test_every_box_shows_all_mail_once_under_its_own_names(lab):
    hub, gpu, laptop = lab
    api, train, web = hub.agent("api"), gpu.agent("train"), laptop.agent("web")
    _, answer = exchange(web, "train@gpu", train, "ready?", "loss is nan")
    train.send("train", "local")
    api.send("train@gpu", "from the hub")
    train.send("human@hub", "for you")

    assert said(laptop) == [
        "web -> train@gpu ready?",
        "train@gpu -> web loss is nan",
        "train@gpu -> train@gpu local",
        "api@hub -> train@gpu from the hub",
        "train@gpu -> human@hub for you",
    ]
    assert said(gpu)[:3] == ["web@laptop -> train ready?", "train -> web@laptop loss is nan", "train -> train local"]
    assert [row["id"] for row in rows(hub)] == [row["id"] for row in rows(gpu)]
    assert [row["node"] for row in rows(laptop)] == ["ann.gpu", "ann.laptop", "ann.gpu", "ann.gpu", "ann.hub"]
    assert texts(hub, "--grep", "nan") == ["loss is nan"]
    assert texts(hub, "--thread", answer[-7:]) == texts(hub, "web") == ["ready?", "loss is nan"]
    assert texts(laptop, "--from", "api@hub") == ["from the hub"]
    assert texts(laptop, "-n", "2") == ["from the hub", "for you"]


def test_a_thread_whose_first_id_the_sender_chose_is_whole_on_each_box(boxes):
    desk, gpu = boxes
    web, train = desk.agent("web"), gpu.agent("train")
    web.send("train@gpu", "q", "--id", "my-own-id")
    answer = train.json("reply", train.mail()[0]["sotbus"]["id"], "a")["id"]
    for site in boxes:
        assert [row["id"] for row in rows(site)] == ["my-own-id", answer]
        assert texts(site, "--thread", "my-own-id") == texts(site, "--thread", answer) == ["q", "a"]


def test_mail_for_the_persons_inbox_on_another_box_shows_once(federation):
    hub, gpu, laptop = map(federation.site, ("ann.hub", "ann.gpu", "ann.laptop"))
    federation.star(hub, gpu, laptop)
    for site in (hub, gpu):
        site.more_config += '[human]\ninbox = "human@laptop"\n'
    federation.start()
    train = gpu.agent("train")
    question = train.send("human", "may I?")["id"]
    assert laptop.command("human", "reply", question, "yes").returncode == 0
    assert hub.command("human", "send", "train@gpu", "go on").returncode == 0
    assert texts(hub) == texts(gpu) == texts(laptop) == ["may I?", "yes", "go on"]


def test_node_narrows_the_feed(lab):
    hub, gpu, laptop = lab
    for site in lab:
        site.agent(f"on-{site.host}").send(f"on-{site.host}", site.host)
    for site in lab:
        assert texts(laptop, "--node", site.host) == texts(hub, "--node", site.name) == [site.host]
    assert gpu.command("on", "gpu", "human", "feed").stdout == feed(gpu, "--node", "gpu")
    done = gpu.command("human", "feed", "--node", "lapotp")
    assert (done.returncode, done.stdout, "laptop" in done.stderr) == (1, "", True), done


def test_each_copy_of_a_message_to_many_and_each_plain_message_shows_once(lab):
    hub, gpu, laptop = lab
    _, _, web = hub.agent("api"), gpu.agent("train"), laptop.agent("web")
    web.ok("send", "--all", "to all")
    web.ok("send", "@train", "by handle")
    web.ok("comm", "send", "@api", "plain")
    for site in lab:
        assert sorted(texts(site)) == ["by handle", "plain", "to all", "to all"]


def test_a_box_that_is_down_is_named_and_the_others_are_shown(lab):
    hub, gpu, laptop = lab
    for site in lab:
        site.agent(f"on-{site.host}").send(f"on-{site.host}", site.host)
    held.stop(gpu, hub)
    done = laptop.command("human", "feed", "--json")
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 2)
    assert "not included: gpu" in done.stderr
    assert "hint: " in done.stderr
    done = laptop.command("human", "feed", "--node", "gpu")
    assert (done.returncode != 0, done.stdout, "gpu is unreachable" in done.stderr) == (True, "", True), done

    held.stop(hub, laptop)
    done = laptop.command("human", "feed")
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 1)
    assert "not included: gpu, hub" in done.stderr


def test_a_box_without_the_right_gives_no_mail_and_the_remedy_works(boxes):
    desk, gpu = boxes
    gpu.agent("train").send("train", "private")
    gpu.trust(desk, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)
    done = desk.command("human", "feed")
    assert (done.returncode, done.stdout) == (0, "No messages.\n")
    assert "run 'sotbus on gpu keys trust ann.desk --allow +oversee'" in done.stderr
    assert gpu.command("keys", "trust", "ann.desk", "--allow", "+oversee").returncode == 0
    until(lambda: texts(desk) == ["private"])


def test_in_a_shared_home_nothing_shows_twice(federation):
    hub, one, two = map(federation.site, ("ann.hub", "ann.one", "ann.two"))
    federation.star(hub, one, two, role="guest")
    federation.share_folder(hub, {one: NFS4, two: NFS4})
    federation.start()
    api, web, train = hub.agent("api"), one.agent("web"), two.agent("train")
    api.send("api", "first")
    with following(two) as seen:
        exchange(web, "train@two", train, "q", "a")
        web.send("api", "by name")
        web.ok("comm", "send", "@train", "plain")
        web.ok("comm", "send", "@train", "plain")
        for agent, name in ((api, "api"), (web, "web"), (train, "train")):
            agent.send(agent.id, f"last of {name}")
        expected = ["a", "by name", "first", "last of api", "last of train", "last of web", "plain", "plain", "q"]
        until(lambda: set(seen()) == set(expected))
        assert sorted(seen()) == expected
    for site in (hub, one, two):
        assert sorted(texts(site)) == expected
    assert said(hub, "--grep", "^q$") == ["web@one -> train@two q"]


def test_text_and_damaged_lines_of_another_box_stay_text(boxes):
    desk, gpu = boxes
    gpu.agent("train")
    odd = "\x1b[2J\u202e"
    lines = [
        {"from": odd, "msg": f"a\n09:00  AAAAAAA  human -> web  {odd}", "ts": odd},
        {"from": 5, "msg": ["x"], "ts": 7},
        {"msg": "b", "sotbus": {"origin": {"id": odd, "node": [], "label": 3}, "id": odd, "re": odd, "topic": 4}},
        {"msg": "c", "sotbus": {"origin": {}, "id": 4, "written": 5, "thread": {}, "error": "x"}},
    ]
    gpu.inbox("train").write_text("".join(json.dumps(line) + "\n" for line in lines) + "damaged\n")
    for words in ((), ("--grep", ".")):
        shown = feed(desk, *words)
        assert shown.count("-> train@gpu") == len(lines)
        assert "\n    09:00  AAAAAAA" in shown
        assert shown.replace("\n", "").isprintable()
        assert feed(desk, "--json", *words).isascii()


def test_a_box_filters_its_own_mail_and_answers_in_bounded_pages(boxes):
    desk, gpu = boxes
    gpu.agent("train")
    sent = [*map(str, range(2500)), "é" * PAGE_BYTES, "last"]
    append_plain(gpu, "train", sent)
    assert texts(desk, "--all") == sent

    pages = [ask_node(gpu, FeedRequest(json.dumps(FeedQuery())))]
    while pages[-1].search:
        pages.append(ask_node(gpu, FeedRequest(search=pages[-1].search)))
    assert max(len(page.text) for page in pages) <= PAGE_BYTES < sum(len(page.text) for page in pages)
    events = read_events(partial(ask_node, gpu), FeedQuery(grep="^last$"))
    assert [event.row.message.text for event in events if event.row] == ["last"]
    until(lambda: not workers(gpu))


@pytest.mark.parametrize(
    "sent",
    [
        FeedRequest("["),
        FeedRequest(json.dumps(FeedQuery(grep="("))),
        FeedRequest(json.dumps(FeedQuery(most=0))),
        FeedRequest(search="unknown"),
    ],
    ids=["json", "pattern", "count", "token"],
)
def test_a_bad_query_is_refused(federation, sent):
    site = federation.site("ann.desk")
    federation.start()
    with pytest.raises(SotbusError, match=r"^feed: |has ended"):
        ask_node(site, sent)


@pytest.mark.slow
def test_a_catastrophic_pattern_ends_its_search_and_the_node_serves_meanwhile(boxes):
    desk, gpu = boxes
    web, train = desk.agent("web"), gpu.agent("train")
    web.send("web", "aa")
    train.send("train", "a" * 60 + "!")
    with following(desk, "--grep", "^(a|aa)+$") as seen:
        assert seen() == ["aa"]
        assert "not included: gpu (ann.gpu: the pattern takes too long" in notes(desk)
        assert "simpler pattern" in notes(desk)
        assert not workers(gpu)
    done = desk.command("human", "feed", "--grep", "^(a|aa)+$")
    assert (done.returncode, "simpler pattern" in done.stderr, done.stdout.count("\n")) == (1, True, 1), done

    web.leave(desk.base / "ended", desk.base / "errors", "human", "feed", "--node", "gpu", "--grep", "^(a|aa)+$")
    (worker,) = until(lambda: workers(gpu))
    assert web.send("train@gpu", "meanwhile")["outcome"] == "delivered"
    gpu.process.end(signal.SIGKILL)
    until(lambda: not worker.is_running() or worker.status() == psutil.STATUS_ZOMBIE)


@pytest.mark.slow_variants
@pytest.mark.parametrize("stopped", ["gpu", "hub", "laptop"])
def test_follow_outlasts_the_restart_of_any_node_on_the_way(lab, stopped):
    hub, gpu, laptop = lab
    site = next(site for site in lab if site.host == stopped)
    train, web = gpu.agent("train"), laptop.agent("web")
    train.send("train", "past")
    with following(laptop) as seen:
        exchange(web, "train@gpu", train, "q1", "a1")
        train.send("train", "before")
        until(lambda: "before" in seen())
        site.process.end(signal.SIGKILL)
        until(lambda: "not included: gpu" in notes(laptop))
        train.ok("comm", "send", "@train", "during")
        held.start(site)
        until(lambda: "gpu is included again" in notes(laptop))
        hub.until_links(up=True)
        exchange(web, "train@gpu", train, "q2", "a2")
        train.send("train", "after")
        until(lambda: "after" in seen())
        assert sorted(seen()) == sorted(["past", "q1", "a1", "before", "during", "q2", "a2", "after"])


@pytest.mark.slow
@pytest.mark.parametrize("was_reached", [True, False])
def test_follow_gives_all_mail_of_a_box_that_returns_with_a_slow_clock(boxes, was_reached):
    desk, gpu = boxes
    web, train = desk.agent("web"), gpu.agent("train")
    web.send("web", "first")
    append_plain(gpu, "train", ["left out"])

    def ask_from_script(text):
        asked = json.loads(gpu.command("send", "--json", "--from", "cron", "train", text).stdout)["id"]
        train.ok("reply", asked, f"re {text}")

    if was_reached:
        ask_from_script("past")
    else:
        held.stop(gpu, desk)
    with following(desk, "-n", "1") as seen:
        before = seen()
        if was_reached:
            held.stop(gpu, desk)
        until(lambda: "not included: gpu" in notes(desk))
        gpu.more_environ |= {"TEST_CLOCK_AHEAD_S": "-300", "TEST_COLD": "1"}
        if was_reached:
            append_plain(gpu, "train", ["during"], stamp(time.time() - 300))
        held.start(gpu)
        ask_from_script("later")
        expected = ["during"] * was_reached + ["later", "re later"]
        until(lambda: "re later" in seen())
        assert seen() == before + expected


def test_a_position_may_be_longer_than_a_request(federation):
    site = federation.site("ann.desk")
    federation.start()
    site.agent("api")
    append_plain(site, "api", ["old"])
    ask, query = partial(ask_node, site), FeedQuery(follows=True)
    position = next(event.position for event in read_events(ask, query) if event.mark)
    append_plain(site, "api", ["new"])
    gone = {f"handle/{number:0100}": [1, 1, 0, None] for number in range(PIECE_CHARACTERS // 25)}
    assert next(read_events(ask, query, gone | position)).row.message.text == "new"


def test_follow_shows_held_mail_once_when_its_link_returns(boxes):
    desk, gpu = boxes
    web, train = desk.agent("web"), gpu.agent("train")
    web.send("train@gpu", "past")
    entry = {"role": "linked", "allow": (*TALK, "forward", "oversee"), "same_user": True}
    with following(desk) as seen, reserved() as nowhere:
        desk.trust(gpu, address=nowhere, **entry)
        gpu.until_links(up=False)
        assert web.send("train@gpu", "held here")["outcome"] == "held"
        assert train.send("web@desk", "held there")["outcome"] == "held"
        until(lambda: "held here" in seen())
        desk.trust(gpu, **entry)
        held.until_drained(desk)
        held.until_drained(gpu)
        train.send("train", "after")
        until(lambda: "after" in seen())
        assert sorted(seen()) == ["after", "held here", "held there", "past"]


def test_follow_takes_in_a_box_that_was_down_and_one_that_is_linked_later(federation):
    desk, gpu, late = map(federation.site, ("ann.desk", "ann.gpu", "ann.late"))
    federation.star(desk, gpu)
    federation.start()
    gpu.agent("train")
    append_plain(gpu, "train", ["old"])
    held.stop(gpu, desk)
    desk.agent("web").send("web", "first")
    with following(desk, "--all") as seen:
        assert "not included: gpu" in notes(desk)
        held.start(gpu)
        until(lambda: "old" in seen())
        federation.link(desk, late, allow=(*TALK, "oversee"), same_user=True)
        late.agent("new").send("new", "linked later")
        until(lambda: "linked later" in seen())
        assert seen() == ["first", "old", "linked later"]
