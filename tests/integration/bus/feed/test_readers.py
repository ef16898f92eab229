"""``log``, ``watch``, ``thread``, ``export`` and the feed agree on what happened, within what the caller may read."""

import json
import re

import psutil
import pytest
from support import held
from support.agent_world import conversation
from support.agents import U
from support.subagents import Parent
from support.terminal import Terminal
from support.world import until


@pytest.fixture
def site(federation):
    made = federation.site("ann.desk")
    federation.start()
    return made


@pytest.fixture
def boxes(federation):
    here, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(here, gpu)
    federation.start()
    return here, gpu


def objects(text):
    return [json.loads(line) for line in text.splitlines()]


def feed(world, *words):
    done = world.command("human", "feed", "--json", *words)
    assert done.returncode == 0, done
    return objects(done.stdout)


def texts(messages):
    return [each.get("text") or each.get("message", each)["msg"] for each in messages]


def logged(caller, *words):
    status, out, errors = caller.run("log", "--json", *words)
    assert status == 0, errors
    return texts(objects(out))


def routes(world, *words):
    return [" ".join(line.split()[2:]) for line in world.command("human", "feed", *words).stdout.splitlines()]


@pytest.mark.slow
def test_all_readers_agree_on_a_mixed_history(boxes, tmp_path):
    here, gpu = boxes
    web, api, train = here.agent("web"), here.agent("api"), gpu.agent("train")
    api.ok("service", "register", "guard")
    question = api.send("web", "question")["id"]
    answer = web.json("reply", question, "answer")["id"]
    api.ok("reply", answer, "thanks")
    web.ok("comm", "send", "@api", "plain")
    web.send("api", "addressed")
    web.send("guard", "for the service")
    web.send("api", "short-lived", "--expires", "1s")
    here.command("send", "--from", "cron", "api", "from a script")
    far = api.send("train@gpu", "far question")["id"]
    far_answer = train.json("reply", far, "far answer")["id"]
    held.stop(gpu, here)
    api.ok("reply", far_answer, "held")
    received = ["answer", "plain", "addressed", "for the service", "short-lived", "from a script", "far answer"]

    watched, saved = tmp_path / "watched", tmp_path / "saved"
    api.leave(tmp_path / "ended", watched, "watch", "--unread", "--json")
    until(lambda: watched.exists() and watched.read_text().count("\n") == len(received))
    for watch in psutil.Process(api.process.pid).children(recursive=True):
        watch.kill()
    api.ok("export", str(saved))
    everything = feed(here, "api")
    in_feed = [each for each in feed(here) if each["to_name"] in ("api", "guard")]
    assert logged(api) == texts(objects(watched.read_text())) == texts(in_feed)
    assert sorted(texts(objects(saved.read_text()))) == sorted(
        [*received, "question", "thanks", "far question", "held"]
    )
    assert sorted(logged(api)) == sorted(received)
    assert texts(objects(here.command("log", "--json", "api").stdout)) == logged(api)
    assert "held" in texts(everything)

    filters = [("--from", name) for name in ("web", "WEB", web.id[:8], "train@gpu", "cron", "cron · anon@ann.desk")]
    for words in (*filters, ("--grep", "^a"), ("--since", "1h"), ("--thread", answer[-7:]), ("--thread", far)):
        wanted = [text for text in texts(feed(here, *words)) if text in received]
        assert logged(api, *words) == wanted != [], words
    assert logged(api, "-n", "2") == logged(api)[-2:]

    for message_id, thread in (
        (answer, ["question", "answer", "thanks"]),
        (far, ["far question", "far answer", "held"]),
    ):
        api.ok("export", "--thread", message_id, str(tmp_path / message_id))
        exported = objects((tmp_path / message_id).read_text())
        assert texts(objects(api.ok("thread", "--json", message_id))) == texts(exported) == thread
        assert texts(feed(here, "--thread", message_id)) == thread

    assert re.search(r", held, id \w+\] .* held$", api.ok("thread", far))
    assert routes(here)[-1] == "api -> train@gpu (held) held"
    until(lambda: ", expired, " in api.ok("log", "--grep", "short-lived"))
    assert routes(here, "--grep", "short-lived") == ["web -> api (expired) short-lived"]


