"""``--all`` and ``--topic`` on one box: the command line, and the topics of a session over its life."""

import json
import shlex

import pytest
from support.agent_world import Claude, conversation, kill
from support.agents import OWN
from support.world import until


def start_ask(desk, asker, *words):
    """Return a function that waits for the command, and returns its status, output and errors."""
    ended, out, errors = (desk.nodes.base / name for name in ("ended", "out", "errors"))
    ended.unlink(missing_ok=True)
    out.write_text("")
    asker.leave_command(ended, errors, "sh", "-c", f"exec {shlex.join([*OWN, 'ask', *words])} >{shlex.quote(str(out))}")

    def result():
        status = until(lambda: ended.exists() and ended.read_text())
        return int(status), out.read_text(), errors.read_text()

    return result


def answer(session, text):
    question = json.loads(until(lambda: session.run("poll", "--json")[1]))
    assert session.run("reply", question["sotbus"]["id"], text)[0] == 0


def test_ask_ends_when_all_have_answered_and_the_replies_count_as_read(desk):
    api, web = desk.claude(conversation(1), "api"), desk.claude(conversation(2), "web")
    result = start_ask(desk, desk.sender, "--all", "which files?")
    answer(web, "index.html")
    answer(api, "schema.sql")
    status, out, _ = result()
    assert (status, sorted(line.split()[-1] for line in out.splitlines())) == (0, ["index.html", "schema.sql"])
    assert desk.sender.run("poll")[1] == "No new messages.\n"


@pytest.mark.slow
def test_ask_survives_a_restart_and_an_anonymous_retry_names_the_silent(desk):
    api, web = desk.claude(conversation(1), "api"), desk.claude(conversation(2), "web")
    for session in (api, web):
        session.run("status", "--topics", "gpu")
    words = ("--from", "cron", "--key", "k", "--json", "--topic", "gpu")
    status, out, _ = start_ask(desk, desk.sender, "--wait", "0.1s", *words, "free?")()
    assert (status, [json.loads(line)["error"] for line in out.splitlines()]) == (75, ["timeout", "timeout"])
    answer(api, "8 GB")
    status, out, _ = start_ask(desk, desk.sender, "--wait", "3s", *words, "free?")()
    reply, silence = map(json.loads, out.splitlines())
    assert (status, reply["msg"], silence["target"].partition("@")[0]) == (75, "8 GB", "web-vm")

    result = start_ask(desk, desk.sender, *words, "free?")
    until(lambda: (desk.nodes.base / "out").read_text())
    desk.node.end()
    desk.serve()
    answer(web, "none")
    status, out, _ = result()
    assert (status, [json.loads(line)["msg"] for line in out.splitlines()]) == (0, ["8 GB", "none"])
    assert api.poll() == web.poll() == []


def test_replies_beyond_an_agents_limit_stay_unread(desk):
    api, web = desk.claude(conversation(1), "api"), desk.claude(conversation(2), "web")
    result = start_ask(desk, desk.sender, "--all", "your logs?")
    answer(api, "a" * 10_000)
    answer(web, "w" * 10_000)
    status, out, _ = result()
    (unread,) = (json.loads(line)["msg"] for line in desk.sender.run("poll", "--json")[1].splitlines())
    assert (status, len(out) < 16_000, unread in out) == (0, True, False)


def test_the_person_wakes_a_paused_agent_and_others_are_told_of_the_pause(desk):
    api = desk.claude(conversation(1), "api")
    desk.nodes.command("pause", "api-vm")
    status, out, errors = desk.sender.run("send", "--all", "one")
    assert (status, out.startswith("delivered -> api-vm@"), "paused" in errors) == (0, True, True)
    until(lambda: desk.nodes.state()["not_woken"].get(api.conversation) == "paused")
    assert not api.take_wake()
    assert len(desk.nodes.command("human", "send", "--all", "two").stdout.splitlines()) == 2
    api.expect_wake()
    assert [", to all agents, id " in line for line in api.run("poll")[1].splitlines()[1:-1]] == [True, True]


def test_a_caller_without_a_session_sends_anonymously_and_finding_nobody_fails(desk):
    done = desk.nodes.command("send", "--all", "reboot")
    assert (done.returncode, done.stdout.startswith("delivered -> sender@")) == (0, True)
    assert json.loads(desk.sender.run("poll", "--json")[1])["sotbus"]["origin"]["kind"] == "anonymous"
    for words, code in [
        (["send", "--all"], "not_found"),
        (["ask", "--topic", "gpu"], "not_found"),
        (["send", "--topic", ""], "bad_request"),
        (["send", "--all", "--key", ""], "bad_request"),
        (["send", "--all", "--node", "nowhere"], "unknown_node"),
    ]:
        status, out, _ = desk.sender.run(*words, "--json", "text")
        assert (status, json.loads(out)["error"]) == (1, code), words


def test_an_agent_keeps_its_topics_after_clear_a_kill_and_a_resume_but_the_next_agent_has_none(desk):
    def listeners():
        rows = desk.sender.run("send", "--json", "--topic", "gpu", "text")[1].splitlines()
        return [json.loads(row).get("to", {}).get("address", "").partition("@")[0] for row in rows]

    api = desk.claude(conversation(1), "api")
    state = json.loads(api.run("status", "--topics", "gpu, GPU,", "--json", "working", "a plan")[1])
    assert (state["topics"], state["summary"]) == (["GPU"], "a plan")
    api.clear(conversation(2))
    assert listeners() == ["api-vm"]
    for end in (lambda session: session.exit(), lambda session: kill(session.agent)):
        end(api)
        assert listeners() == [""]
        api = desk.claude(conversation(2), "api")
        assert listeners() == ["api-vm"]
    api.exit()
    desk.claude(conversation(3), "api")
    assert listeners() == [""]


def test_invalid_topics_change_nothing_and_an_empty_list_removes_them(desk):
    def topics():
        return desk.nodes.registry()["agents"]["sender"]["expertise"]

    desk.sender.run("status", "--topics", "gpu")
    for listed in ("a\x1b[2J", "x" * 101, ",".join(map(str, range(101)))):
        assert (desk.sender.run("status", "--topics", listed)[0], topics()) == (1, ["gpu"])
        assert (desk.sender.run("join", "sender", "--expertise", listed)[0], topics()) == (1, ["gpu"])
    assert (desk.sender.run("status", "--topics", "")[0], topics()) == (0, [])


def test_an_agent_joins_with_the_valid_topics_of_its_environment(desk):
    api = Claude(desk, desk.agent("claude", "api"), conversation(1))
    api.extra = {"SOT_COMM_EXPERTISE": f"gpu, {'x' * 101}"}
    api.start()
    assert desk.nodes.registry()["agents"]["api-vm"]["expertise"] == ["gpu"]


def test_no_answer_is_promised_if_no_copy_was_sent(desk):
    status, out, errors = desk.sender.run("send", "--from", "cron", "--all", "--expect", "1m", "text")
    assert (status, out.startswith("FAILED -> sender@"), "note:" in errors) == (1, True, False)


def test_the_note_after_a_broadcast_names_all(desk):
    assert "--all" in desk.sender.run("send", "--broadcast", "text")[2]
    assert "--all" not in desk.sender.run("comm", "send", "--broadcast", "text")[2]
