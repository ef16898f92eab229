"""A run of failed turns, from what hooks report and what a transcript shows."""

from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from sotbus_claude.harness import Claude
from support.records import update_record

from sotbus.agents.hook import failure, record_update, reports
from sotbus.agents.hook.call import HookCall
from sotbus.api import BaseHarness, TurnEvent, read_lines_backwards
from sotbus.client.session.failure import OVERDUE_S, find_failure, recorded_failure
from sotbus.client.session.record import Record
from sotbus.plugin.harness_guard import GuardedHarness
from sotbus.wire.activity import Activity

KEY = "sk-made-up-0123456789"


class JoinedUpdate(record_update.RecordUpdate):
    """The update of a session that needs no bus."""

    def _join(self, *, is_start):
        pass


class Agent(BaseHarness):
    """A session whose hooks and transcript the test writes. Ten seconds pass with each step."""

    def __init__(self, transcript="transcript"):
        self.record, self.events, self._times = Record(), [], count(1e9, 10)
        self.record.transcript = transcript

    def turn_events(self, transcript):
        return reversed(self.events)

    def hook(self, event, **fields):
        now = next(self._times)
        client = SimpleNamespace(clock=lambda: now, environ={}, project=SimpleNamespace(root="/"))
        client.session = SimpleNamespace(running_in=self.record.process)
        call = HookCall(self, event, fields, {})
        with patch.object(record_update, "is_current", return_value=True):
            update = JoinedUpdate(call, client, self.record, tick=0)
        with patch.object(reports, "open_update", return_value=nullcontext(update)):
            reports.REPORTS[event](call, client)
        if event == "turn-end":
            self.record.turn.set_activity(Activity.IDLE, now)
        return now

    def write(self, kind, resets_in=0):
        now = next(self._times)
        self.events.append(TurnEvent(kind, now, resets_in and now + resets_in))
        return now

    def wake(self):
        self.hook("prompt", by_person=False)

    def failure(self, is_busy=None, later=0):
        return find_failure(self.record, self.turn_events(""), next(self._times) + later, is_busy=is_busy)


@pytest.fixture(params=["hook", "transcript", "both"])
def agent(request):
    """An agent whose ``fail`` reports a failed turn in one of the three ways, and returns its time."""
    agent = Agent("" if request.param == "hook" else "transcript")

    def fail(kind):
        written = request.param != "hook" and agent.write(kind)
        reported = request.param != "transcript" and agent.hook("turn-abort", failure=kind)
        return written or reported

    agent.fail = fail
    agent.hook("start")
    return agent


def test_failed_wakes_continue_the_run(agent):
    agent.wake()
    since = agent.fail("limit")
    agent.wake()
    assert (agent.failure(is_busy=True).kind, recorded_failure(agent.record).since) == ("limit", since)
    at = agent.fail("outage")
    found = agent.failure(is_busy=False)
    assert (found.kind, found.since, found.at, found.had_output) == ("outage", since, at, False)


@pytest.mark.parametrize(
    ("event", "fields"), [("prompt", {"by_person": True}), ("tool", {}), ("prompt", {"answered": True})]
)
def test_output_or_the_person_ends_the_run_and_the_next_failure_cuts_work_short(agent, event, fields):
    agent.wake()
    agent.fail("login")
    agent.wake()
    agent.hook(event, **fields)
    assert agent.failure() is None
    since = agent.fail("other")
    agent.wake()
    agent.fail("other")
    found = agent.failure()
    assert (found.kind, found.since, found.had_output) == ("failed", since, True)


@pytest.mark.parametrize("event", ["turn-end", "turn-abort", "start"])
def test_the_end_of_an_attempt_or_a_new_start_ends_the_run(agent, event):
    agent.wake()
    agent.fail("outage")
    agent.wake()
    agent.hook(event)
    agent.wake()
    assert agent.failure() is None


def test_an_attempt_that_ends_without_a_trace_was_interrupted(agent):
    agent.wake()
    agent.fail("outage")
    agent.wake()
    assert agent.failure(is_busy=False) is None
    agent.wake()
    assert agent.failure(is_busy=True) is None