def test_export_has_both_sides_and_nobody_elses_mail(site, tmp_path):
    web, api, _ = site.agent("web"), site.agent("api"), site.agent("other")
    web.ok("reply", api.send("web", "question")["id"], "answer")
    web.send("other", "api")
    api.send("api", "to myself")
    api.send("other", "unanswered")
    api.ok("comm", "send", "@other", "plain")
    assert api.run("export", str(tmp_path / "saved"))[::2] == (0, "")
    exported = texts(objects((tmp_path / "saved").read_text()))
    assert [text for text in exported if text != "plain"] == ["question", "answer", "to myself", "unanswered"]
    assert exported.count("plain") == 1
    api.ok("export", "--format", "md", str(tmp_path / "page"))
    assert re.search(r"^### .* to web\n\n.*\n\n> question$", (tmp_path / "page").read_text(), re.MULTILINE)


def test_a_registered_service_is_read_by_its_name(site):
    web, api = site.agent("web"), site.agent("api")
    api.ok("service", "register", "Guard")
    assert site.command("log", "guard").stdout == "No messages.\n"
    web.send("guard", "for the service")
    web.send("api", "for its holder")

    def read(name):
        return texts(objects(site.command("log", "--json", name).stdout))

    assert read("guard") == read("Guard") == logged(api, "guard") == ["for the service"]
    assert site.command("unread", "guard").stdout == "1 1\n"
    for words in (("log", "guard"), ("comm", "log", "guard")):
        assert web.run(*words)[:2] == (1, ""), words
    assert site.command("log", "@guard").returncode == 1
    api.ok("service", "release", "Guard")
    assert read("guard") == ["for the service"]


def test_plain_and_addressed_mail_keep_their_order(site):
    web, api = site.agent("web"), site.agent("api")
    for number in range(0, 6, 2):
        web.send("api", str(number))
        web.ok("comm", "send", "@api", str(number + 1))
    assert texts(feed(site)) == logged(api) == list("012345")
    assert texts(feed(site, "-n", "3")) == list("345")


def test_since_lifts_the_default_limit_except_for_sot_comm(site):
    api = site.agent("api")
    line = {"from": "x", "to": "api", "repo": "r", "msg": "m", "ts": "2020-01-02T03:04:05Z"}
    site.inbox("api").write_text(f"{json.dumps(line)}\n" * 30)
    assert len(logged(api)) == len(feed(site)) == 20
    assert len(logged(api, "--since", "2020-01-01")) == len(feed(site, "--since", "2020-01-01")) == 30
    assert len(api.ok("comm", "log", "--since", "2020-01-01").splitlines()) == 20


@pytest.mark.parametrize("to", ["api", "train@gpu"])
def test_the_feed_of_a_script_has_the_answer(boxes, to, tmp_path):
    here, gpu = boxes
    responder = here.agent("api") if to == "api" else gpu.agent("train")
    here.agent("web").leave(tmp_path / "ended", tmp_path / "out", "ask", "--from", "cron", to, "ready?")
    (question,) = until(responder.mail)
    responder.ok("reply", question["sotbus"]["id"], "yes")
    assert routes(here, "cron") == [f"cron (unverified) -> {to} ready?", f"{to} -> cron yes"]


def test_a_conversation_keeps_its_mail_after_clear(nodes, desk):
    web, api = desk.claude(conversation(1), "web"), desk.claude(conversation(2), "api")
    web.run("register", "--label", "earlier")
    questions = [json.loads(web.run("send", "--json", "api-vm", "q")[1])["id"] for _ in range(2)]
    api.run("reply", questions[0], "read before")
    web.poll()
    api.run("reply", questions[1], "passed on")
    web.clear(conversation(3))
    until(lambda: web.run("unread")[1].split()[1] == "1")
    expected = ["read before", "passed on"]
    assert logged(web) == logged(web, "--all") == logged(web, "earlier") == expected
    assert texts(feed(nodes, "--from", "api-vm")) == expected
    assert [line[0] for line in web.run("log")[1].splitlines()] == [" ", "*"]
    assert "read before" in web.run("thread", questions[0])[1]
    assert "read before" not in web.run("comm", "log")[1]


def test_a_session_has_the_mail_of_its_subagents_once(nodes, desk):
    lead = desk.claude(conversation(1), "lead")
    lead.hook("subagent-start", agent_id="a1", agent_type="scout")
    desk.send(f"{conversation(1)}/a1", "read by it")
    lead.run("inbox", "--for", "a1")
    desk.send(f"{conversation(1)}/a1", "handed over")
    assert logged(lead) == ["read by it", "handed over"]
    lead.hook("subagent-end", agent_id="a1", agent_type="scout")
    until(lambda: lead.run("unread")[1].split()[1] == "1")
    for found in (logged(lead), logged(lead, "--all"), texts(feed(nodes, "lead-vm"))):
        assert [text.splitlines()[-1] for text in found] == ["read by it", "handed over"]


