"""The checker and the generator of ``make questions``. The checker gets planted histories of one question."""

import re
import sys

import pytest
from nights.journal import Entry
from questions.checker import Checker
from questions.story import LAYOUTS, generate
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
    return entry(start, "fault", who, name=name) + entry(end, "healed", who, name=name)


def death(name, at):
    return fault(name, "service", at, at + 1) + entry(at + 0.01, "gone", "service", pid=1)


RERUN = run(1, 2) + run(20, 21, pid=2) + answered(0, 22, "by 2")
CUT = fault("reset", "link@desk", 0.5, 9)
CRASH = entry(5, "exited", "service", pid=1, status=1, since=4)

SOUND = {
    "a reply": run(1, 2) + answered(0, 3),
    "a request that never ran": timeout("will not run"),
    "a new request after will not run": timeout("will not run") + run(6, 7) + answered(5, 8),
    "a retry that fetches the reply": timeout("may have begun") + run(2, 4) + answered(5, 6),
    "a late reply": timeout("may have begun") + run(2, 4) + receipt(30, "replied", is_final=True),
    "a first line just after the wait": timeout("may have begun") + run(3.5, 4),
    "a pause before the first line": timeout("may have begun") + fault("pause", "service", 2, 9) + run(9.1, 10),
    "no state across a cut link": timeout("unknown") + CUT,
    "a withdrawal that cannot arrive": ask(0, 1, "cancelled", 150) + CUT + run(20, 21),
    "a request of a killed asker": ask(0, 1, "killed", 150) + run(10, 11),
    "a kill during the handler": run(1) + death("kill", 5) + run(20, 21, pid=2) + answered(0, 22, "by 2"),
    "a kill as the handler returns": RERUN + death("kill", 2.5),
    "a kill on a full disk": RERUN + death("kill", 10) + fault("fill", "disk@rig", 1, 12),
    "an error for an interrupted request": run(1) + death("kill", 2) + answered(0, 5, "error: died", error=True),
    "a refusal while the node is down": ask(1, 2, "failed", is_certain=True) + fault("kill", "node@desk", 0, 5),
    "a start on a full disk": CRASH + fault("fill", "disk@rig", 1, 12),
}

FAULTY = {
    "an ask without an end": (ask(0, 1, "reply")[:1], "never ended"),
    "an early timeout": (ask(0, 1, "timeout"), "early"),
    "a lost reply": (run(1, 2) + CUT + ask(0, 150, "timeout", 150), "got no answer"),
    "a lost reply that nobody awaits": (
        timeout("may have begun") + run(2, 4) + receipt(90, "may have begun", is_final=True),
        "says may have begun",
    ),
    "a failure without a cause": (ask(0, 1, "failed", is_certain=True), "without a fault"),
    "a run after will not run": (timeout("will not run") + run(3.2, 4), "began after the receipt"),
    "a run before will not run": (timeout("will not run") + run(2, 4), "had begun before"),
    "no state without a cause": (timeout("unknown"), "says unknown"),
    "a receipt for no reply": (timeout("replied"), "no handler has returned"),
    "a run after a timeout": (timeout("unknown") + CUT + run(10, 11), "after its asker's wait"),
    "a run after a cancellation": (ask(0, 1, "cancelled", 150) + run(20, 21), "after its asker's wait"),
    "a cancellation that withdraws nothing": (ask(0, 1, "cancelled", 150) + receipt(12, "filed"), "says filed"),
    "a run after a killed asker's wait": (ask(0, 1, "killed") + run(10, 11), "after its asker's wait"),
    "a run of a refused request": (ask(0, 1, "failed", is_certain=True) + CUT + run(2, 3), "no request was sent"),
    "two runs for one key": (run(1, 2) + answered(0, 3) + run(5, 6) + answered(4, 7), "ran again"),
    "a rerun after a late kill": (RERUN + death("kill", 5), "ran again"),
    "a rerun after a clean stop": (RERUN + death("stop", 2.5), "ran again"),
    "a clean stop that cuts the handler off": (run(1) + death("stop", 2) + RERUN[2:], "ran again"),
    "a rerun after an error during a stop": (run(1, 2, error=True) + death("stop", 1.5) + RERUN[2:], "ran again"),
    "a rerun after the reply": (RERUN + death("kill", 2.5) + answered(0.5, 2.2), "ran again"),
    "a rerun after another disk was full": (RERUN + death("kill", 10) + fault("fill", "disk@desk", 1, 12), "ran again"),
    "a rerun long after a full disk": (RERUN + death("kill", 15) + fault("fill", "disk@rig", 1, 4), "ran again"),
    "another request's reply": (run(1, 2) + answered(0, 3, "by 7"), "no handler has returned"),
    "an error in place of a stored result": (
        run(1, 2) + death("kill", 5) + answered(0, 9, "error: died", error=True),
        "no handler has returned",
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


def test_the_seeds_of_the_release_checks_have_every_layout_and_fault():
    first, runs = map(int, re.search(r"questions\) .*SEED=(\d+) RUNS=(\d+)", (ROOT / ".ci/full").read_text()).groups())
    stories = [generate(seed) for seed in range(first, first + runs)]
    faults = {(fault.name, fault.target) for story in stories for fault in story.faults}
    nodes = [f"node@{box}" for box in LAYOUTS["spokes"]]
    assert faults >= {(name, target) for name in ("kill", "stop", "pause") for target in ("service", *nodes)}
    assert faults >= {("fill", f"disk@{box}") for box in LAYOUTS["spokes"]}
    assert faults >= {("reset", "link@desk"), ("freeze", "link@rig"), ("kill", "named"), ("stop", "named")}
    assert {story.layout for story in stories} == set(LAYOUTS)
    assert len({(story.api, story.workers) for story in stories}) == 4
    assert any(story.clocks for story in stories)
