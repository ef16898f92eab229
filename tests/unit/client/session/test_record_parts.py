"""The stored fields that a record resets when its conversation or its process changes, and no others."""

import json

import pytest
from support.paths import VECTORS

from sotbus.client.session.record import Record
from sotbus.client.session.record_parts import MAX_PREDECESSORS, MAX_REMEMBERED, Lineage, SubagentRoster

FULL = (VECTORS / "records/full.json").read_text()


@pytest.fixture
def record():
    return Record.unflatten(json.loads(FULL))


def changes(record):
    before = json.loads(FULL)
    return {key: value for key, value in record.flatten().items() if value != before[key]}


def test_a_new_conversation_forgets_the_last_turn_but_keeps_the_budget_and_questions(record):
    record.begin_conversation("key", 1000.0)
    assert changes(record) == {
        "began_at": 1000.0,
        "activity_since": 1000.0,
        "reminded": "questions-b questions-a",
        **dict.fromkeys(("restrictions", "open_work", "failure", "own_retry"), ""),
        **dict.fromkeys(("dialog_at", "words_at", "failed_since", "failed_at", "resets_at", "turns_at"), 0.0),
        **dict.fromkeys(("is_reminding", "has_work"), False),
    }


@pytest.mark.parametrize(("greeted", "needs_greeting"), [("key", False), ("another", True)])
def test_a_new_conversation_is_greeted_once(record, greeted, needs_greeting):
    record.hooks.note_greeting(greeted)
    record.begin_conversation("key", 1000.0)
    assert record.hooks.needs_greeting == needs_greeting


def test_a_new_process_forgets_what_the_old_one_was_doing(record):
    record.forget_process()
    assert changes(record) == {"activity": "", "mode": "", "open_work": "", "running": {}, "tick": 0, "woken": False}


def test_a_second_end_of_a_closed_conversation_changes_nothing(record):
    record.end(1000.0, is_closed=False, is_moving=False)
    assert changes(record) == {}


def test_a_lineage_keeps_the_latest_conversations_and_a_resume_follows_none():
    lineage = Lineage()
    lineage.follow_as_copy("original", Lineage())
    cleared = [str(number) for number in range(MAX_PREDECESSORS)]
    for instance in cleared:
        lineage.begin_conversation(replaced=instance)
    assert (lineage.follows, lineage.copy_of) == (cleared, "")
    lineage.begin_conversation(replaced="")
    assert (lineage.follows, lineage.moved_from) == ([], ["original"])


def test_only_the_latest_subagents_and_tool_calls_are_kept():
    subagents = SubagentRoster()
    for number in range(MAX_REMEMBERED + 2):
        subagents.note_running(f"agent{number}", "name", f"tool{number}")
    subagents.finish_others(["agent0"])
    assert list(subagents.running) == ["agent0"]
    assert list(subagents.finished) == list(subagents.tools.values())
    assert len(subagents.finished) == MAX_REMEMBERED
