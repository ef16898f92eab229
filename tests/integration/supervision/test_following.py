"""Mail follows a conversation through ``/clear``, and a session may answer whatever it was shown."""

import json
import signal

import pytest
from support.agent_world import conversation
from support.held import sql
from support.jobs import read_mail
from support.world import until


def run(session, command, *words):
    return json.loads(session.run(command, "--json", *words)[1])


def ask(session, *options):
    return run(session, "send", "--expect", "1h", *options, "sender", "question")["id"]


def collect(session, count):
    """Read until this many messages were shown, and return the last line of each."""
    mail = []
    until(lambda: mail.extend(read_mail(session)) or len(mail) >= count)
    return [line["msg"].splitlines()[-1] for line in mail]


def test_a_reply_after_clear_wakes_the_successor_and_stays_queued(desk):
    agent = desk.claude(conversation(1))
    asked = ask(agent)
    agent.clear(conversation(2))
    reply = run(desk.sender, "reply", asked, "answer")
    assert reply["outcome"] == "queued"
    agent.expect_wake()
    assert run(desk.sender, "message", reply["id"])["state"] == "handed over"
    assert [line["sotbus"]["id"] for line in read_mail(agent)] == [reply["id"]]
    assert run(desk.sender, "message", reply["id"])["state"] == "shown"
    assert run(agent, "reply", reply["id"], "thanks")["outcome"] == "delivered"
    assert agent.run("message", "--body", reply["id"])[1] == "answer"
    assert "gets this message too" in desk.sender.run("reply", asked, "more")[2]
    bystander = desk.agent("pi", "bystander")  # the replier's mail counts as awaited in the second of its answer
    bystander.join("bystander")
    assert "reads no mail" in bystander.run("send", conversation(1), "other")[2]
    assert desk.claude(conversation(1)).poll() == ["answer", "more", "other"]


@pytest.mark.never_rerun
@pytest.mark.slow
def test_each_kind_of_answer_follows_two_clears_once_across_kills(desk):
    agent, stranger = desk.claude(conversation(1)), desk.claude(conversation(9), "other")
    agent.hook("subagent-start", agent_id="child")
    read, early, by_child = ask(agent), ask(agent), ask(agent, "--as", "child")
    run(desk.sender, "reply", read, "read")
    assert agent.poll() == ["read"]
    ask(agent)
    read_mail(desk.sender)
    run(stranger, "send", conversation(1), "not an answer")
    run(desk.sender, "reply", early, "early")
    run(desk.sender, "reply", by_child, "for the child")
    agent.clear(conversation(2))
    run(desk.sender, "send", conversation(1), "plain")
    agent.expect_wake()
    desk.node.end(signal.SIGKILL)
    sql(desk.nodes, "DELETE FROM passed")  # as if it was killed before it recorded the copies
    agent.clear(conversation(3))
    desk.serve()
    assert sorted(collect(agent, 3)) == ["early", "for the child", "plain"]
    agent.exit()
    desk.node.end(signal.SIGKILL)
    desk.serve()
    run(desk.sender, "reply", early, "after the exit")
    assert collect(desk.claude(conversation(3)), 1) == ["after the exit"]


@pytest.mark.slow
def test_a_subagents_notice_and_its_late_reply_reach_the_parents_successor(desk):
    agent = desk.claude(conversation(1))
    agent.hook("subagent-start", agent_id="child")
    asked = run(agent, "send", "--expect", "1s", "--as", "child", "sender", "question")["id"]
    agent.hook("subagent-end", agent_id="child")
    agent.clear(conversation(2))
    assert "no further notice" in collect(agent, 1)[0]
    run(desk.sender, "reply", asked, "late")
    assert collect(agent, 1) == ["late"]
    assert collect(desk.claude(conversation(1)), 1) == ["late"]


@pytest.mark.quick
def test_a_reply_reaches_the_successor_of_a_conversation_that_cannot_be_resumed(desk):
    agent, old, new = desk.agent("pi", "other"), *({"PI_SESSION_ID": conversation(n)} for n in (1, 2))
    agent.join("asker", **old)
    asked = json.loads(agent.run("send", "--json", "--expect", "1h", "sender", "question", **old)[1])["id"]
    agent.join("asker", **new)
    until(lambda: run(desk.sender, "reply", asked, "answer").get("outcome") == "delivered")
    assert "answer" in agent.run("poll", **new)[1]


def test_an_awaited_reply_for_a_session_that_is_gone_becomes_a_notice(desk):
    gone = desk.agent("pi", "other")
    gone.join("gone", PI_SESSION_ID=conversation(1))
    asked = ask(gone)
    gone.end()
    assert run(desk.sender, "reply", asked, "answer")["error"] == "gone"
    reopened = desk.agent("pi", "other")
    reopened.join("gone", PI_SESSION_ID=conversation(1))
    assert collect(reopened, 1) == ["answer"]


def test_a_resumed_agent_answers_what_it_read_under_a_handle_that_another_has_taken(desk):
    first = desk.claude(conversation(1))
    handle = first.whoami()["handle"]
    task = run(desk.sender, "send", handle, "task")["id"]
    assert first.poll() == ["task"]
    unread = run(desk.sender, "send", handle, "unread")["id"]
    first.exit()
    assert desk.claude(conversation(2)).whoami()["handle"] == handle
    resumed = desk.claude(conversation(1))
    assert run(resumed, "reply", task, "done").get("outcome") == "delivered"
    assert resumed.run("ack", task)[0] == resumed.run("thread", task)[0] == resumed.run("message", task)[0] == 0
    assert run(resumed, "reply", unread, "done")["error"] == "not_recipient"
    assert run(desk.claude(conversation(3)), "reply", task, "done")["error"] == "not_recipient"
