"""A job's notice follows its conversation, and reaches other recipients on any node."""

import json

import pytest
from support.agent_world import conversation
from support.jobs import listed, only_notice, read_mail, until_notice
from support.world import until


@pytest.mark.slow
def test_notice_goes_to_the_successor_after_clear_even_if_the_node_missed_it(desk, gated):
    agent = desk.claude(conversation(1))
    first, second = gated(agent), gated(agent)
    tracked = agent.run("track", "--json", f"pid:{desk.sender.process.pid}")[1]
    agent.clear(conversation(2))
    first.finish()
    agent.expect_wake()
    assert agent.run("track", "--json", f"pid:{desk.sender.process.pid}")[1] == tracked
    assert [line["to"] for line in read_mail(agent)] == [conversation(2)]
    desk.node.end()
    agent.clear(conversation(3))
    agent.clear(conversation(4))
    agent.exit()
    second.finish()
    desk.serve()
    assert "parked" in until_notice(desk.sender, second.id, "unread")["notice_detail"]
    resumed = desk.claude(conversation(4))
    resumed.expect_wake()
    only_notice(resumed, second.id)


@pytest.mark.never_rerun
@pytest.mark.slow
def test_unread_notice_moves_to_the_successor_and_is_shown_once(desk, gated):
    agent = desk.claude(conversation(1))
    read, unread = gated(agent), gated(agent)
    read.finish()
    only_notice(agent, read.id)
    unread.finish()
    until_notice(agent, unread.id, "unread")
    agent.clear(conversation(2))
    assert [line["sotbus"]["notice"]["job"] for line in until(lambda: read_mail(agent))] == [unread.id]
    agent.exit()
    assert read_mail(desk.claude(conversation(1))) == []


@pytest.mark.slow
def test_notice_waits_for_its_own_conversation_not_for_the_next_holder_of_the_handle(desk, gated):
    desk.claude(conversation(3)).exit()
    agent = desk.claude(conversation(1))
    own, told = gated(agent), gated(desk.sender, "--to", agent.whoami()["handle"])
    agent.clear(conversation(3))  # as /resume does: that conversation is not new
    for job in (own, told):
        job.finish()
        until_notice(agent, job.id, "unread")
    assert read_mail(agent) == read_mail(desk.sender) == []
    assert "its notice is unread: the conversation is parked" in agent.run("jobs")[1]
    mail = read_mail(desk.claude(conversation(1)))
    assert [line["sotbus"]["notice"]["job"] for line in mail] == [own.id, told.id]
    assert "Started by: sender" in mail[1]["msg"]


def test_notice_for_a_session_that_is_gone_is_undelivered_until_it_is_reopened(desk, gated):
    gone = desk.agent("pi", "other")
    gone.join("gone", PI_SESSION_ID=conversation(1))
    job = gated(gone)
    gone.end()
    job.finish()
    assert "cannot be resumed" in until_notice(desk.sender, job.id, "undelivered")["notice_detail"]
    reopened = desk.agent("pi", "other")
    reopened.join("gone", PI_SESSION_ID=conversation(1))
    only_notice(reopened, job.id)


@pytest.mark.slow
def test_notice_of_a_closed_terminal_goes_to_the_next_one_with_its_handle(desk, gated):
    first = desk.agent("shell")
    assert first.run("join", "--name", "alice", "--pid", str(first.process.pid))[0] == 0
    unread, later = gated(first), gated(first)
    unread.finish()
    until_notice(first, unread.id, "unread")
    assert first.run("leave")[0] == 0
    first.end()
    later.finish()
    until(lambda: listed(desk.sender)[later.id].get("notice_detail"))
    second = desk.agent("shell")
    assert second.run("join", "--name", "alice", "--pid", str(second.process.pid))[0] == 0
    until_notice(second, later.id, "unread")
    assert [line["sotbus"]["notice"]["job"] for line in read_mail(second)] == [unread.id, later.id]


@pytest.mark.slow
def test_notice_for_a_closed_fork_waits_for_its_conversation(desk, gated):
    first, fork = desk.claude(conversation(1)), desk.claude(conversation(1))
    job = gated(fork)
    first.exit()
    fork.exit()
    job.finish()
    until_notice(desk.sender, job.id, "unread")
    only_notice(desk.claude(conversation(1)), job.id)


@pytest.mark.slow
def test_prune_keeps_a_closed_session_that_awaits_a_job(desk, gated):
    waiting, other = desk.claude(conversation(1)), desk.claude(conversation(2), "other")
    job = gated(waiting)
    waiting.exit()
    other.exit()

    def is_pruned():
        assert desk.sender.run("prune", "--ended", "--older", "1ms", "--yes")[0] == 0
        return json.loads(desk.sender.run("resolve", "--json", conversation(2))[1]).get("error") == "not_found"

    until(is_pruned)
    job.finish()
    assert "parked" in until_notice(desk.sender, job.id, "unread")["notice_detail"]


@pytest.mark.quick
def test_muted_session_cannot_reach_its_recipient_through_a_notice(desk):
    agent = desk.claude(conversation(1))
    assert agent.run("mute", "sender")[0] == 0
    refused = desk.sender.run("track", "--json", "--to", conversation(1), f"pid:{desk.sender.process.pid}")[1]
    assert (json.loads(refused)["error"], listed(agent)) == ("op_denied", {})


@pytest.mark.slow
@pytest.mark.parametrize("to", ["far@bob.gpu", "@far"])
def test_notice_waits_for_another_node_and_delays_no_local_one(federation, gated, to):
    here, there = federation.site("bob.laptop"), federation.site("bob.gpu")
    federation.star(here, there)
    federation.start()
    near, far = here.agent("near"), there.agent("far")
    assert near.json("run", "--to", "nobody@bob.gpu", "true")["error"] == "not_found"
    remote, local = gated(near, "--to", to), gated(near)
    there.process.end()
    here.until_links(up=False)
    remote.finish("exit 5")
    until(lambda: listed(near)[remote.id].get("notice_detail"))
    local.finish()
    only_notice(near, local.id)
    there.start()
    until_notice(near, remote.id, "sent")
    (line,) = far.mail()
    assert (line["from"], line["sotbus"]["notice"]["exit_status"]) == ("sotbus@bob.laptop", 5)
    assert far.json("reply", line["sotbus"]["id"], "thanks")["error"] == "bad_request"
    assert near.mail() == []
