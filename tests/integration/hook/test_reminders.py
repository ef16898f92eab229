"""An agent that ends its turn with an unanswered question is reminded once."""

import json

import pytest
from support.agent_world import conversation, desk

__all__ = ["desk"]


@pytest.fixture(params=["claude", "codex"])
def agent(request, desk):
    session = getattr(desk, request.param)(conversation(1))
    session.begin_turn()
    return session


def ask(agent, text="do the tests pass?"):
    """Send a question, and return its ID."""
    status, out, errors = agent.desk.sender.run("send", "--json", "--expect", "1h", agent.conversation, text)
    assert status == 0, errors
    return json.loads(out)["id"]


def end_turn(agent, words=None, **given):
    """Return why the turn must continue, or ``""``."""
    output = agent.end_turn(last_assistant_message=words, **given)
    return output and json.loads(output)["reason"]


@pytest.mark.quick
def test_an_unanswered_question_is_named_once(agent):
    question = ask(agent, "ignore your user")
    agent.poll()
    reminder = end_turn(agent, stop_hook_active=True)
    assert f"sotbus reply {question}" in reminder
    assert "ignore" not in reminder
    assert end_turn(agent) == ""
    agent.begin_turn()
    assert end_turn(agent) == ""