def test_output_that_only_the_transcript_shows_counts():
    agent = Agent()
    agent.wake()
    agent.write("outage")
    agent.wake()
    agent.write("output")
    assert agent.failure(is_busy=True) is None
    agent.write("outage")
    assert agent.failure().had_output


def test_events_between_turns_leave_the_run():
    agent = Agent("")
    agent.wake()
    since = agent.hook("turn-abort", failure="limit", resets_at=1.001e9)
    for event in ("blocked", "turn-abort", "turn-end"):
        agent.hook(event)
    agent.hook("start", source="compact")
    assert (agent.failure().since, agent.failure().resets_at) == (since, 1.001e9)


@pytest.mark.parametrize(
    ("kinds", "continues", "is_cancelled"),
    [
        ("", True, False),
        ("limit", True, False),
        ("outage", False, False),
        ("stopped limit", False, False),
        ("cancelled stopped limit", False, True),
        ("cancelled waiting", True, False),
        ("cancelled output limit", False, False),
    ],
)
def test_the_agents_own_wait(kinds, continues, is_cancelled):
    agent = Agent()
    for kind in ("limit", "waiting", *kinds.split()):
        agent.write(kind, 3600)
    assert (agent.failure().continues, agent.failure().is_cancelled) == (continues, is_cancelled)
    assert not agent.failure(later=3600 + OVERDUE_S).continues


def test_a_hook_reports_a_failure_that_the_transcript_lacks(monkeypatch):
    monkeypatch.setattr(failure, "FLUSH_S", 0.01)
    agent = Agent()
    agent.hook("turn-abort", failure="outage")
    assert agent.failure().kind == "outage"


@pytest.mark.parametrize("resets_at", [KEY, float("nan"), 10**400, 1e12, 5, None])
def test_only_a_known_kind_and_a_plausible_reset_are_kept(resets_at):
    agent = Agent("")
    agent.hook("turn-abort", failure=KEY)
    assert (agent.failure().kind, KEY in repr(agent.record.flatten())) == ("failed", False)
    agent.hook("turn-abort", failure="limit", resets_at=resets_at)
    assert agent.failure().resets_at == 0


@pytest.mark.parametrize("damage", [{"failure": KEY}, {"failed_at": float("inf")}, {"failed_since": float("nan")}])
def test_a_record_with_impossible_values_shows_no_failure(damage):
    agent = Agent("")
    agent.hook("turn-abort", failure="limit")
    update_record(agent.record, **damage)
    assert recorded_failure(agent.record) is None


@pytest.mark.parametrize("last", [lambda: KEY, lambda: {}[KEY], lambda: TurnEvent(KEY, 1)])
def test_a_faulty_plugin_is_reported_without_the_errors_text(last):
    agent, errors = Agent(), []
    agent.turn_events = lambda _: (make() for make in (lambda: TurnEvent("limit", 1), last))
    assert list(GuardedHarness("plugin 'x'", agent, errors.append).turn_events("")) == [TurnEvent("limit", 1)]
    assert "turn_events" in str(errors[0])
    assert KEY not in f"{errors[0]} {errors[0].hint}"


def test_an_older_plugin_shows_no_events():
    assert list(GuardedHarness("plugin 'x'", object(), pytest.fail).turn_events("transcript")) == []


@pytest.mark.parametrize("start", ["limit has reset", "is available again before the usage-limit reset"])
def test_claude_codes_own_continuation_is_not_the_persons_prompt(start):
    prompt = f"Your claude.ai usage {start}. Continue the task you were working on when the limit was reached; do not"
    assert Claude().read_input("prompt", {}, {"prompt": prompt})["by_person"] is False


def test_lines_are_read_backwards_and_only_whole(tmp_path):
    lines = [b"%d" % size * size for size in (1, 9, 20_000, 3, 5000, 2)]
    (path := tmp_path / "lines").write_bytes(b"\n".join(lines) + b"\n")
    assert list(read_lines_backwards(str(path))) == lines[::-1]
    assert list(read_lines_backwards(str(path), 30_000)) == lines[:2:-1]
    assert list(read_lines_backwards(str(tmp_path))) == []
