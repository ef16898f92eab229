"""The merging of the boxes' rows, and the folding of runs."""

from contextlib import closing

import pytest

from sotbus.bus.feed.merger import Merger
from sotbus.bus.feed.runs import PAUSE_S, PROGRAM_REQUESTS, SESSION_REQUESTS, Folded, RequestRun, Runs
from sotbus.wire.feed import FeedRow, RunPart
from sotbus.wire.message import stamp

START_S = 1_600_000_000


def make_row(text, at_s=0, *, weight=0, route=("scan", "stage"), node="ann.desk", re="", **flags):
    """A row whose text is also its ID and its key."""
    at = stamp(START_S + at_s)
    data = {"from": route[0], "at": at, "text": text, "id": text, "re": re, "node": node}
    data |= {"from_name": route[0], "to_name": route[1]}
    return FeedRow.read({"message": data, "key": text, "place": at, "weight": weight, **flags})


def make_scan(count, at_s=0, *, from_program=True, to_program=True):
    for number in range(count):
        asked = f"q{at_s}.{number}"
        yield make_row(asked, at_s, part=RunPart.REQUEST, from_program=from_program, to_program=to_program)
        if to_program:
            yield make_row(f"re {asked}", at_s, route=("stage", "scan"), re=asked, part=RunPart.RESPONSE)


def fold(rows):
    """Each line's text, or its number of requests."""
    folded = Folded(rows, Runs())
    lines = [line.requests if isinstance(line, RequestRun) else line.text for line in folded]
    assert len(lines) == len(folded)
    return lines


@pytest.fixture
def merger():
    with closing(Merger("ann.desk")) as made:
        yield made


@pytest.mark.parametrize("step", [1, -1])
def test_the_heaviest_copy_is_shown_whichever_box_answers_first(merger, step):
    for row in [make_row("a", weight=0), make_row("a", weight=2, node="ann.gpu")][::step]:
        merger.add(row)
    assert [row.message.node for row in merger] == ["ann.gpu"]


def test_a_reply_follows_its_question_when_its_boxs_clock_is_behind(merger):
    for row in (make_row("thanks", 1, re="a"), make_row("a", 2, re="q"), make_row("q", 500), make_row("later", 600)):
        merger.add(row)
    assert [row.key for row in merger] == ["q", "a", "thanks", "later"]


def test_replies_that_name_each_other_are_not_lost(merger):
    merger.add(make_row("a", 1, re="b"))
    merger.add(make_row("b", 2, re="a"))
    assert sorted(row.key for row in merger) == ["a", "b"]


def test_a_message_that_was_taken_does_not_return(merger):
    merger.add(make_row("a"))
    merger.clear()
    merger.add(make_row("a", weight=2))
    merger.add(make_row("b"))
    assert [row.key for row in merger] == ["b"]


@pytest.mark.parametrize(("from_program", "least"), [(True, PROGRAM_REQUESTS), (False, SESSION_REQUESTS)])
def test_a_short_run_is_not_folded(from_program, least):
    assert len(fold(list(make_scan(least - 1, from_program=from_program)))) == 2 * (least - 1)
    assert fold(list(make_scan(least, from_program=from_program))) == [least]


def test_messages_to_an_agent_are_never_folded():
    assert len(fold(list(make_scan(50, to_program=False)))) == 50


def test_other_mail_does_not_end_a_run_but_a_pause_does():
    rows = [*make_scan(5), make_row("other", 1), *make_scan(5, 2), *make_scan(4, PAUSE_S + 3)]
    assert fold(rows) == ["other", 10, 4]
