"""One short run of ``make questions``."""

import pytest
from questions.checker import Checker
from questions.player import play
from questions.report import format_report
from questions.story import generate

SEED = 5
"""Its service is stopped, paused and killed. A node restarts, a link is cut, and askers are interrupted and killed."""


@pytest.mark.never_rerun
@pytest.mark.promise("questions")
def test_each_question_ends_and_runs_at_most_once_through_faults(tmp_path):
    story = generate(SEED, is_quick=True)
    assert {fault.name for fault in story.faults} >= {"kill", "stop", "pause", "reset"}
    entries = play(story, tmp_path)
    checker = Checker(entries, is_busy=True)
    assert not checker.failures, format_report(story, entries, checker.failures)
    assert checker.seen["asks that ended as reply"]
