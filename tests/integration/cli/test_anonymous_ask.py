"""A script asks without joining, on one box or across links, and ``--body`` gives it only the reply's text."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.agents import OWN
from support.world import until

from sotbus.client.node import NodeClient
from sotbus.errors import Refused
from sotbus.wire.operations import FirstReplyRequest, MessageRequest

TEXT = "two\n\x1b[2Jlines é\n"


def is_confirmed(site):
    lines = site.command("human", "feed", "--json", "--node", site.name).stdout.splitlines()
    return any("state" not in json.loads(line) for line in lines)


@pytest.fixture
def site(federation):
    made = federation.site("ann.alpha")
    federation.start()
    return made


def from_cron(site, *words, stdout=subprocess.PIPE):
    """Run ``ask`` with no terminal, and only the variables that select the test's box."""
    kept = {name: value for name, value in site.environ().items() if name.startswith(("HOME", "SOT", "TEST_", "XDG_C"))}
    env = kept | {"PATH": "/usr/bin:/bin", "TEST_TMP": str(site.base)}
    streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": subprocess.PIPE}
    done = subprocess.run([*OWN, "ask", *words], env=env, start_new_session=True, text=True, check=False, **streams)
    return done.returncode, done.stdout, done.stderr


def answered(responder, ask, text=TEXT, meanwhile=lambda: None):
    """Reply to the question that ``ask`` sends. Return the question's line and the result of ``ask``."""
    with ThreadPoolExecutor() as threads:
        result = threads.submit(ask)
        question = json.loads(responder.ok("poll", "--json", "--wait", "1m"))
        meanwhile()
        responder.ok("reply", question["sotbus"]["id"], text)
        return question, result.result()


def node_client(site):
    return NodeClient({}, site.host, socket=str(site.socket))


@pytest.mark.quick
def test_cron_gets_only_the_text_and_the_feed_shows_the_reply(site):
    stage = site.agent("stage")
    question, result = answered(stage, lambda: from_cron(site, "--body", "--wait", "1m", "stage", "where"))
    assert result == (0, TEXT, "")
    assert question["from"] == "script · anon@ann.alpha"
    feed = map(json.loads, site.command("human", "feed", "--json").stdout.splitlines())
    assert [(shown["to"], shown["text"]) for shown in feed] == [("@stage", "where"), ("anon@ann.alpha", TEXT)]


def test_a_script_gets_a_note_unless_the_sender_is_named(site):
    agent = site.agent("api")
    _, (status, out, errors) = answered(agent, lambda: from_cron(site, "--wait", "1m", "api", "q"), "8080")
    assert (status, out.endswith("] 8080\n"), "anonymously" in errors) == (0, True, True)
    named, result = answered(agent, lambda: from_cron(site, "--from", "ci", "--json", "--wait", "1m", "@api", "q"))
    assert (named["from"], json.loads(result[1])["msg"], result[2]) == ("ci · anon@ann.alpha", TEXT, "")


def test_a_session_gets_the_text_and_has_read_the_reply(site):
    stage, agent = site.agent("stage"), site.agent("api")
    for options in ((), ("--from", "ci")):
        words = ("ask", *options, "--body", "--wait", "1m", "stage", "q")
        assert answered(stage, lambda words=words: agent.run(*words))[1] == (0, TEXT, "")
    assert agent.mail() == []


def test_a_terminal_gets_no_control_characters(site):
    stage = site.agent("stage")
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as shown, open(terminal, "wb") as stdout:
        answered(stage, lambda: from_cron(site, "--body", "--wait", "1m", "stage", "q", stdout=stdout))
        printed = shown.read(1000)
    assert (printed.startswith(b"two\r\n"), b"\x1b" in printed) == (True, False)


def test_no_failure_reaches_standard_output(site):
    site.agent("stage")
    status, out, errors = from_cron(site, "--body", "nobody", "q")
    assert (status, out, "nobody" in errors) == (1, "", True)
    assert from_cron(site, "--body", "--wait", "0.1s", "stage", "q")[:2] == (75, "")


def test_a_repeat_with_a_key_fetches_the_reply_that_came_late(site):
    stage = site.agent("stage")
    options = ("--body", "--key", "k", "--expires", "1h", "--wait")
    assert from_cron(site, *options, "0.1s", "stage", "q")[0] == 75
    [question] = stage.mail()
    assert "exp" in question["sotbus"]
    stage.ok("reply", question["sotbus"]["id"], "late")
    assert from_cron(site, *options, "1m", "stage", "q") == (0, "late\n", "")
    assert stage.mail() == []


def test_the_id_of_a_sessions_message_gives_a_script_nothing(site):
    stage, agent = site.agent("stage"), site.agent("api")
    asked = agent.send("stage")["id"]
    stage.ok("reply", asked, "secret")
    for request in (FirstReplyRequest(asked, sender="api"), MessageRequest(asked, sender="api")):
        with pytest.raises(Refused) as refusal:
            node_client(site).call(request)
        assert refusal.value.code == "not_recipient"


@pytest.mark.slow_variants
@pytest.mark.parametrize("target", ["stage@rig", "@stage"])
def test_the_wait_survives_a_restart_and_the_reply_passes_a_hub(federation, target):
    desk, hub, rig = map(federation.site, ("ann.desk", "ann.hub", "ann.rig"))
    federation.star(hub, desk, rig)
    federation.start()

    def restart():
        until(lambda: is_confirmed(desk))
        desk.process.end()
        desk.start()
        desk.until_linked()
        hub.until_links(up=True)

    words = ("--body", "--wait", "2m", target, "q")
    question, result = answered(rig.agent("stage"), lambda: from_cron(desk, *words), meanwhile=restart)
    assert question["from"] == "script · anon@ann.desk"
    assert result == (0, TEXT, "")


@pytest.mark.slow
def test_it_does_not_wait_if_no_reply_can_return_or_the_question_is_returned(federation):
    near, far = federation.site("ann.alpha"), federation.site("bob.beta")
    federation.link(near, far, allow=("send", "list"), hold="1h")
    federation.start()
    far.agent("stage")
    status, out, _ = from_cron(near, "--json", "--wait", "1m", "stage@bob.beta", "q")
    assert (status, json.loads(out)["error"]) == (75, "no_reply")

    near.trust(far, hold="1h")
    far.process.end()
    near.until_links(up=False)
    with ThreadPoolExecutor() as threads:
        result = threads.submit(from_cron, near, "--body", "--wait", "2m", "stage@bob.beta", "q")
        held = until(lambda: near.command("held", "--json").stdout)
        near.command("held", "cancel", json.loads(held)["id"])
        status, out, errors = result.result()
    assert (status, out, "held as" in errors, "was returned" in errors) == (1, "", True, True)
