"""The checker and the generator of ``make questions``. The checker gets planted histories of one question."""

import itertools
import math
import re
import sys

import pytest
from nights.journal import Entry
from questions.checker import INTERRUPTED, Checker
from questions.story import COMMANDS, DISK_FAULTS, JAM_FAULTS, LAYOUTS, PATIENT_S, PROGRAMS, generate
from support.paths import ROOT, TESTS


def entry(at, kind, who, **fields):
    return [Entry(at=at, kind=kind, who=who, **fields)]


def ask(start, end, outcome, wait_s=3, **fields):
    names = {"question": "q1", "attempt": f"a{start}"}
    asking = entry(start, "asking", "named", **names, wait_s=wait_s)
    return asking + entry(end, "ended", "named", **names, outcome=outcome, **fields)


def answered(start, end, text="by 1", error=False, **fields):
    return ask(start, end, "reply", 150, text=text, error=error, **fields)


def timeout(state, end=3):
    return ask(0, end, "timeout", end) + receipt(end + 0.1, state)


def receipt(at, state, is_final=False):
    return entry(at, "receipt", "named", question="q1", attempt="a0", state=state, is_final=is_final)


def run(start, end=None, pid=1, error=False):
    names = {"question": "q1", "run": f"{pid}.{start}", "pid": pid}
    began = entry(start, "began", "service", **names)
    if end is None:
        return began
    return began + entry(end, "returned", "service", **names, text=f"by {pid}", error=error)


def fault(name, who, start, end):
    striking = entry(start, "fault", who, name=name) + entry(start, "struck", who)
    return striking + entry(end, "repairing", who) + entry(end, "healed", who, name=name)


def death(name, at):
    return fault(name, "service", at, at + 1) + entry(at + 0.01, "gone", "service", pid=1)


def interrupted(start, end):
    return answered(start, end, INTERRUPTED, error=True)


CUT = fault("reset", "link@desk", 0.5, 9)
CRASH = entry(5, "exited", "service", pid=1, status=1, since=4)
REPLIED = receipt(90, "replied", is_final=True)
REPORTED = entry(90, "reported", "player", question="q1")
RERUN = run(20, 21, pid=2) + answered(0, 22, "by 2")

SOUND = {
    "a reply": run(1, 2) + answered(0, 3),
    "a request that never ran": timeout("will not run"),
    "a new request after will not run": timeout("will not run") + run(6, 7) + answered(5, 8),
    "a retry that fetches the reply": timeout("may have begun") + run(2, 4) + answered(5, 6),
    "a late reply": timeout("may have begun") + run(2, 4) + REPLIED,
    "a first line just after the wait": timeout("may have begun") + run(3.5, 4) + REPLIED,
    "a pause before the first line": (
        timeout("may have begun") + fault("pause", "service", 2, 9) + run(9.1, 10) + REPLIED
    ),
    "no state across a cut link": timeout("unknown") + CUT,
    "a run before the withdrawal can arrive": ask(0, 1, "cancelled", math.inf) + CUT + run(10, 11) + REPLIED,
    "a run between two faults": (
        ask(0, 1, "killed", math.inf) + CUT + fault("kill", "node@rig", 10, 30) + run(25, 26) + REPLIED
    ),
    "a held question that is still awaited": CUT + answered(2, 12) + run(10, 11),
    "a retry of a held question": CUT + ask(2, 3, "cancelled", 150) + answered(4, 12) + run(10, 11),
    "a kill during the handler": run(1) + death("kill", 5) + interrupted(0, 9),
    "a kill before the first line": death("kill", 5) + interrupted(0, 9),
    "a kill as the handler returns": run(1, 2) + death("kill", 2.5) + interrupted(0, 9),
    "a kill on a full disk": run(1, 2) + death("kill", 10) + fault("fill", "disk@rig", 1, 12) + interrupted(0, 15),
    "a report for a killed asker": ask(0, 2, "killed") + run(1) + death("kill", 5) + REPORTED,
    "a refusal while the node is down": ask(1, 2, "failed", is_certain=True) + fault("kill", "node@desk", 0, 5),
    "a start without inodes": CRASH + fault("use_inodes", "disk@rig", 1, 12),
}

