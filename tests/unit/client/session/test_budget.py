"""The rules of the wake budget, and which mail passes a pause."""

import pytest

from sotbus.client.session.record import Record
from sotbus.client.session.record_parts import REFILL_S
from sotbus.client.session.states import PauseReason

NOW = 1_700_000_000.0


def wakes_until_paused(every_s, size=30, most=1000, sees_person=True):
    record = Record()
    record.budget.sees_person = sees_person
    for count in range(1, most + 1):
        record.budget.spend(size, NOW + count * every_s)
        if record.budget.pause_reason(size):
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
    record.budget.sees_person = True
    for _ in range(3):
        record.budget.spend(3, NOW)
    record.budget.spend(3, NOW + 100 * REFILL_S)
    assert (record.budget.pause_reason(3), record.budget.pause_reason(0)) == (PauseReason.SPENT, "")
    record.budget.pause(NOW)
    assert record.budget.pause_reason(0) == PauseReason.MANUAL
    record.budget.resume()
    for _ in range(2):
        record.budget.spend(3, NOW)
    assert record.budget.pause_reason(3) == ""
