"""What a Codex transcript shows of an open question, and of a sleep."""

import json
import time

import pytest
from sotbus_codex.harness import make
from sotbus_codex.waker import LINE
from support.codex_rows import append, call, event, prompt, question, result, sleep

QUESTIONS = {
    "open": ([prompt("go"), question("Which?"), result("asked"), event("task_complete")], "Which?"),
    "the last of two": ([question("Which?"), question("When?")], "When?"),
    "after a wake": ([question("Which?"), prompt(LINE)], "Which?"),
    "answered": ([question("Which?"), prompt("Red")], ""),
    "answered in an older transcript": ([question("Which?"), event("user_message", message="Red")], ""),
    "before a malformed call": ([question("Which?"), call("bad", "request_user_input_async", [])], "Which?"),
    "before a quoted prompt": ([question("Which?"), result("cat", json.dumps(prompt("Red")))], "Which?"),
    "quoted": ([result("cat", json.dumps(question("Which?")))], ""),
}

SLEEPS = {
    "running": ([sleep("nap"), event("token_count")], True),
    "after another call of its response": ([call("ls", "exec", {}), sleep("nap"), result("ls")], True),
    "before another call of its response": ([sleep("nap"), call("ls", "exec", {})], True),
    "returned": ([sleep("nap"), result("nap")], False),
    "interrupted": ([sleep("nap"), event("turn_aborted")], False),
    "in an earlier turn": ([sleep("nap"), event("task_started")], False),
    "of another tool": ([call("nap", "sleep", {"duration_ms": 1}, "mcp__laptop")], False),
    "malformed": ([sleep("nap", "long")], False),
}


@pytest.mark.parametrize("case", QUESTIONS)
def test_a_question_is_open_until_the_user_writes(tmp_path, case):
    rows, wanted = QUESTIONS[case]
    append(tmp_path / "rollout", *rows)
    assert make().open_question(str(tmp_path / "rollout")) == wanted


@pytest.mark.parametrize("case", SLEEPS)
def test_a_sleep_lasts_until_it_returns_or_its_turn_ends(tmp_path, case):
    rows, is_asleep = SLEEPS[case]
    append(tmp_path / "rollout", *rows)
    until = make().sleeps_until(str(tmp_path / "rollout"))
    assert until == (pytest.approx(time.time() + 3600, abs=1800) if is_asleep else 0)
