"""``send --expect`` ends in an answer or in one notice, and agents that ask each other do not wait in vain."""

import json
import signal
import sqlite3
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing

import pytest
from support.agent_world import conversation, kill
from support.http_node import Place
from support.jobs import read_mail
from support.world import until


def expect(sender, to, within="1h", *options):
    """Send a question, and return its ID."""
    status, out, errors = sender.run("send", "--json", "--expect", within, *options, to, "question")
    assert status == 0, (out, errors)
    return json.loads(out)["id"]


def query(nodes, sql):
    with closing(sqlite3.connect(f"file:{nodes.base}/state/sotbus/node.db?mode=ro", uri=True)) as database:
        return database.execute(sql).fetchall()


def notices(desk, reader, count):
    """Wait until the node has filed this many notices, and return the reader's new ones by their question's ID."""
    until(lambda: query(desk.nodes, "SELECT count(*) FROM notices WHERE state <> 'pending'")[0][0] >= count)
    found = [line for line in read_mail(reader) if "notice" in line.get("sotbus", {})]
    by_id = {line["sotbus"]["notice"]["message"]: {**line["sotbus"]["notice"], "text": line["msg"]} for line in found}
    assert len(by_id) == len(found)
    return by_id


@pytest.mark.never_rerun
@pytest.mark.slow
def test_only_the_unanswered_questions_get_a_notice_even_across_a_kill(desk):
    asker, plain, replier = desk.sender, *(desk.claude(conversation(n), f"project{n}") for n in (1, 2))
    replier.run("send", "sender", "this came before the questions")
    expect(asker, plain.conversation)
    replied, ignored = expect(asker, replier.conversation), expect(asker, replier.conversation, "1s", "--key", "k")
    assert replier.run("reply", "--quiet", replied, "answer")[0] == 0
    assert '"quiet"' not in asker.run("log", "--json")[1]
    desk.node.end(signal.SIGKILL)
    assert plain.poll() == ["question"]
    assert plain.run("send", "@sender", "answered while no node runs")[0] == 0
    desk.serve()
    assert expect(asker, replier.conversation, "1s", "--key", "k") == ignored
    last = expect(asker, plain.conversation, "1s")
    found = notices(desk, asker, 2)
    assert {name: (notice["reason"], notice["read"], notice["state"]) for name, notice in found.items()} == {
        ignored: ("timeout", False, "idle"),
        last: ("timeout", False, "idle"),
    }
    until(lambda: not query(desk.nodes, "SELECT message_id FROM expectations WHERE ended = 0"))


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["exit", "kill", "clear and kill"])
def test_a_plain_answer_counts_although_the_asker_has_ended_before_the_next_check(desk, ending):
    asker, recipient = (desk.claude(conversation(n), f"project{n}", lost=["wait"]) for n in (1, 2))
    handle = asker.whoami()["handle"]
    expect(asker, recipient.conversation)
    assert recipient.poll() == ["question"]
    if ending == "clear and kill":
        asker.clear(conversation(3))
    desk.node.end(signal.SIGKILL)
    assert recipient.run("send", f"@{handle}", "the answer")[0] == 0
    if ending == "exit":
        asker.exit()
    else:
        kill(asker.agent)
    desk.serve()
    until(lambda: not query(desk.nodes, "SELECT message_id FROM expectations WHERE ended = 0"))
    assert query(desk.nodes, "SELECT text FROM notices") == []


def test_a_plain_answer_counts_although_its_running_author_has_left(desk):
    recipient = desk.claude(conversation(1), lost=["wait"])
    expect(desk.sender, recipient.conversation)
    desk.node.end()
    assert recipient.poll() == ["question"]
    assert recipient.run("comm", "send", "@sender", "the answer")[0] == 0
    assert recipient.run("leave")[0] == 0
    desk.serve()
    until(lambda: not query(desk.nodes, "SELECT message_id FROM expectations WHERE ended = 0"))
    assert query(desk.nodes, "SELECT text FROM notices") == []


