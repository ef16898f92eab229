"""Which sessions the wake loop considers again."""

import math
from collections import Counter

from sotbus.core.wake.retries import CHECKS_PER_PASS, POLLS_PER_PASS, SELDOM_S, SOON_S, Retries, Retry


def test_a_session_is_due_when_its_file_or_entry_changes_or_its_time_comes(tmp_path):
    retries, agents = Retries(), {"b": {"state": "working"}}
    retries.waiting["file"] = Retry(0, SELDOM_S, math.inf, [str(tmp_path / "a")], "")
    retries.waiting["entry"] = Retry(0, SELDOM_S, math.inf, [], "b")
    retries.waiting["time"] = Retry(0, SELDOM_S, 100, [], "")
    assert retries.due(1, agents) == {"file", "entry"}
    agents["b"]["last_seen"] = "now"
    assert retries.due(2, agents) == set()
    (tmp_path / "a").write_text("idle")
    assert retries.due(3, agents) == {"file"}
    agents["b"]["state"] = "idle"
    assert retries.due(4, agents) == {"entry"}
    assert retries.due(100, agents) == {"time"}


def test_a_crowd_is_checked_in_turns():
    retries, names = Retries(), [str(number) for number in range(3 * CHECKS_PER_PASS)]
    retries.waiting.update({name: Retry(0, SELDOM_S, math.inf, [], name) for name in names})
    assert retries.due(1, {}) == set(names)
    agents = {name: {"state": "idle"} for name in names}
    passes = [retries.due(now, agents) for now in range(2, 6)]
    assert list(map(len, passes)) == [CHECKS_PER_PASS] * 3 + [0]
    assert set().union(*passes) == set(names)


def test_polls_have_a_fixed_cost_and_reach_every_session():
    retries, polls = Retries(), Counter()
    for number in range(200):
        retries.waiting[str(number)] = Retry(0, SOON_S if number < 10 else 30, math.inf, [], "")
    retries.due(0, {})
    for now in range(2, 600, 2):
        due = retries.due(now, {})
        assert len(due) <= POLLS_PER_PASS
        polls.update(due)
        retries.waiting.update({key: retries.waiting[key]._replace(since=now) for key in due})
    assert len(polls) == 200
    assert polls["0"] > 10 * polls["199"]
