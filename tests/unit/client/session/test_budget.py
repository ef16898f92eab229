"""The rules of the wake budget, and which mail passes a pause."""

import pytest

from sotbus.client.session import budget
from sotbus.client.session.budget import MANUAL, REFILL_S, SPENT
from sotbus.client.session.record import Record

NOW = 1_700_000_000.0


def wakes_until_paused(every_s, size=30, most=1000, sees_person=True):
    record = Record()
    record.sees_person = sees_person
    for count in range(1, most + 1):
        budget.spend(record, size, NOW + count * every_s)
        if budget.pause_reason(record, size):
            return count
    return None


@pytest.mark.parametrize(("every_s", "count"), [(0, 30), (1, 30), (10, 31), (90, 58), (-5, 30)])
def test_a_loop_is_paused_when_the_budget_is_spent(every_s, count):
    assert wakes_until_paused(every_s) == count


@pytest.mark.parametrize("every_s", [REFILL_S, 300])
def test_a_night_of_regular_wakes_is_never_paused(every_s):
    assert wakes_until_paused(every_s) is None


def test_there_is_no_budget_if_it_is_off_or_the_harness_reports_no_prompts():
    assert wakes_until_paused(0, size=0) is None
    assert wakes_until_paused(0, sees_person=False) is None


def test_a_pause_outlasts_the_refill_until_the_person_resumes():
    record = Record()
    record.sees_person = True
    for _ in range(3):
        budget.spend(record, 3, NOW)
    budget.spend(record, 3, NOW + 100 * REFILL_S)
    assert (budget.pause_reason(record, 3), budget.pause_reason(record, 0)) == (SPENT, "")
    budget.pause(record, NOW)
    assert budget.pause_reason(record, 0) == MANUAL
    budget.resume(record)
    for _ in range(2):
        budget.spend(record, 3, NOW)
    assert budget.pause_reason(record, 3) == ""
