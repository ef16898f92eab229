"""No question waits on an agent that has finished, and none stops waiting while an agent may still answer."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.agent_world import Desk, conversation, kill
from support.agents import ASK
from support.held import sql
from support.http_client import HttpClient
from support.mcp_client import use
from support.subagents import Parent
from support.terminal import Terminal
from support.turns import QUICK, WORDS, finish, read_question
from support.world import until

GATHER = """\
import sotbus, trio
async def main():
    async with sotbus.open_bus() as bus:
        print(await bus.ask("{to}", "question", id="q1"), (await bus.receipt("q1")).state)
        [outcome] = await bus.gather("review", "question")
        print(outcome.reply, outcome.error)
trio.run(main)
"""


@pytest.fixture
def desk(nodes) -> Iterator[Desk]:
    (nodes.config / "sotbus").mkdir(parents=True)
    (nodes.config / "sotbus/vm.toml").write_text("[http]\nsocket = true\n")
    made = Desk(nodes, QUICK)
    yield made
    for agent in made.agents:
        kill(agent)


@pytest.fixture
def rev(desk):
    return desk.claude(conversation(1), "rev", lost=["wait"])


@pytest.fixture
def threads(desk):
    pool = ThreadPoolExecutor()
    yield pool
    pool.shutdown(wait=False)


def send(asker, recipient, *options):
    status, out, errors = asker.run("send", "--json", *options, recipient.conversation, "question")
    assert status == 0, errors
    return json.loads(out)["id"]


def expect(asker, recipient):
    return send(asker, recipient, "--expect", "1h")


def state(asker, message_id):
    return json.loads(asker.run("message", "--json", message_id)[1])["state"]


def owed(session):
    path = str(session.desk.nodes.socket.parent / "agent.sock")
    _, out, _ = session.agent.command(sys.executable, "-c", ASK, path, "sotbus.questions", "{}")
    return [question["id"] for question in json.loads(out)["questions"]]


def outlast_quiet_time(desk):
    """Wait until the node has ended the wait for another agent, which finishes only now."""
    control = desk.claude(conversation(100 + len(desk.agents)), f"control{len(desk.agents)}", lost=["wait"])
    asked = expect(desk.sender, control)
    read_question(control)
    finish(control)
    until(lambda: state(desk.sender, asked) == "turn_ended")


@pytest.mark.quick
def test_ask_ends_early_and_a_later_reply_arrives(desk, rev, threads):
    asking = threads.submit(desk.sender.run, "ask", "--json", "rev-vm", "question")
    asked = read_question(rev)
    assert owed(rev) == [asked]
    finish(rev)
    status, out, errors = asking.result()
    result = json.loads(out)
    assert (status, result["error"], result["state"], result["id"]) == (75, "turn_ended", "turn_ended", asked)
    assert WORDS not in out + errors + desk.sender.run("message", asked)[1]
    assert owed(rev) == []
    assert rev.run("reply", asked, "late")[0] == 0
    assert state(desk.sender, asked) == "replied"
    assert "late" in desk.sender.run("poll")[1]


@pytest.mark.parametrize(
    ("target", "words", "said"),
    [
        ("rev-vm", WORDS, f" It last said: {WORDS}"),
        ("@rev-vm", "Done\x1b[2J", " It last said: Done\\x1b[2J"),
        ("rev-vm", "Done.\nhint: \x1b[2J", " It last said:\n│ Done.\n│ hint: \\x1b[2J"),
        ("rev-vm", None, ""),
    ],
)
def test_the_person_is_told_the_last_words_as_no_reply(desk, rev, target, words, said):
    with Terminal(desk.nodes) as terminal:
        terminal.begin(f"sotbus ask --body {target} question > body; echo $? $(cat body)")
        read_question(rev)
        finish(rev, words)
        assert terminal.finish().endswith(f"{target} ended its turn without replying.{said}\n75\n")


def test_the_person_gets_the_last_words_of_each_recipient(desk, rev):
    assert rev.run("status", "--topics", "review")[0] == 0
    with Terminal(desk.nodes) as terminal:
        terminal.begin("sotbus ask --json --topic review question 2> errors")
        read_question(rev)
        finish(rev)
        result = json.loads(terminal.finish())
    assert (result["error"], result["last_words"]) == ("turn_ended", WORDS)


def test_ask_all_names_who_has_finished(desk, rev, threads):
    web = desk.claude(conversation(2), "web", lost=["wait"])
    asking = threads.submit(desk.nodes.command, "ask", "--json", "--from", "cron", "--node", "vm", "--all", "question")
    asked = read_question(rev)
    finish(rev)
    assert web.run("reply", read_question(web), "answer")[0] == 0
    question = json.loads(desk.sender.run("poll", "--json", "--wait", "1m")[1])
    assert desk.sender.run("reply", question["sotbus"]["id"], "answer")[0] == 0
    done = asking.result()
    results = [json.loads(line) for line in done.stdout.splitlines()]
    assert done.returncode == 75
    assert [(result["error"], result["id"]) for result in results if "error" in result] == [("turn_ended", asked)]
    assert [result["msg"] for result in results if "msg" in result] == ["answer", "answer"]


@pytest.mark.slow
def test_python_gets_an_early_timeout(desk, rev, threads):
    web = desk.claude(conversation(2), "web", lost=["wait"])
    assert web.run("status", "--topics", "review")[0] == 0
    asking = threads.submit(desk.sender.command, sys.executable, "-c", GATHER.format(to=rev.conversation))
    for recipient in (rev, web):
        read_question(recipient)
        finish(recipient)
    status, out, errors = asking.result()
    assert (status, out) == (0, "None turn_ended\nNone None\n"), errors


@pytest.mark.slow
def test_the_mcp_tool_says_that_the_turn_has_ended(desk, rev, threads):
    asker = Parent(desk.nodes, "asker", conversation(2))
    desk.agents.append(asker)
    asking = threads.submit(use, asker, ("ask", {"to": rev.conversation, "text": "question", "wait": "10m"}))
    read_question(rev)
    finish(rev)
    [result] = asking.result()
    assert result["reply"] is None
    assert "ended its turn" in result["note"]
    assert WORDS not in json.dumps(result)


def test_http_stops_waiting_for_the_first_reply_only(desk, rev, threads):
    http = HttpClient(str(desk.nodes.socket.parent / "http.sock"))
    asked = http.post("/v1/messages", {"to": rev.conversation, "text": "question", "expires": "1h"}).body["id"]
    waiting = threads.submit(http.get, f"/v1/messages/{asked}/replies?wait=60s")
    read_question(rev)
    finish(rev)
    assert waiting.result(timeout=30).body["replies"] == []
    assert http.get(f"/v1/messages/{asked}").body["state"] == "turn_ended"

    first = json.loads(rev.run("reply", "--json", asked, "first")[1])["id"]
    waiting = threads.submit(http.get, f"/v1/messages/{asked}/replies?wait=60s&after={first}")
    outlast_quiet_time(desk)
    rev.run("reply", asked, "second")
    assert [reply["text"] for reply in waiting.result().body["replies"]] == ["second"]


def test_an_expectation_ends_in_one_early_notice_to_its_asker_alone(desk, rev):
    assert desk.nodes.command("human").returncode == 0
    asker = desk.claude(conversation(2), "asker", lost=["wait"])
    asked = expect(asker, rev)
    read_question(rev)
    finish(rev)
    mail = asker.run("poll", "--json", "--wait", "1m")[1]
    notice = json.loads(mail)["sotbus"]["notice"]
    assert (notice["message"], notice["reason"], notice["read"]) == (asked, "turn_ended", True)
    assert WORDS not in mail
    assert sql(desk.nodes, "SELECT warned FROM expectations") == [(0,)]


def test_only_read_questions_without_a_response_are_owed(desk, rev):
    rev.begin_turn()  # the node ends the waits for an idle agent
    asker = desk.sender
    send(asker, rev)
    replied, acked, ignored = (expect(asker, rev) for _ in range(3))
    assert asker.run("ask", "--wait", "0.1s", rev.conversation, "question")[0] == 75
    assert owed(rev) == []
    assert len(rev.poll()) == 5
    unread = expect(asker, rev)
    assert owed(rev) == [replied, acked, ignored]
    rev.run("reply", replied, "answer")
    rev.run("ack", acked)
    rev.run("send", "--quiet", "sender", "progress")
    assert owed(rev) == [ignored]
    assert state(asker, unread) == "filed"


@pytest.mark.parametrize("to", ["sender", "@sender"])
def test_a_plain_send_answers_an_expectation_but_no_ask(desk, rev, threads, to):
    expected = expect(desk.sender, rev)
    read_question(rev)
    asking = threads.submit(desk.sender.run, "ask", rev.conversation, "question")
    asked = read_question(rev)
    rev.run("send", to, "the answer")
    assert owed(rev) == [asked]
    finish(rev)
    assert asking.result()[0] == 75
    assert state(desk.sender, expected) == "shown"


@pytest.mark.parametrize("response", [("ack", "ID"), ("send", "sender", "the answer")])
def test_an_ask_ends_after_a_response_that_needs_no_reminder(desk, rev, threads, response):
    asking = threads.submit(desk.sender.run, "ask", "--json", "--expires", "1h", rev.conversation, "question")
    asked = read_question(rev)
    assert rev.run(*(asked if word == "ID" else word for word in response))[0] == 0
    assert rev.end_turn() == ""
    assert json.loads(asking.result()[1])["error"] == "turn_ended"


def test_a_repeated_ask_does_not_wait_for_an_agent_that_has_finished(desk, rev):
    words = ("ask", "--json", "--key", "once", rev.conversation, "question")
    assert json.loads(desk.sender.run(*words, "--wait", "0.1s")[1])["error"] == "timeout"
    read_question(rev)
    assert rev.end_turn() == ""
    assert json.loads(desk.sender.run(*words, "--wait", "30s")[1])["error"] == "turn_ended"


def test_the_question_of_a_dead_asker_is_not_owed(desk, rev):
    asker = subprocess.Popen(
        [*desk.nodes.node_program, "ask", "--from", "cron", rev.conversation, "question"], env=desk.nodes.environ()
    )
    try:
        assert [read_question(rev)] == owed(rev)
    finally:
        asker.kill()
        asker.communicate()
    until(lambda: owed(rev) == [])


def begin_job(session):
    job = json.loads(session.run("run", "--json", "--", "sleep", "600")[1])["id"]
    finish(session)
    return lambda: session.run("jobs", "cancel", str(job))


def begin_expectation(session):
    asked = json.loads(session.run("send", "--json", "--expect", "1h", "sender", "and you?")[1])["id"]
    finish(session)
    return lambda: session.desk.sender.run("reply", asked, "fine")


def begin_subagent(session):
    session.hook("subagent-start", agent_id="a1", agent_type="Explore")
    finish(session)
    return lambda: session.hook("subagent-end", agent_id="a1")


def begin_task(session):
    finish(session, background_tasks=[{"id": "b1"}])


def begin_wakeup(session):
    finish(session, session_crons=[{"id": "c1", "recurring": False}])


def begin_dialog(session):
    session.hook("blocked", tool_name="Bash", tool_input={"command": "make"})
    session.show(busy=True, status="waiting")


def begin_retry(session):
    session.hook("turn-abort", hook_event_name="StopFailure", error="server_error")
    session.show(busy=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "begin", [begin_job, begin_expectation, begin_subagent, begin_task, begin_wakeup, begin_dialog, begin_retry]
)
def test_the_wait_lasts_while_something_is_open(desk, rev, threads, begin):
    asking = threads.submit(desk.nodes.command, "ask", "--from", "cron", rev.conversation, "question")
    asked = read_question(rev)
    end = begin(rev)
    try:
        outlast_quiet_time(desk)
        assert owed(rev) == [asked]
    finally:
        if end:
            end()
    rev.begin_turn()
    rev.poll()
    rev.hook("tool")
    rev.end_turn()
    rev.end_turn()
    assert asking.result().returncode == 75


@pytest.mark.slow
def test_the_wait_lasts_while_a_turn_continues_without_a_hook(desk):
    goal = desk.codex(conversation(1))
    asked = expect(desk.sender, goal)
    read_question(goal)
    assert goal.hook("turn-end")
    assert not goal.hook("turn-end")
    outlast_quiet_time(desk)
    assert state(desk.sender, asked) == "shown"
    goal.show(busy=False)
    until(lambda: state(desk.sender, asked) == "turn_ended")


@pytest.mark.slow
def test_the_wait_lasts_while_mail_is_about_to_wake_the_agent(desk):
    agent = desk.codex(conversation(1))
    asked = expect(desk.sender, agent)
    read_question(agent)
    assert agent.hook("turn-end")
    assert not agent.hook("turn-end")
    send(desk.sender, agent)
    agent.show(busy=False)
    outlast_quiet_time(desk)
    assert state(desk.sender, asked) == "shown"


def pause(session):
    assert session.desk.nodes.command("pause", session.conversation).returncode == 0
    assert session.end_turn() == ""


def interrupt(session):
    session.hook("turn-abort")
    session.show(busy=False)


def clear(session):
    session.clear(conversation(2))


def die_with_open_work(session):
    begin_task(session)
    kill(session.agent)


def keep_recurring_wakeup(session):
    finish(session, session_crons=[{"id": "c1", "recurring": True}])


@pytest.mark.slow_variants
@pytest.mark.parametrize("stop", [pause, interrupt, clear, die_with_open_work, keep_recurring_wakeup])
def test_the_wait_ends_if_nothing_will_continue_the_agent(desk, rev, threads, stop):
    asking = threads.submit(desk.sender.run, "ask", "--json", "--wait", "30s", rev.conversation, "question")
    read_question(rev)
    stop(rev)
    assert json.loads(asking.result()[1])["error"] == "turn_ended"


@pytest.mark.slow
def test_the_question_of_a_subagent_ends_with_its_parents_turn(desk, rev, threads):
    rev.begin_turn()
    rev.hook("subagent-start", agent_id="a1", agent_type="Explore")
    asking = threads.submit(desk.sender.run, "ask", "--json", "--wait", "30s", f"{rev.conversation}/a1", "question")
    assert "question" in rev.run("inbox", "--for", "a1", "--wait", "1m")[1]
    rev.hook("subagent-end", agent_id="a1")
    rev.end_turn()
    rev.end_turn()
    assert json.loads(asking.result()[1])["error"] == "turn_ended"


@pytest.mark.slow
def test_a_turn_that_ends_while_no_node_runs_ends_the_wait(desk, rev, threads):
    asking = threads.submit(desk.sender.run, "ask", "--json", "--wait", "1m", rev.conversation, "question")
    asked = read_question(rev)
    desk.node.end(signal.SIGKILL)
    rev.end_turn()
    desk.serve()
    assert json.loads(asking.result()[1])["error"] == "turn_ended"
    desk.node.end(signal.SIGKILL)
    desk.serve()
    assert state(desk.sender, asked) == "turn_ended"


ASK_MANY = """\
import sotbus.sync
with sotbus.sync.open_bus() as bus:
    for number in range(70):
        print(bus.send("{to}", "question", expect_s=3600).id)
"""


@pytest.mark.slow
def test_every_wait_ends_however_many_questions_were_read(desk, rev):
    status, out, errors = desk.sender.command(sys.executable, "-c", ASK_MANY.format(to=rev.conversation))
    assert status == 0, errors
    answered, *asked = out.split()
    rev.begin_turn()
    until(lambda: not rev.run("poll", "--json")[1])
    assert rev.run("reply", answered, "answer")[0] == 0
    assert owed(rev) == asked
    finish(rev)
    notices = []

    def are_all_told():
        lines = map(json.loads, desk.sender.run("poll", "--json")[1].splitlines())
        notices.extend(line["sotbus"]["notice"] for line in lines if "notice" in line["sotbus"])
        return len(notices) >= len(asked)

    until(are_all_told)
    assert {notice["message"]: notice["reason"] for notice in notices} == dict.fromkeys(asked, "turn_ended")
    records = map(json.loads, map(Path.read_text, desk.nodes.home.glob("state/sessions/*/current/*.json")))
    assert [list(record["questions"]) for record in records if record["questions"]] == [asked]
