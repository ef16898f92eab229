"""``make tiers``: collect every test, and check that a suite of ``.ci/full`` runs it."""

import contextlib
import io
import subprocess
import sys
from collections import Counter

import pytest
from support.paths import ROOT, TESTS
from support.suites import FOLDERS, find_suite, top_folder

PROMISES = {
    "durability",
    "locks",
    "resolution",
    "peer rights",
    "repeats",
    "held mail",
    "wakes",
    "jobs",
    "stalls",
    "questions",
}
"""``make test`` keeps a whole test of each, whatever that costs. The mark ``promise`` names them."""


class Collector:
    def pytest_collection_finish(self, session):
        self.items = session.items


def find_problems(items, files, known_suites):
    """Yield a line for each test or file that no suite runs, and for each promise that ``make test`` leaves out."""
    for suite in sorted(FOLDERS.keys() - known_suites):
        yield f".ci/full lacks the suite {suite}"
    for path in sorted(files - {item.path for item in items}):
        yield f"{path}: no test was collected"
    kept = set()
    for item in items:
        suite = find_suite(item)
        if top_folder(item) not in FOLDERS[suite]:
            yield f"{item.nodeid}: its suite, {suite}, does not collect that folder; mark or move the test"
        for mark in item.iter_markers("promise"):
            if suite == "test":
                kept.update(mark.args)
            else:
                yield f"{item.nodeid}: it tests a promise, but its marks put it into the suite {suite}"
    for promise in sorted(PROMISES - kept):
        yield f"make test has no test of the promise '{promise}'"


def main():
    # An integration test runs the third-party plugin's own tests.
    files = set(TESTS.rglob("test_*.py")) - set(TESTS.glob("stranger/**/*.py"))
    folders = sorted({str(TESTS / path.relative_to(TESTS).parts[0]) for path in files})
    collector = Collector()
    with contextlib.redirect_stdout(io.StringIO()) as output:
        status = pytest.main(["--collect-only", "-qq", *folders], plugins=[collector])
    if status != pytest.ExitCode.OK:
        print(output.getvalue(), file=sys.stderr)
        return status
    for suite, count in Counter(map(find_suite, collector.items)).most_common():
        print(f"{suite:14}{count:6} tests")
    known_suites = subprocess.check_output([ROOT / ".ci/full", "--list"], text=True).split()
    problems = list(find_problems(collector.items, files, known_suites))
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
