"""A name means one session: in ``log`` and ``watch``, in errors and listings, and after the session has ended."""

import json
import os
import re
import shlex
from contextlib import suppress

import pytest
from support import fork_server
from support.agent_world import conversation, kill
from support.agents import NODE, OWN
from support.http_node import Place
from support.subagents import Parent
from support.world import until


def claude(desk, number, folder):
    session = desk.claude(conversation(number), folder)
    session.handle = session.whoami()["handle"]
    return session


def exchange(asker, responder, question="which port?", answer="8080"):
    asked = json.loads(asker.run("send", "--json", responder.handle, question)[1])["id"]
    responder.poll()
    return asked, json.loads(responder.run("reply", "--json", asked, answer)[1])["id"]


def logged(nodes, *words):
    done = nodes.command("log", "--json", *words)
    assert done.returncode == 0, done
    return [json.loads(line)["message"]["msg"] for line in done.stdout.splitlines()]


def run_advice(nodes, errors):
    """Run the feed command that an error or a note names."""
    command = re.search(r"run '(sotbus human feed .*)'$|run: (sotbus human feed .*)$", errors, re.MULTILINE)
    return nodes.command(*shlex.split(command[1] or command[2])[1:]).stdout


@pytest.mark.quick
def test_log_of_a_name_has_the_replies_also_after_its_session_has_ended(nodes, desk):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    exchange(web, api)
    assert logged(nodes, "web-vm", "--all", "--grep", "8080") == ["8080"]
    assert logged(nodes, "@web-vm") == []
    web.run("register", "--label", "front end")
    assert logged(nodes, "front end") == ["8080"]
    assert web.poll() == ["8080"]
    web.exit()
    assert logged(nodes, "web-vm") == ["8080"]


def test_log_of_a_name_has_the_services_that_its_session_holds(nodes, desk):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    web.run("service", "register", "guard")
    desk.send("guard", "first")
    assert logged(nodes, "web-vm") == ["first"]
    web.run("service", "release", "guard")
    api.run("service", "register", "guard")
    assert logged(nodes, "web-vm") == []


def test_log_never_reaches_the_persons_inbox_by_a_forged_record(nodes):
    place = Place(nodes)
    agent = Parent(nodes, "one", conversation(1))
    try:
        place.send("human", "secret")
        [path] = nodes.home.glob("state/sessions/*/current/*.json")
        for claim in ("", "person"):
            path.write_text(json.dumps(json.loads(path.read_text()) | {"services": {"human": claim}}))
            assert logged(nodes, "one") == []
        assert "secret" not in nodes.command("log", "human").stdout
    finally:
        agent.end()


def test_watch_of_a_name_shows_replies_also_after_clear(nodes, desk, tmp_path):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    watched = tmp_path / "watched"
    exchange(web, api, answer="first")
    with watched.open("w") as out:
        script = fork_server.Popen([*OWN, "watch", "--unread", "web-vm"], env=nodes.environ(), stdout=out)
    try:
        until(lambda: "first" in watched.read_text())
        web.poll()
        web.clear(conversation(3))
        exchange(web, api, answer="second")
        until(lambda: "second" in watched.read_text())
    finally:
        script.kill()
        script.wait()


def test_a_fresh_terminal_is_told_the_command_that_shows_the_mail(nodes, desk):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    question, _ = exchange(web, api)
    for words in (("log", "--since", "1h", "--grep", "80|it's"), ("thread", question), ("message", question[-7:])):
        done = nodes.command(*words)
        assert done.returncode == 1
        assert "8080" in run_advice(nodes, done.stderr), done.stderr
    assert "human feed" not in desk.sender.run("thread", question)[2]


def test_log_names_the_feed_for_the_earlier_sessions_of_a_name(nodes, desk):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    exchange(web, api)
    assert nodes.command("log", "--all", "web-vm").stderr == ""
    web.exit()
    claude(desk, 3, "web")
    done = nodes.command("log", "--all", "web-vm")
    assert "8080" not in done.stdout
    assert "8080" in run_advice(nodes, done.stderr)