@pytest.mark.slow_variants
@pytest.mark.parametrize("command", [("send",), ("comm", "send")])
@pytest.mark.parametrize("name", ["id", "handle"])
def test_an_answer_to_a_handle_counts_although_its_author_has_exited(desk, command, name):
    recipient = desk.claude(conversation(1), lost=["wait"])
    expect(desk.sender, recipient.conversation if name == "id" else recipient.whoami()["handle"])
    assert recipient.poll() == ["question"]
    assert recipient.run(*command, "@sender", "the answer")[0] == 0
    recipient.exit()
    until(lambda: not query(desk.nodes, "SELECT message_id FROM expectations WHERE ended = 0"))
    assert query(desk.nodes, "SELECT text FROM notices") == []


def test_the_notice_is_early_if_the_recipient_cannot_answer(desk):
    ending, cleared = (desk.claude(conversation(n), f"project{n}", lost=["wait"]) for n in (1, 2))
    to_handle = expect(desk.sender, f"@{cleared.whoami()['handle']}")
    asked = [expect(desk.sender, session.conversation) for session in (ending, cleared)]
    ending.exit()
    cleared.clear(conversation(4))
    found = notices(desk, desk.sender, 2)
    assert [found[name]["reason"] for name in asked] == ["ended", "cleared"]
    assert conversation(4) in found[asked[1]]["text"]
    assert to_handle not in found  # the new conversation gets the handle's unread mail


def test_other_mail_does_not_answer_a_question_that_is_unread(desk):
    busy = desk.claude(conversation(1), lost=["wait"])
    older = json.loads(desk.sender.run("send", "--json", busy.conversation, "older mail")[1])["id"]
    assert busy.poll() == ["older mail"]
    asked = expect(desk.sender, busy.conversation)
    assert busy.run("reply", older, "done")[0] == busy.run("send", "@sender", "and more")[0] == 0
    kill(busy.agent)
    notice = notices(desk, desk.sender, 1)[asked]
    assert (notice["reason"], notice["read"]) == ("ended", False)


@pytest.mark.quick
def test_a_service_expects_over_http_and_an_anonymous_sender_cannot(nodes):
    place = Place(nodes)
    (asker, client), (silent, _) = place.service(), place.service()
    question = {"to": silent, "text": "question", "expect": "1s"}
    assert place.anybody.post("/v1/messages", question).error[0] == 400
    assert place.lines(silent) == []
    sent = client.post("/v1/messages", question).body
    until(lambda: place.lines(asker))
    (message,) = client.get("/v1/inbox").body["messages"]
    assert (message["notice"]["message"], message["notice"]["state"]) == (sent["id"], "running")


@pytest.mark.slow
def test_one_of_two_agents_that_ask_each_other_stops_waiting(desk):
    agents = [desk.claude(conversation(n), f"project{n}", lost=["wait"]) for n in (1, 2)]
    with ThreadPoolExecutor() as threads:
        asks = {
            threads.submit(asker.run, "ask", "--json", "--wait", "1m", other.conversation, "question"): asker
            for asker, other in (agents, agents[::-1])
        }
        stopped = next(as_completed(asks))
        status, out, errors = stopped.result()
        assert (status, json.loads(out)["error"]) == (75, "mutual_ask")
        replier = asks.pop(stopped)
        question = json.loads(replier.run("poll", "--json")[1])["sotbus"]["id"]
        assert question in errors
        assert replier.run("reply", question, "the answer")[0] == 0
        ((waiting, asker),) = asks.items()
        status, out, _ = waiting.result()  # both stop if they check at the same moment
    mail = asker.poll()
    assert "question" in mail
    assert "the answer" in (mail if status == 75 else out)


@pytest.mark.slow
def test_the_reply_stays_unread_if_the_turn_ended_while_ask_waited(desk, tmp_path):
    agent, ended = desk.claude(conversation(1)), tmp_path / "ended"
    agent.begin_turn()
    agent.agent.leave(ended, tmp_path / "output", "ask", "sender", "question", **agent.hook_environ())
    question = json.loads(desk.sender.run("poll", "--json", "--wait", "1m")[1])["sotbus"]["id"]
    agent.end_turn()
    desk.sender.run("reply", question, "the answer")
    assert until(lambda: ended.exists() and ended.read_text()) == "0"
    agent.expect_wake()
    assert agent.poll() == ["the answer"]


def test_the_summary_that_outlasts_the_state_folder_names_who_waits(desk):
    session = desk.claude(conversation(1))
    expect(session, "sender", "1h")
    path = desk.nodes.home / "state/open-work.vm"
    until(lambda: path.exists() and "1 awaited reply for project-vm" in path.read_text())
