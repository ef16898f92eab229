"""``sotbus human feed``: the owner reads what a box has filed or sent away, by the names that people know."""

import json
import os
import re

import pytest
from support import held
from support.agents import U, V
from support.federation import NFS4
from support.feed import exchange, feed, following, said, texts
from support.subagents import Parent
from support.world import until


@pytest.fixture
def site(federation):
    made = federation.site("ann.desk")
    federation.start()
    return made


@pytest.fixture
def boxes(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(desk, gpu)
    federation.start()
    return desk, gpu


@pytest.mark.quick
def test_the_owner_reads_a_conversation_across_boxes_by_name(boxes):
    desk, gpu = boxes
    web, api, train = desk.agent("web"), desk.agent("api"), gpu.agent("train")
    question, answer = exchange(web, "api", api, "which port?", "8080")
    exchange(web, "train@gpu", train, "ready?", "not yet")
    api.end()

    lines = feed(desk, "--since", "8h").splitlines()
    assert re.fullmatch(rf"\d\d:\d\d  {question[-7:]}  web -> api        which port\?", lines[0])
    assert said(desk) == [
        "web -> api which port?",
        "api -> web 8080",
        "web -> train@gpu ready?",
        "train@gpu -> web not yet",
    ]
    assert said(gpu, "--node", "gpu") == ["web@desk -> train ready?", "train -> web@desk not yet"]
    assert texts(desk, "api", "--grep", "8080") == ["8080"]
    assert texts(desk, "--thread", answer[-7:].lower()) == ["which port?", "8080"]
    assert texts(desk, "train@gpu") == texts(desk, "train") == ["ready?", "not yet"]
    assert texts(desk, "--from", "web") == ["which port?", "ready?"]
    assert [line["msg"] for line in web.mail()] == ["8080", "not yet"]


def test_a_name_selects_all_its_conversations_even_those_that_the_node_has_forgotten(site):
    api = site.agent("api")
    for day in ("monday", "tuesday"):
        web = site.agent("web")
        exchange(web, "api", api, f"ask {day}", f"answer {day}")
        web.ok("leave")
        web.end()
    api.send("human", "unrelated")
    expected = ["ask monday", "answer monday", "ask tuesday", "answer tuesday"]
    assert texts(site, "web") == expected
    site.process.end()
    held.sql(site, "DELETE FROM instances")
    done = site.command("human", "feed", "web")
    assert (done.returncode, done.stdout.count("api -> web"), "until the node answers" in done.stderr) == (0, 2, True)


def test_a_reply_that_an_older_node_filed_has_its_name_too(site):
    web, api = site.agent("web"), site.agent("api")
    exchange(web, "api", api, "q", "a")
    path = site.base / f"state/sotbus/mail/instance/{web.id}.jsonl"
    assert ',"to_name":"web"' in path.read_text()
    path.write_text(path.read_text().replace(',"to_name":"web"', ""))
    assert said(site, "web") == ["web -> api q", "api -> web a"]


def test_a_label_selects_what_its_session_got_under_its_handle(site):
    web, api = site.agent("web"), site.agent("api")
    exchange(web, "api", api, "before", "yes")
    api.ok("register", "--label", "code review")
    exchange(web, "api", api, "after", "no")
    assert (
        said(site, "code review")
        == said(site, "api")
        == [
            "web -> api before",
            "api -> web yes",
            "web -> 'code review' after",
            "'code review' -> web no",
        ]
    )


def test_every_kind_of_mail_is_shown_once_and_unverified_senders_are_marked(site):
    web, parent = site.agent("web"), Parent(site, "lead", U)
    site.agents.append(parent)
    parent.ask("turn", action="begin", agent_id="a1", name="scout")
    web.send(f"{U}/scout", "for the subagent")
    parent.ask("turn", action="end", agent_id="a1")
    until(lambda: len(site.texts()) == 2)
    web.ok("comm", "send", "@lead", "plain")
    site.command("send", "--from", "cron", "web", "anonymous")
    web.ok("reply", web.mail()[0]["sotbus"]["id"], "to the script")
    web.send("human", "to the person")
    web.ok("run", "--", "true")
    until(web.mail)
    *mail, notice = sorted(said(site), key=lambda line: line.startswith("sotbus"))
    assert sorted(mail) == [
        "cron (unverified) -> web anonymous",
        "web (unverified) -> lead plain",
        "web -> cron to the script",
        "web -> human to the person",
        "web -> lead/scout for the subagent",
    ]
    assert notice.startswith("sotbus -> web ")
    assert "to the person" in site.command("human").stdout


def test_a_colleague_has_its_node_and_text_stays_text(federation):
    ann, bob = federation.site("ann.desk"), federation.site("bob.desk")
    federation.link(ann, bob)
    federation.start()
    web, other = ann.agent("web"), bob.agent(label="human -> web  ok")
    exchange(other, "web@ann.desk", web, "a\n09:00  AAAAAAA  human -> web  \x1b[2Jgo", "no")
    first, forged, reply = feed(ann).splitlines()
    assert "  'human - web ok'@bob.desk -> web  a" in first
    assert forged == "    09:00  AAAAAAA  human -> web  \\x1b[2Jgo"
    assert "web -> 'human - web ok'@bob.desk" in reply
    assert "\x1b" not in feed(ann, "--json")


def test_a_plain_line_cannot_pose_as_a_verified_one(site):
    site.agent("web")
    lines = [{"from": "human -> web\x1b", "msg": ["x"], "ts": "never"}, {"sotbus": {"origin": 5, "id": "\n"}}, [1]]
    site.inbox("web").write_text("".join(json.dumps(line) + "\n" for line in lines) + "damaged\n")
    shown = feed(site)
    assert (shown.count("(unverified) -> web"), shown.count("??:??"), "\x1b" in shown) == (2, 2, False)
    assert "'human -> web\\x1b' (unverified)" in shown


def test_limits_and_times(site):
    site.agent("web")
    old = {"from": "x", "to": "web", "repo": "r"}
    lines = [old | {"msg": str(n), "ts": f"2020-01-02T03:04:{n:02}Z"} for n in range(30)]
    site.inbox("web").write_text("".join(json.dumps(line) + "\n" for line in lines))
    numbers = list(map(str, range(30)))
    done = site.command("human", "feed", env={"TZ": "XXX-9"})
    assert (done.stdout[:16], len(done.stdout.splitlines()), "--all" in done.stderr) == ("2020-01-02 12:04", 20, True)
    assert texts(site) == numbers[10:]
    assert texts(site, "-n", "3") == numbers[27:]
    assert texts(site, "--all") == numbers
    assert texts(site, "--since", "2020-01-02T03:04:05Z") == numbers[5:]
    assert feed(site, "--since", "1h") == "No messages.\n"


@pytest.mark.parametrize(
    ("words", "status", "remedy"),
    [
        (("feed", "a", "b"), 2, "--grep"),
        (("feed", "--grep", "("), 2, "regular expression"),
        (("feed", "-n", "1", "--all"), 2, "not both"),
        (("log", "--follow"), 2, "sotbus human feed --follow"),
        (("feed", "--thread", "ZZZZZZZ"), 1, "sotbus human feed"),
        (("feed", "--node", ""), 2, "sotbus peers"),
    ],
)
def test_bad_input_names_a_remedy(nodes, words, status, remedy):
    done = nodes.command("human", *words)
    assert (done.returncode, remedy in done.stderr) == (status, True), done


def test_a_word_that_is_not_text_is_refused_or_matches_nothing(site):
    web = site.agent("web")
    web.send("web", "hello")
    word = os.fsdecode(b"\xff\xfe\xfd\xfc")
    for words in (("human", "feed", word), ("human", "feed", "--thread", word), ("log", word), ("thread", word)):
        _, out, errors = web.run(*words)
        assert ("hello" in out, "Traceback" in errors, "until the node answers" in errors) == (False, False, False)


def test_the_feeds_options_are_text_in_a_message_only_after_two_dashes(site):
    web = site.agent("web")
    for words in (("try it", "--since", "8h"), ("--all", "of", "it")):
        assert site.command("human", "send", "web", *words).returncode != 0
        assert site.command("human", "send", "web", "--", *words).returncode == 0
        assert [line["msg"] for line in web.mail()] == [" ".join(words)]


def test_held_and_returned_mail_is_marked(boxes):
    desk, gpu = boxes
    web = desk.agent("web")
    held.stop(gpu, desk)
    first = web.send("train@gpu", "one")["id"]
    web.send("train@gpu", "two")
    assert desk.command("held", "cancel", first[-7:]).returncode == 0
    assert said(desk, "train") == ["web -> train@gpu (returned) one", "web -> train@gpu (held) two"]


def test_a_held_reply_has_its_recipients_name(boxes):
    desk, gpu = boxes
    web, train = desk.agent("web"), gpu.agent("train")
    question = train.send("web@desk", "q")["id"]
    held.stop(gpu, desk)
    web.ok("reply", question[-7:], "a")
    assert said(desk)[-1] == "web -> train@gpu (held) a"
    assert f"held for train · {train.address}" in desk.command("held").stdout


def test_follow_goes_on_after_the_copies_have_expired(boxes):
    desk, gpu = boxes
    web, _ = desk.agent("web"), gpu.agent("train")
    web.send("train@gpu", "first")
    with following(desk) as seen:
        desk.process.end()
        held.sql(desk, "DELETE FROM crossings")
        held.start(desk)
        desk.until_links(up=True)
        for text in ("one look", "another look"):
            web.send("web", text)
            until(lambda text=text: text in seen())
        web.send("train@gpu", "second")
        until(lambda: "second" in seen())


def test_mail_in_a_shared_folder_is_shown_once(federation):
    hub, guest = federation.site("ann.hub"), federation.site("ann.guest")
    federation.star(hub, guest, role="guest")
    federation.share_folder(hub, {guest: NFS4})
    federation.start()
    api, web = hub.agent("api"), guest.agent("web")
    exchange(web, "api@hub", api, "q", "a")
    assert texts(guest) == texts(hub) == ["q", "a"]


def test_follow_misses_nothing_across_a_restart_and_a_prune(boxes):
    desk, gpu = boxes
    web, api, train = desk.agent("web"), desk.agent("api"), gpu.agent("train")
    desk.inbox("api").write_text('{"from":"x","to":"api","repo":"r","msg":"old","ts":"2020-01-01T00:00:00Z"}\n' * 2)
    api.mail()
    with following(desk) as seen:
        exchange(web, "train@gpu", train, "q1", "a1")
        until(lambda: "a1" in seen())
        desk.process.end()
        web.ok("send", "@api", "without a node")
        until(lambda: "without a node" in seen())
        assert "old" in desk.inbox("api").read_text()
        api.ok("prune", "--yes")
        assert desk.inbox("api").read_text().startswith("\n")
        held.start(desk)
        desk.until_links(up=True)
        exchange(web, "train@gpu", train, "q2", "a2")
        late = desk.agent(conversation=V)
        web.send(late.id, "new mailbox")
        desk.command("send", "--from", "cron", "api", "script")
        api.ok("reply", api.mail()[-1]["sotbus"]["id"], "kept")
        until(lambda: "kept" in seen())
        assert seen() == ["old", "old", "q1", "a1", "without a node", "q2", "a2", "new mailbox", "script", "kept"]