@pytest.mark.quick
def test_errors_and_listings_say_whose_a_name_was(nodes, desk):
    claude(desk, 1, "api").exit()
    claude(desk, 2, "api").exit()
    for to in ("api-vm", "api-vm@vm", "@api-vm"):
        status, out, errors = desk.sender.run("send", to, "later")
        assert status == 1
        assert f"send to {conversation(2)}" in errors, out + errors
        assert "'sotbus spawn --resume api-vm'" in errors
    assert desk.send("api-vm", "later") == "not_found"
    assert conversation(2) in nodes.command("resolve", "api-vm").stderr
    assert re.search(
        rf"^{conversation(2)} +api +parked +\(was api-vm\)$", nodes.command("recipients").stdout, re.MULTILINE
    )
    assert conversation(2) in nodes.command("recipients", "--name", "api-vm").stdout
    assert "note: api-vm " in claude(desk, 3, "web").run("send", conversation(2), "later")[2]


def test_errors_about_an_id_give_its_name(nodes, desk):
    api, pi = claude(desk, 1, "api"), desk.agent("pi", "pi")
    pi_id = pi.join("helper")
    question = json.loads(pi.run("send", "--json", "api-vm", "q")[1])["id"]
    kill(pi)
    for words in (("reply", question), ("send", pi_id)):
        refused = json.loads(api.run(words[0], "--json", words[1], "text")[1])
        assert (refused["error"], refused["hint"]) == ("gone", "its name was helper")
    api.exit()
    assert "cannot pause api-vm" in nodes.command("pause", conversation(1)).stderr


def test_a_name_that_its_session_has_left_points_to_the_new_one(desk):
    claude(desk, 1, "api").run("join", "backend")
    assert "api-vm is now backend" in desk.sender.run("send", "api-vm", "hi")[2]


def test_a_misspelt_name_gets_a_suggestion_but_not_over_anonymous_http(nodes):
    place = Place(nodes)
    agents = [Parent(nodes, name, conversation(number)) for number, name in enumerate(("web-desk", "api-desk"))]
    try:
        assert "did you mean web-desk? " in agents[1].run("send", "web-dsek", "hi")[2]
        assert "did you mean" not in agents[1].run("send", "other-desk", "hi")[2]
        agents[0].run("leave")
        agents[0].end()
        until(lambda: "was web-desk" in nodes.command("recipients").stdout)
        for name in ("api-dsek", "web-desk"):
            refused = place.anybody.post("/v1/messages", {"to": name, "text": "x", "from": "ci"})
            assert (refused.status, "api-desk" in str(refused.body), "00000000" in str(refused.body)) == (
                404,
                False,
                False,
            )
        assert all("was" not in row for row in place.anybody.get("/v1/recipients?status=all").body["recipients"])
    finally:
        for agent in agents:
            kill(agent)


def test_only_ones_own_boxes_get_advice_on_names(federation):
    desk, gpu, bob = map(federation.site, ("ann.desk", "ann.gpu", "bob.lab"))
    federation.star(desk, gpu)
    federation.link(bob, gpu)
    federation.start()
    web, stranger, train = desk.agent("web"), bob.agent("stranger"), gpu.agent("trainer")
    assert "did you mean web?" in web.send("wbe")["hint"]
    assert "did you mean" not in web.json("resolve", "wbe@gpu")["hint"]
    for to in ("trainre", "trainre@gpu"):
        assert "did you mean trainer@gpu" in web.send(to)["hint"]
        assert "trainer" not in str(stranger.send(to))
    train.ok("leave")
    train.end()
    for to in ("trainer", "trainer@gpu"):
        assert f"send to {train.id}@gpu" in web.send(to)["hint"]
        assert train.id in web.json("resolve", to)["hint"]
        assert train.id not in str(stranger.send(to))
    assert "was trainer" in web.ok("recipients")
    assert "trainer" not in stranger.ok("recipients", "--json") + stranger.ok("recipients", "--name", "trainer")


def test_another_box_still_knows_a_labelled_session_by_its_handle(federation):
    desk, hub, gpu = map(federation.site, ("ann.desk", "ann.hub", "ann.gpu"))
    federation.star(hub, desk, gpu)
    federation.start()
    web, train = desk.agent("web"), gpu.agent("train")
    train.ok("register", "--label", "reviewer")
    train.ok("send", "web@desk", "hello")
    assert "reviewer@gpu -> web  hello" in desk.command("human", "feed", "train").stdout
    assert "hello" in web.ok("log", "--from", "train@gpu")
    web.ok("mute", "train@ann.gpu")
    assert train.send("web@desk")["error"] == "op_denied"


def test_a_folder_is_listed_by_its_own_name(nodes, desk):
    claude(desk, 1, "实验")
    claude(desk, 2, "论文").exit()
    listed = nodes.command("recipients").stdout
    assert ("  实验  " in listed, "  论文  " in listed, "__" in listed) == (True, True, False)