@pytest.mark.quick
def test_an_agent_reads_only_its_own_mail(site, tmp_path):
    web, api, other = site.agent("web"), site.agent("api"), site.agent("other")
    api.ok("register", "--label", "backend")
    secret = web.send("api", "secret")["id"]
    named = [(command, name) for command in ("log", "watch") for name in ("api", "@api", "backend")]
    for words in (*named, ("thread", secret), ("export", "--thread", secret, str(tmp_path / "saved"))):
        status, out, errors = other.run(*words)
        assert (status, out, bool(re.search("only its own mail|not a participant", errors))) == (1, "", True), words
    assert other.json("log", "api")["error"] == "not_recipient"
    assert logged(other, "--thread", secret) == []
    assert logged(api, "api") == logged(api, "@api") == logged(api, "backend") == ["secret"]
    assert "secret" in site.command("log", "api").stdout
    assert site.command("log", "api", env={"CODEX_THREAD_ID": U}).returncode == 1
    site.process.end()
    assert (other.run("log", "api")[0], logged(api, "api")) == (1, ["secret"])


def test_the_person_reads_their_inbox_by_name_and_everybodys_mail(site):
    web, api = site.agent("web"), site.agent("api")
    question, private = web.send("human", "may I?")["id"], web.send("api", "between agents")["id"]
    line = rf"\[[^]]*, id {question[-7:]}\] \[web\] may I\?\n"
    with Terminal(site) as terminal:
        assert re.fullmatch(rf"\* {line}", terminal.type("sotbus log | cat"))
        assert re.fullmatch(line, terminal.type(f"sotbus thread {question[-7:]}"))
        assert re.search(line, terminal.type("sotbus watch --unread | head -n 1"))
        assert terminal.type("sotbus export --format md mail.md >/dev/null; head -n 1 mail.md") == "### web\n"
        terminal.type("sotbus send web 'from me'; sotbus export both.md --format md")
        assert terminal.type("grep '^###' both.md") == "### web\n### human to web\n"
        assert terminal.type("sotbus human log | cat").startswith("* #1 from web (")
        assert f"[web · {web.address}]" in terminal.type("sotbus log --raw")
        assert re.fullmatch(line, terminal.type("sotbus poll"))
        for command in ("log api", f"thread {private}", f"thread {private[-7:]}"):
            assert terminal.type(f"sotbus {command}").endswith("] [web] between agents\n")
        terminal.type("sotbus join me")
        assert terminal.type("sotbus log") == "No messages.\n"
        assert terminal.type("sotbus log api").endswith("] [web] between agents\n")
    assert f", id {private}] [web · {web.address}] " in api.ok("log")


def test_human_log_numbers_more_mail_than_fits_in_one_response(site):
    web = site.agent("web")
    for letter in "abcdefg":
        web.send("human", letter * 100_000)
    listed = objects(site.command("human", "log", "--json", "-n", "6").stdout)
    assert [(each["number"], each["text"][0]) for each in listed] == list(enumerate("bcdefg", 2))


@pytest.mark.parametrize("label", ["human", "Human!", "api", "API", "guard", "twin"])
def test_a_label_that_is_anothers_name_is_told_apart(site, label):
    web, api = site.agent("web"), site.agent("api")
    site.service("guard")
    site.agent(label="twin")
    web.ok("register", "--label", label)
    question = web.send("api", "do it")["id"]
    name = f"{label} (web)"
    assert f"[{name} · {web.address}] do it" in api.ok("poll")
    api.ok("reply", question, "no")
    web.send("human", "hello")
    assert routes(site) == [f"'{name}' -> api do it", f"api -> '{name}' no", f"'{name}' -> human hello"]
    assert site.command("human").stdout.startswith(f"#1 from '{name}' (")
    assert name in site.command("top", "--once").stdout
    if label != "twin":
        assert logged(api, "--from", label) == []
    assert logged(api, "--from", "web") == ["do it"]


def test_a_stored_label_cannot_pose_as_the_person(site):
    parent = Parent(site, "web", U)
    site.agents.append(parent)
    site.agent("api")
    parent.run("send", "api", "do it")
    site.inbox("api").write_text(site.inbox("api").read_text().replace('"label":"web"', '"label":"human"'))
    assert routes(site) == ["'human (web)' -> api do it"]
