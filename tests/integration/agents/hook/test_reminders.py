"""The end of an agent's turn: the one reminder of each unanswered question, and the last words."""

import json

import pytest
from support.agent_world import conversation, last_words


@pytest.fixture(params=["claude", "codex"])
def agent(request, desk):
    session = getattr(desk, request.param)(conversation(1), lost=["wait"])
    session.begin_turn()
    return session


@pytest.fixture
def claude(desk):
    session = desk.claude(conversation(1), lost=["wait"])
    session.begin_turn()
    return session


def ask(agent, text="do the tests pass?"):
    """Send a question, and return its ID."""
    status, out, errors = agent.desk.sender.run("send", "--json", "--expect", "1h", agent.conversation, text)
    assert status == 0, errors
    return json.loads(out)["id"]


def read_question(agent):
    question = ask(agent)
    agent.poll()
    return question


def end_turn(agent, words=None, **given):
    """Return why the turn must continue, or ``""``."""
    output = agent.end_turn(last_assistant_message=words, **given)
    return output and json.loads(output)["reason"]


def said(agent):
    return last_words(agent.desk.nodes, agent.conversation)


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


def test_the_reminder_follows_new_mail_and_names_only_new_open_questions(agent):
    earlier = read_question(agent)
    assert earlier in end_turn(agent)
    first, answered, second = (read_question(agent) for _ in range(3))
    assert agent.run("reply", answered, "yes")[0] == 0
    agent.desk.send(agent.conversation, "news".ljust(3000, "."))
    assert "New sot-comm mail" in end_turn(agent)
    agent.poll()
    reminder = end_turn(agent)
    assert [question in reminder for question in (earlier, first, answered, second)] == [False, True, False, True]
    assert end_turn(agent) == ""


@pytest.mark.parametrize("words", [("reply", "{id}", "yes"), ("send", "sender", "yes"), ("ack", "{id}")])
def test_a_question_that_was_dealt_with_gets_no_reminder(claude, words):
    question = read_question(claude)
    assert claude.run(*(word.format(id=question) for word in words))[0] == 0
    assert end_turn(claude) == ""


def test_ordinary_mail_gets_no_reminder(claude):
    claude.desk.send(claude.conversation, 'is this a question? {"ask":true}')
    claude.poll()
    assert end_turn(claude) == ""


def test_a_question_that_the_model_missed_is_reminded_after_it_is_read(claude, tmp_path):
    transcript = tmp_path / "transcript.jsonl"
    transcript.touch()
    question = ask(claude)
    assert "do the tests pass?" in end_turn(claude, transcript_path=str(transcript))
    assert "run sotbus poll" in end_turn(claude, transcript_path=str(transcript))
    assert end_turn(claude) == ""
    claude.begin_turn()
    claude.poll()
    assert question in end_turn(claude)


def test_a_new_conversation_is_not_reminded_of_what_it_never_read(claude):
    read_question(claude)
    claude.clear(conversation(2))
    claude.begin_turn()
    assert end_turn(claude) == ""


def test_a_paused_agent_is_not_continued_for_another_agent(claude):
    read_question(claude)
    assert claude.desk.nodes.command("pause", claude.conversation).returncode == 0
    assert end_turn(claude) == ""


def test_without_a_node_the_turn_ends_and_the_next_one_is_reminded(claude):
    question = read_question(claude)
    assert claude.desk.nodes.command("node", "stop").returncode == 0
    assert end_turn(claude) == ""
    claude.desk.serve()
    claude.begin_turn()
    assert question in end_turn(claude)


def test_the_hook_does_not_end_the_wait(claude):
    question = read_question(claude)
    end_turn(claude, background_tasks=[{"id": "b1"}])
    assert end_turn(claude, background_tasks=[{"id": "b1"}]) == ""
    receipt = claude.desk.sender.run("message", "--json", question)[1]
    assert json.loads(receipt)["state"] == "shown"


@pytest.mark.quick
def test_the_last_words_are_those_from_before_the_reminder(agent):
    read_question(agent)
    assert end_turn(agent, "All 12 tests pass.")
    agent.hook("tool")
    assert end_turn(agent, "Nothing to add.") == ""
    assert said(agent) == "All 12 tests pass."
    agent.begin_turn()
    end_turn(agent, "Another turn.")
    assert said(agent) == "Another turn."


def test_a_question_that_is_read_after_a_reminder_gets_its_own_last_words(agent):
    read_question(agent)
    assert end_turn(agent, "First answer.")
    read_question(agent)
    assert end_turn(agent, "Second answer.")
    end_turn(agent, "Nothing to add.")
    assert said(agent) == "Second answer."


def test_the_turn_after_an_interrupted_reminder_has_its_own_last_words(claude):
    read_question(claude)
    assert end_turn(claude, "Earlier.")
    claude.begin_turn()  # Esc runs no hook
    end_turn(claude, "Later.")
    assert said(claude) == "Later."


@pytest.mark.parametrize("given", [{}, {"last_assistant_message": None}])
def test_a_turn_without_words_keeps_none_of_the_one_before(agent, given):
    end_turn(agent, "Earlier.")
    agent.lost.add("prompt")  # as when a Codex goal continues
    assert agent.end_turn(**given) == ""
    assert said(agent) == ""


def test_the_last_words_are_cut_between_characters_and_kept_in_one_private_file(claude):
    end_turn(claude, "earlier secret")
    claude.begin_turn()
    end_turn(claude, "secret\ud800" + "é" * 5000)
    assert said(claude) == "secret?" + "é" * 996
    nodes = claude.desk.nodes
    (path,) = (path for path in nodes.base.rglob("*") if path.is_file() and b"secret" in path.read_bytes())
    assert b"earlier" not in path.read_bytes()
    assert not path.is_relative_to(nodes.home)
    assert path.stat().st_mode & 0o777 == 0o600
