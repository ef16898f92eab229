"""A pytest plugin that sums up the skipped tests, and saves the failures that ``.ci/run`` may run again."""

from collections import Counter
from pathlib import Path

import pytest

NEVER_RERUN = {"never_rerun", "faults"}
"""The marks of tests whose rare failure is what they exist to find."""


def pytest_addoption(parser):
    parser.addoption(
        "--save-failures",
        metavar="DIR",
        type=Path,
        help="if every failed test may be run again, write its ID to DIR/N.id and its failure to DIR/N.txt",
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    report.may_rerun = NEVER_RERUN.isdisjoint(mark.name for mark in item.iter_markers())
    return report


def pytest_terminal_summary(terminalreporter, exitstatus, config):
    if hasattr(config, "workerinput"):
        return
    stats = terminalreporter.stats
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in stats.get("skipped", []))
    for reason, count in sorted(reasons.items()):
        terminalreporter.line(f"SKIPPED [{count}] {reason}", yellow=True)
    folder = config.getoption("save_failures")
    if folder and exitstatus == pytest.ExitCode.TESTS_FAILED:
        _save_failures(stats.get("failed", []) + stats.get("error", []), folder)


def _save_failures(reports, folder):
    # The report of a crashed worker or of a failed collection lacks the attribute.
    if not all(getattr(report, "may_rerun", False) for report in reports):
        return
    failures = {}
    for report in reports:
        lines = failures.setdefault(report.nodeid, [])
        lines.append(report.longreprtext)
    for number, (test, lines) in enumerate(failures.items()):
        (folder / f"{number}.id").write_text(f"{test}\n")
        (folder / f"{number}.txt").write_text("\n".join(lines) + "\n", errors="backslashreplace")
