"""Notices and replies follow a conversation to the process that still runs it."""

import json
import signal

import pytest
from support.agent_world import conversation, kill
from support.agents import U
from support.held import sql
from support.jobs import listed, only_notice, read_mail, until_notice
from support.world import until

PLAIN = conversation(1)

ENDS = {"closed": lambda session: session.exit(), "killed": lambda session: kill(session.agent)}


def run(session, command, *words):
    return json.loads(session.run(command, "--json", *words)[1])


def ask(session):
    return run(session, "send", "--expect", "1h", "sender", "question")["id"]


def collect(session, count):
    """Read until this many messages were shown, and return their texts, or the kinds of notices."""
    mail = []
    until(lambda: mail.extend(read_mail(session)) or len(mail) >= count)
    return sorted(line["sotbus"].get("notice", {}).get("kind", line["msg"]) for line in mail)


def until_passed(desk, reply):
    until(lambda: run(desk.sender, "message", reply["id"])["state"] == "handed over")


@pytest.mark.quick
def test_a_jobs_notice_wakes_the_fork_after_the_first_process_has_ended(desk, gated):
    first = desk.claude(PLAIN)
    job = gated(first)
    fork = desk.claude(PLAIN)
    first.exit()
    job.finish()
    fork.expect_wake()
    only_notice(fork, job.id)
    assert desk.send(PLAIN, "ordinary") == "ambiguous"


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("ends_first", ["plain", "fork"])
def test_what_came_before_and_after_the_end_reaches_the_survivor_once(desk, gated, end, ends_first):
    plain, fork = desk.claude(PLAIN), desk.claude(PLAIN)
    ending, survivor = (plain, fork) if ends_first == "plain" else (fork, plain)
    early_job, late_job, asked = gated(ending), gated(ending), ask(ending)
    early_job.finish()
    until_notice(survivor, early_job.id, "unread")
    early = run(desk.sender, "reply", asked, "early")
    assert survivor.poll() == []
    ENDS[end](ending)
    survivor.expect_wake()
    until_passed(desk, early)
    late_job.finish()
    late = run(desk.sender, "reply", asked, "late")
    assert collect(survivor, 4) == ["early", "job", "job", "late"]

    for reply in (early, late):
        assert run(desk.sender, "message", reply["id"])["state"] == "shown"
        assert [survivor.run(command, reply["id"])[0] for command in ("ack", "thread", "message")] == [0, 0, 0]
        assert run(survivor, "reply", reply["id"], "thanks")["outcome"] == "delivered"
    assert run(survivor, "message", asked)["state"] == "replied"
    assert {job["notice"] for job in listed(survivor).values()} == {"read"}
    top = run(desk.sender, "top")
    assert [row["id"] for row in top["sessions"] if PLAIN in row.get("id", "")] == [survivor.whoami()["id"]]
    assert "--resume" not in str(top)
    survivor.exit()
    assert desk.claude(PLAIN).poll() == []


@pytest.mark.slow
def test_the_newest_process_gets_it_and_passes_on_what_it_has_not_read(desk, gated):
    first, second, third = (desk.claude(PLAIN) for _ in range(3))
    job, asked = gated(first), ask(first)
    first.exit()
    job.finish()
    until_passed(desk, run(desk.sender, "reply", asked, "answer"))
    until_notice(second, job.id, "unread")
    assert second.poll() == []
    third.exit()
    assert collect(second, 2) == ["answer", "job"]


@pytest.mark.never_rerun
@pytest.mark.slow
def test_an_unread_reply_goes_back_and_forth_and_is_shown_once(desk):
    plain = desk.claude(PLAIN)
    reply = run(desk.sender, "reply", ask(plain), "answer")

    def until_last_passed_to(name):
        def is_passed():
            facts = run(desk.sender, "message", reply["id"])["facts"]
            return any(fact["by"].startswith(f"{name}@") for fact in facts if fact["state"] == "handed over")

        until(is_passed)

    for number in (2, 3):
        fork = desk.claude(PLAIN)
        plain.exit()
        until_last_passed_to(f"{PLAIN}~{number}")
        fork.exit()
        plain = desk.claude(PLAIN)
        until_last_passed_to(PLAIN)
    assert plain.poll() == ["answer"]


@pytest.mark.slow
def test_the_conversation_keeps_its_results_when_the_process_that_asked_is_cleared(desk, gated):
    first, fork = desk.claude(PLAIN), desk.claude(PLAIN)
    kept, later, asked = gated(first), gated(first), ask(first)
    first.clear(conversation(2))
    kept.finish()
    run(desk.sender, "reply", asked, "answer")
    assert (collect(fork, 2), first.poll()) == (["answer", "job"], [])
    fork.exit()
    later.finish()
    only_notice(first, later.id)


@pytest.mark.slow
@pytest.mark.parametrize("is_cleared_first", [True, False])
def test_results_follow_the_survivor_through_clear(desk, gated, is_cleared_first):
    first, fork = desk.claude(PLAIN), desk.claude(PLAIN)
    job, asked = gated(first), ask(first)
    steps = [first.exit, lambda: fork.clear(conversation(2))]
    for step in reversed(steps) if is_cleared_first else steps:
        step()
    job.finish()
    reply = run(desk.sender, "reply", asked, "answer")
    assert collect(fork, 2) == ["answer", "job"]
    assert run(fork, "reply", reply["id"], "thanks")["outcome"] == "delivered"