@pytest.mark.quick
def test_a_second_name_before_an_unquoted_text_is_refused(desk):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    assert api.run("register", "--label", "design")[0] == 0
    for words in (("api-vm", "stop now"), *((name, "stop") for name in ("api-vm", "design", "human", conversation(2)))):
        status, _, errors = desk.sender.run("send", "web-vm", *words)
        assert (status, "NAME NAME -- " in errors) == (1, True), words
    for command in ("ask web-vm", "human send web-vm", "send --all", "reply 0123456", "status working", "ack 0123456"):
        status, _, errors = desk.sender.run(*command.split(), "api-vm", "stop")
        assert (status != 0, "the first, api-vm, names a recipient" in errors) == (True, True), command
    assert (web.poll(), api.poll()) == ([], [])
    for words in (("api-vm is down",), ("--", "api-vm", "is down"), ("please", "stop", "now"), ("api-vm",)):
        assert desk.sender.run("send", "web-vm", *words)[0] == 0
        assert web.poll() == [" ".join(words).removeprefix("-- ")]


@pytest.mark.quick
def test_commands_take_the_ending_of_an_id(desk, tmp_path):
    web, api = claude(desk, 1, "web"), claude(desk, 2, "api")
    question = json.loads(web.run("send", "--json", "api-vm", "which port?")[1])["id"]
    ending = question[-7:]
    status, out, errors = api.run("reply", ending.lower(), "8080")
    assert (status, out, errors.startswith("note: web-vm ")) == (0, f"delivered -> {web.conversation}@{NODE}\n", True)
    assert api.run("ack", ending)[0] == 0
    assert json.loads(web.run("message", "--json", ending)[1])["id"] == question
    assert web.run("message", "--body", ending)[1] == "which port?"
    assert web.run("export", "--thread", ending, str(tmp_path / "saved"))[1].startswith("2 messages")
    for command in (("thread", ending), ("log", "--thread", ending)):
        assert "8080" in web.run(*command)[1]


def test_an_ending_matches_only_what_the_caller_may_see(nodes, desk):
    web, api, other = claude(desk, 1, "web"), claude(desk, 2, "api"), claude(desk, 3, "other")
    for to, message_id in (("api-vm", "one-build"), ("api-vm", "two-build"), ("other-vm", "secret-build")):
        web.run("send", "--id", message_id, to, "text")
    refused = json.loads(api.run("reply", "--json", "build", "x")[1])
    assert (refused["error"], "two-build" in refused["hint"], "secret" in str(refused)) == ("ambiguous", True, False)
    assert json.loads(api.run("reply", "--json", "t-build", "x")[1])["error"] == "not_found"
    assert json.loads(other.run("message", "--json", "build")[1])["id"] == "secret-build"
    assert json.loads(other.run("message", "--json", "ild")[1])["error"] == "not_found"
    assert "secret" not in nodes.command("message", "t-build").stderr
    web.run("send", "--id", "build", "api-vm", "exact")
    assert api.run("message", "--body", "build")[1] == "exact"


def test_http_takes_no_ending_and_the_person_does(nodes):
    place = Place(nodes)
    question = place.send("human", "may I?")
    assert place.anybody.get(f"/v1/messages/{question[-7:]}").status == 404
    assert nodes.command("human", "reply", question[-7:], "yes").returncode == 0
    assert place.anybody.get(f"/v1/messages/{question}").body["state"] == "replied"


def test_doctor_fits_a_screen_only_at_a_terminal(nodes):
    nodes.serve()

    def at_terminal(*words):
        main, side = os.openpty()
        with open(main, "rb", buffering=0) as screen:
            process = fork_server.Popen([*OWN, "doctor", *words], env=nodes.environ(), stdout=side)
            os.close(side)
            chunks = []
            with suppress(OSError):
                chunks.extend(iter(lambda: screen.read(4096), b""))
            process.wait()
        return b"".join(chunks).decode()

    checks = json.loads(nodes.command("doctor", "--json").stdout)
    brief, whole, piped = at_terminal(), at_terminal("--verbose"), nodes.command("doctor").stdout
    assert len(brief.splitlines()) < 24 < len(checks)
    assert "--verbose" in brief
    for check in checks:
        assert check["name"] in whole
        assert check["name"] in piped
        assert check["remedy"] in brief or not check["remedy"]