TOO_LATE = "after its box had to know"
NEVER_LEFT = "no request had left"
NOT_RETURNED = "no handler has returned"

FAULTY = {
    "an ask without an end": (ask(0, 1, "reply")[:1], "never ended"),
    "an early timeout": (ask(0, 1, "timeout"), "early"),
    "a lost reply": (run(1, 2) + CUT + ask(0, 80, "timeout", 80) + REPLIED, "got no answer"),
    "a request without a verdict": (
        timeout("may have begun") + receipt(90, "may have begun", is_final=True),
        "says may have begun",
    ),
    "a lost reply that nobody awaits": (ask(0, 3, "killed") + run(2, 4), "neither answered nor reported"),
    "a silent interruption": (ask(0, 2, "killed") + run(1) + death("kill", 5), "neither answered nor reported"),
    "a false report": (run(1, 2) + answered(0, 3) + REPORTED, "was reported as interrupted"),
    "a failure without a cause": (ask(0, 1, "failed", is_certain=True), "without a fault"),
    "a run after will not run": (timeout("will not run") + run(3.2, 4) + REPLIED, "began after the receipt"),
    "a run before will not run": (timeout("will not run") + run(2, 4) + REPLIED, "had begun before"),
    "no state without a cause": (timeout("unknown"), "says unknown"),
    "a receipt for no reply": (timeout("replied"), NOT_RETURNED),
    "a run after a timeout": (timeout("unknown") + CUT + run(10, 11) + REPLIED, TOO_LATE),
    "a run after a cancellation": (ask(0, 1, "cancelled", 150) + run(20, 21) + REPLIED, TOO_LATE),
    "a run after its asker's death": (ask(0, 1, "killed", math.inf) + run(10, 11) + REPLIED, TOO_LATE),
    "a run after a failed wait": (
        ask(0, 1, "failed", math.inf, is_certain=False) + CUT + run(20, 21) + REPLIED,
        TOO_LATE,
    ),
    "a withdrawal that is not resent": (ask(0, 1, "cancelled", math.inf) + CUT + run(20, 21) + REPLIED, TOO_LATE),
    "a run after a verdict": (
        ask(0, 1, "cancelled", 150) + receipt(1.5, "may have begun") + run(3, 4) + REPLIED,
        TOO_LATE,
    ),
    "a run after a killed asker's limit": (ask(0, 1, "killed") + CUT + run(6, 7) + REPLIED, TOO_LATE),
    "a run of a question that was held": (CUT + ask(2, 3, "killed", 150) + run(9.1, 10) + answered(20, 21), NEVER_LEFT),
    "a cancellation that withdraws nothing": (ask(0, 1, "cancelled", 150) + receipt(12, "filed"), "says filed"),
    "a run of a refused request": (ask(0, 1, "failed", is_certain=True) + CUT + run(2, 3) + REPLIED, NEVER_LEFT),
    "two runs for one key": (run(1, 2) + answered(0, 3) + run(5, 6) + answered(4, 7), "began again"),
    "a rerun after a kill during the handler": (run(1) + death("kill", 5) + RERUN, "began again"),
    "a rerun after a kill as the handler returns": (run(1, 2) + death("kill", 2.5) + RERUN, "began again"),
    "a rerun after a kill on a full disk": (
        run(1, 2) + death("kill", 10) + fault("fill", "disk@rig", 1, 12) + RERUN,
        "began again",
    ),
    "another request's reply": (run(1, 2) + answered(0, 3, "by 7"), NOT_RETURNED),
    "another error after a kill": (run(1) + death("kill", 2) + answered(0, 5, "error: died", True), NOT_RETURNED),
    "an interruption without an end of the service": (interrupted(0, 9), NOT_RETURNED),
    "a result lost at a late kill": (run(1, 2) + death("kill", 5) + interrupted(0, 9), NOT_RETURNED),
    "a result lost at a clean stop": (run(1, 2) + death("stop", 2.5) + interrupted(0, 9), NOT_RETURNED),
    "a clean stop that cuts the handler off": (run(1) + death("stop", 2) + interrupted(0, 9), NOT_RETURNED),
    "a result lost while another disk was full": (
        run(1, 2) + death("kill", 10) + fault("fill", "disk@desk", 1, 12) + interrupted(0, 15),
        NOT_RETURNED,
    ),
    "a result lost long after a full disk": (
        run(1, 2) + death("kill", 15) + fault("fill", "disk@rig", 1, 4) + interrupted(0, 20),
        NOT_RETURNED,
    ),
    "a wrong exit status": (run(1, 2) + answered(0, 3, status=1), "exit status"),
    "a crash": (CRASH, "exited by itself"),
    "a process that does not stop": (entry(5, "stuck", "player", what="service"), "stuck"),
}


