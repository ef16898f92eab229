"""Conversations on the hosts of one comm folder: their mail follows them, and answers find their way back."""

import pytest
from support import held
from support.agents import U, V
from support.federation import NFS4, TALK, Member
from support.jobs import until_notice
from support.world import until

pytestmark = pytest.mark.slow


def resume(site, conversation=U):
    site.agents.append(agent := Member(site, "claude", "project"))
    switch(agent, conversation)
    return agent


def switch(agent, conversation):
    agent.hook("start", "claude", {"session_id": conversation}, CLAUDE_CODE_SESSION_ID=conversation)


def collect(agent, count):
    mail = []
    until(lambda: mail.extend(agent.mail()) or len(mail) >= count)
    return [line["sotbus"].get("notice", {}).get("kind", line["msg"]) for line in mail]


def start_pool(federation):
    hub, one, two = (federation.site(f"ann.{host}") for host in ("hub", "one", "two"))
    federation.star(hub, one, two, role="guest")
    federation.share_folder(hub, {one: NFS4, two: NFS4})
    federation.start()
    return hub, one, two


def test_what_waits_follows_from_guest_to_guest_and_back(federation, gated):
    hub, one, two = start_pool(federation)
    boss, beside, agent = hub.agent("boss"), two.agent("beside"), resume(two)
    job, asked = gated(agent), agent.send(boss.address, "question", "--expect", "1h")["id"]
    read = boss.send(f"{U}@two", "read")["id"]
    assert collect(agent, 1) == ["read"]
    agent.end()
    queued = boss.send(f"{U}@two", "queued")["id"]

    agent = resume(one)
    assert "also ran on two" in "".join(agent.run("jobs")[1:])
    assert collect(agent, 1) == ["queued"]
    assert "another host" in boss.run("reply", asked, "answer")[2]
    job.finish()
    assert collect(agent, 2) == ["answer", "job"]
    until_notice(beside, job.id, "sent")
    for message_id in (read, queued):
        agent.ok("ack", message_id)
        agent.ok("reply", message_id, "done")
        assert boss.json("message", message_id)["state"] == "replied"
    assert agent.json("reply", "unknown", "done")["error"] == "not_found"

    unread = boss.send(f"{U}@two", "there and back")["id"]
    until(lambda: "there and back" in one.texts())
    agent.end()
    agent = resume(two)
    assert collect(agent, 1) == ["there and back"]
    agent.ok("reply", unread, "done")
    assert collect(boss, 4) == ["question", "done", "done", "done"]

    two.trust(hub, role="hub", allow=(*TALK, "relayed"), default_route=True)  # no longer the same user
    agent.end()
    assert resume(one).json("reply", read, "refused")["error"] == "op_denied"


def test_a_question_by_handle_ends_early_when_its_recipient_dies_on_another_host(federation):
    hub, one, two = start_pool(federation)
    askers, agent = [hub.agent("boss"), one.agent("peer")], resume(two)
    for asker in askers:
        asker.ok("send", "--expect", "1h", "@project-vm", "question")
    assert collect(agent, 2) == ["question", "question"]
    agent.end()
    for asker in askers:
        [notice] = until(asker.mail)
        assert [notice["sotbus"]["notice"][key] for key in ("reason", "read")] == ["ended", True]


@pytest.mark.parametrize("trust", [{"allow": TALK}, {"allow": ("send",), "same_user": True}], ids=["user", "right"])
def test_a_host_that_refuses_to_describe_its_dead_agent_leaves_the_notice_to_the_deadline(federation, trust):
    hub, _, two = start_pool(federation)
    asker, agent = hub.agent("boss"), resume(two)
    two.trust(hub, role="hub", default_route=True, **trust)
    agent.end()
    asker.ok("send", "--expect", "1s", "@project-vm", "question")
    [notice] = until(asker.mail)
    assert [notice["sotbus"]["notice"][key] for key in ("reason", "state")] == ["timeout", "running"]


def test_a_plain_send_to_its_new_handle_answers_a_conversation_that_moved(federation):
    hub, one, two = start_pool(federation)
    boss, silent, agent = hub.agent("boss"), hub.agent("silent"), resume(two)
    _, ignored = (agent.send(other.address, "question", "--expect", "1h")["id"] for other in (boss, silent))
    assert collect(boss, 1) == ["question"]
    agent.end()
    agent = resume(one)
    boss.ok("send", f"{agent.json('whoami')['handle']}@one", "answer")
    boss.end()
    assert collect(agent, 1) == ["answer"]
    silent.end()
    assert [line["sotbus"]["notice"]["message"] for line in until(agent.mail)] == [ignored]


def test_such_an_answer_counts_before_the_new_host_has_announced_the_move(federation):
    hub, one, two = start_pool(federation)
    boss, silent, agent = hub.agent("boss"), hub.agent("silent"), resume(two)
    agent.send(boss.address, "answered", "--expect", "1h")
    agent.send(silent.address, "ignored", "--expect", "1h")
    assert collect(boss, 1) == ["answered"]
    agent.end()
    one.process.end()
    handle = resume(one).json("whoami")["handle"]
    boss.ok("send", "--key", "attested", f"@{handle}", "answer")
    boss.end()
    silent.end()

    def list_notices():
        return [text for text in two.texts() if text.startswith("No reply")]

    until(lambda: any('"ignored"' in text for text in list_notices()))
    assert len(list_notices()) == 1


def test_a_held_reply_from_another_node_reaches_the_successor_which_answers_it(federation):
    desk, laptop = held.linked(federation)
    replier, agent = desk.agent("replier"), resume(laptop)
    asked = agent.send(replier.address, "question", "--expect", "1h")["id"]
    held.stop(laptop, desk)
    switch(agent, V)
    reply = replier.json("reply", asked, "answer")
    assert reply["outcome"] == "held"
    held.start(laptop)
    assert collect(agent, 1) == ["answer"]
    agent.ok("message", agent.json("reply", reply["id"], "thanks")["id"])
    assert collect(replier, 2) == ["question", "thanks"]
    assert desk.command("human", "send", f"{U}@laptop", "stop at six").returncode == 0
    assert collect(agent, 1) == ["stop at six"]