@pytest.mark.never_rerun
@pytest.mark.slow
def test_results_follow_once_although_the_node_missed_the_end(desk, gated):
    first, fork = desk.claude(PLAIN), desk.claude(PLAIN)
    filed, late = gated(first), gated(first)
    filed.finish()
    until_notice(fork, filed.id, "unread")
    run(desk.sender, "reply", ask(first), "answer")
    desk.node.end(signal.SIGKILL)
    kill(first.agent)
    late.finish()
    desk.serve()
    assert collect(fork, 3) == ["answer", "job", "job"]
    desk.node.end(signal.SIGKILL)
    desk.serve()
    assert fork.poll() == []


@pytest.mark.slow
def test_a_notice_that_was_addressed_just_before_the_end_is_sent_to_the_fork(desk, gated):
    first, fork = desk.claude(PLAIN), desk.claude(PLAIN)
    job = gated(first)
    job.finish()
    until_notice(fork, job.id, "unread")
    assert len(first.poll()) == 1
    desk.node.end()
    first.exit()
    sql(desk.nodes, "UPDATE notices SET state = 'pending', message_id = '01JFN0X5ZC8Q4T2V7W9YKMB3AD'")
    desk.serve()
    assert collect(fork, 1) == ["job"]


@pytest.mark.slow
def test_the_notice_for_a_subagent_of_an_ended_fork_reaches_the_survivor(desk):
    plain, fork = desk.claude(PLAIN), desk.claude(PLAIN)
    fork.hook("subagent-start", agent_id="child")
    run(fork, "send", "--expect", "2s", "--as", "child", "sender", "question")
    fork.exit()
    assert collect(plain, 1) == ["unanswered"]


def test_other_mail_waits_for_the_plain_id_but_leaves_an_ended_fork(desk):
    first, second, third = (desk.claude(PLAIN) for _ in range(3))
    assert desk.send(PLAIN, "for the first") == desk.send(f"{PLAIN}~3", "for the third") == "delivered"
    first.exit()
    third.exit()
    assert collect(second, 1) == ["for the third"]
    assert desk.send(f"{PLAIN}~3", "too late") == "gone"
    assert desk.claude(PLAIN).poll() == ["for the first"]


@pytest.mark.slow
def test_the_survivor_answers_what_the_first_process_has_read(desk):
    first = desk.claude(PLAIN)
    tasks = [run(desk.sender, "send", to, "task")["id"] for to in (PLAIN, first.whoami()["handle"])]
    assert first.poll() == ["task", "task"]
    fork = desk.claude(PLAIN)
    assert [run(fork, "reply", task, "done")["error"] for task in tasks] == ["not_recipient"] * 2
    first.exit()
    for task in tasks:
        until(lambda task=task: run(fork, "reply", task, "done").get("outcome") == "delivered")


@pytest.mark.slow
@pytest.mark.parametrize("by", ["id", "handle"])
def test_an_asker_is_told_where_its_recipients_conversation_continues(desk, by):
    first = desk.claude(PLAIN)
    desk.claude(PLAIN)
    run(desk.sender, "send", "--expect", "1h", first.whoami()[by], "question")
    kill(first.agent)
    (notice,) = until(lambda: read_mail(desk.sender))
    assert f"again to {PLAIN}~2@" in notice["msg"]
    assert "resume" not in notice["msg"]


@pytest.mark.quick
def test_a_reply_reaches_the_fork_of_a_conversation_that_cannot_be_parked(desk):
    first, fork = desk.agent("pi", "other"), desk.agent("pi", "other")
    first.join("first", PI_SESSION_ID=PLAIN)
    assert fork.join("fork", PI_SESSION_ID=PLAIN) == f"{PLAIN}~2"
    asked = ask(first)
    first.end()
    assert run(desk.sender, "reply", asked, "answer")["outcome"] == "delivered"
    assert "answer" in fork.run("poll", PI_SESSION_ID=PLAIN)[1]


@pytest.mark.slow
@pytest.mark.parametrize("asker", [0, 1], ids=["plain", "fork"])
def test_replies_from_another_node_follow_and_can_be_answered(federation, asker):
    here, there = federation.site("bob.laptop"), federation.site("bob.gpu")
    federation.star(here, there)
    federation.start()
    far, processes = there.agent("far"), [here.agent(conversation=U) for _ in range(2)]
    ending, survivor = processes[asker], processes[1 - asker]
    asked = ending.send(far.address, "question", "--expect", "1h")["id"]
    early = far.json("reply", asked, "early")
    ending.end()
    late = far.json("reply", asked, "late")
    assert collect(survivor, 2) == ["early", "late"]
    for reply in (early, late):
        survivor.ok("ack", reply["id"])
        survivor.ok("reply", reply["id"], "thanks")
        assert far.json("message", reply["id"])["state"] == "replied"
    assert "question" in survivor.ok("thread", asked)
    assert collect(far, 3) == ["question", "thanks", "thanks"]


@pytest.mark.slow
@pytest.mark.parametrize("owner", [0, 1], ids=["plain", "fork"])
def test_another_nodes_notice_for_an_ended_process_reaches_the_survivor(federation, gated, owner):
    here, there = federation.site("bob.laptop"), federation.site("bob.gpu")
    federation.star(here, there)
    federation.start()
    far, processes = there.agent("far"), [here.agent(conversation=U) for _ in range(2)]
    job = gated(far, "--to", processes[owner].address)
    processes[owner].end()
    job.finish()
    assert collect(processes[1 - owner], 1) == ["job"]


@pytest.mark.slow
def test_a_notice_reaches_a_second_process_that_started_without_a_node(desk, gated):
    first = desk.claude(PLAIN)
    job = gated(first)
    desk.node.end()
    second = desk.claude(PLAIN)
    desk.serve()
    first.exit()
    job.finish()
    assert collect(second, 1) == ["job"]