def check(entries):
    return [failure.text for failure in Checker(sorted(entries, key=lambda entry: entry.at)).failures]


@pytest.mark.parametrize("name", SOUND)
def test_the_checker_accepts(name):
    assert check(SOUND[name]) == []


@pytest.mark.parametrize("name", FAULTY)
def test_the_checker_finds(name):
    entries, expected = FAULTY[name]
    [failure] = check(entries)
    assert expected in failure


def test_the_checker_imports_only_the_standard_library():
    source = (TESTS / "questions/checker.py").read_text()
    assert set(re.findall(r"(?m)^ *(?:from|import) (\w+)", source)) <= sys.stdlib_module_names


def test_a_seed_fixes_its_story():
    assert generate(7) == generate(7) != generate(10)


@pytest.fixture(scope="module")
def release_stories():
    first, runs = map(int, re.search(r"questions\) .*SEED=(\d+) RUNS=(\d+)", (ROOT / ".ci/full").read_text()).groups())
    return [generate(seed) for seed in range(first, first + runs)]


def test_the_seeds_of_the_release_checks_have_every_layout_and_fault(release_stories):
    faults = {(fault.name, fault.target) for story in release_stories for fault in story.all_faults}
    nodes = [f"node@{box}" for box in LAYOUTS["spokes"]]
    assert faults >= {(name, target) for name in ("kill", "stop", "pause") for target in ("service", *nodes)}
    assert faults >= {(name, f"disk@{box}") for name in DISK_FAULTS for box in LAYOUTS["spokes"]}
    assert faults >= {(name, asker) for name in ("kill", "stop") for asker in PROGRAMS}
    assert faults >= {("reset", "link@desk"), ("freeze", "link@rig")}
    assert {story.layout for story in release_stories} == set(LAYOUTS)
    assert len({(story.api, story.workers) for story in release_stories}) == 4
    assert any(story.clocks for story in release_stories)


def test_the_jams_of_the_release_checks_have_every_fault_and_end_of_a_wait(release_stories):
    jams = [jam for story in release_stories for jam in story.jams]
    late_jams = [jam for jam in jams if not jam.is_released_early]
    assert {jam.faults[0].name for jam in late_jams} == set(JAM_FAULTS)
    assert len(late_jams) < len(jams)
    assert {jam.is_service_killed for jam in jams} == {False, True}
    attempts = [(question.asker, *question.attempts) for jam in jams for question in jam.questions]
    ends = {(asker, attempt.is_killed, attempt.wait_s) for asker, attempt in attempts if attempt.cancel_after_s}
    assert ends == set(itertools.product((*PROGRAMS, *COMMANDS), (False, True), (PATIENT_S, math.inf)))
