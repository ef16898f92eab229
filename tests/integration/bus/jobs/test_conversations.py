"""What ``run`` promises to each kind of agent, and its notices in a process that runs several conversations."""

import pytest
from support.agent_world import Codex, conversation
from support.jobs import only_notice, read_mail, until_notice


def replace(old, number, replaces):
    """Start a conversation in the process of another, which stays live. Return once the node has read its record."""
    new = Codex(old.desk, old.agent, conversation(number))
    new.show(busy=False)
    new.hook("start", replaces=replaces)
    new.hook("subagent-start", agent_id="child")  # makes the node read the record now
    new.hook("subagent-end", agent_id="child")
    return new


@pytest.mark.slow
def test_notice_passes_over_a_replaced_conversation_that_lingers_until_that_is_used_again(desk, gated):
    bystander = desk.codex(conversation(1))
    first = desk.codex(conversation(2), bystander.agent)
    elsewhere = desk.codex(conversation(3))
    kept, moved, foreign = gated(bystander), gated(first), gated(elsewhere)
    second = replace(first, 4, replaces=True)
    third = replace(second, 5, replaces=second.conversation)
    replace(third, 6, replaces=elsewhere.conversation)  # another process runs that one
    for job, reader in ((moved, third), (kept, bystander), (foreign, elsewhere)):
        job.finish()
        only_notice(reader, job.id)
    again = gated(first)
    again.finish()
    only_notice(first, again.id)


@pytest.mark.quick
def test_notice_stays_with_its_conversation_if_nothing_says_that_it_was_replaced(desk, gated):
    old = desk.codex(conversation(1))
    job = gated(old)
    new = Codex(desk, old.agent, conversation(2))
    new.hook("start", source="clear")
    old.exit()
    job.finish()
    assert "parked" in until_notice(new, job.id, "unread")["notice_detail"]
    assert read_mail(new) == []


@pytest.mark.slow
def test_only_an_agent_that_can_be_woken_is_told_to_end_its_turn(desk):
    agent = desk.claude(conversation(1))
    assert "sotbus run -- COMMAND and end your turn" in agent.hook("start")
    assert "you can end your turn" in agent.run("run", "true")[1]
    agent.extra = {"CLAUDE_CODE_ENTRYPOINT": "sdk-cli"}
    assert "end your turn" not in agent.hook("start")
    for session in (agent, desk.sender):  # a batch run, and an agent without hooks
        said = session.run("run", "true")[1]
        assert "sotbus poll --wait" in said
        assert "end your turn" not in said
