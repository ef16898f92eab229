"""The nights that once failed, and the generator and the checker themselves."""

import subprocess
from pathlib import Path

import pytest
from nights import schedule
from nights.checker import Checker
from nights.journal import Entry
from nights.layouts import LAYOUTS
from nights.planted import PLANTED
from nights.runner import SCALED, UNSHARE, Runner
from support.paths import ROOT
from support.tools import require_tool, skip_or_fail

STORIES = sorted(Path(__file__).with_name("stories").glob("*.txt"))


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    for name, package in (("gcc", "gcc"), ("ip", "iproute2"), ("unshare", "util-linux")):
        require_tool(name, package)
    if subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        skip_or_fail("needs user namespaces")
    return Runner(tmp_path_factory.mktemp("nights"))


@pytest.mark.lab
@pytest.mark.parametrize("story", STORIES, ids=lambda path: path.stem)
def test_a_night_that_once_failed_passes(runner, story):
    plan = schedule.parse(story.read_text())
    night = runner.play(plan, story.stem)
    assert [entry.name for entry in night.find("event")] == [event.name for event in plan.events]
    assert (night.failures, night.undecided) == ([], [])


def test_a_story_gives_the_schedule_of_its_seed():
    for seed in range(100):
        assert schedule.parse(str(schedule.generate(seed))) == schedule.generate(seed)


@pytest.mark.parametrize(("path", "old", "new"), [SCALED, *PLANTED.values()])
def test_each_change_to_the_copy_of_the_product_still_applies(path, old, new):
    assert (ROOT / path).read_text().count(old) == 1


def reported(at, text="api has died"):
    return [{"at": at, "kind": kind, "who": "desk", "text": text} for kind in ("inbox", "phone")]


def morning(*titles):
    return [{"at": 2000, "kind": "morning"}, *({"at": 2040, "kind": "top", "text": title} for title in titles)]


KILLED = {"at": 10, "kind": "event", "who": "api", "name": "kill_agent"}
SAW = {"at": 21, "kind": "saw", "who": "api", "text": "m1 never"}
SLEEP = [
    {"at": at, "kind": "event", "who": "desk", "name": name}
    for at, name in ((100, "sleep"), (1100, "wake"), (1100, "go_online"))
]
REBOOT = [{"at": at, "kind": "event", "who": "desk", "name": name} for at, name in ((400, "power_off"), (420, "boot"))]


@pytest.mark.parametrize(
    ("entries", "failure"),
    [
        ([SAW], ""),
        ([], "api did not get m1"),
        ([SAW, SAW], "twice"),
        ([SAW, *reported(700)], "a false report"),
        ([KILLED, *reported(700)], ""),
        ([KILLED | {"name": "close_window"}], "did not say so"),
        ([KILLED | {"name": "close_window"}, *reported(700, "api is no longer running")], ""),
        ([SAW, *morning("Needs you: 1", "Nothing needs you on this box.")], ""),
        ([SAW, *morning("Needs you: 1")], "could not empty the list"),
        ([KILLED, reported(700)[0]], "the phone did not say so"),
        ([KILLED, *reported(1700)], "the inbox did not say so"),
        ([KILLED, *SLEEP, *reported(1700)], ""),
        ([KILLED, *REBOOT, *reported(1030)], ""),
        ([KILLED, *REBOOT, *reported(1700)], "the inbox did not say so"),
        ([KILLED, *reported(700), *reported(900)], "a repeated report"),
        ([KILLED, *reported(700, "api was closed")], "a false report"),
    ],
)
def test_the_checker_wants_a_message_seen_or_truly_reported_once(entries, failure):
    always = [
        {"at": 0, "kind": "started", "who": "api", "box": "desk"},
        {"at": 20, "kind": "sending", "who": "human", "box": "desk", "token": "m1", "to": "api"},
        {"at": 20, "kind": "sent", "who": "human", "token": "m1", "status": 0},
        {"at": 2000, "kind": "dawn"},
    ]
    failures = Checker(LAYOUTS["alone"], map(Entry, always + entries)).failures
    assert failure in failures[0] if failure else not failures
