"""``make questions``: generate runs of a service with faults from seeds, and check them.

It plays 30 runs of a service and its askers, with kills, cut links, full disks and wrong clocks. No request may begin
twice, or once its box must know that its asker has given up. It needs user namespaces and an idle core.

``SEED=N RUNS=1`` repeats a run. A seed fixes the questions and the faults, but not their exact timing.
"""

import argparse
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from questions import player
from questions.checker import Checker, Failure
from questions.journal import Journal
from questions.report import format_report
from questions.story import generate
from support import runner
from support.crashes import find_crashes

UNSHARE = ("unshare", "--map-root-user", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
"""A run mounts its own disks, and none of its processes outlives it."""

LIMIT_S = 900


def run(seed, folder):
    """Play and check one story. Print a report if it fails, and return whether it passed and what it has covered."""
    folder.mkdir()
    command = [*UNSHARE, sys.executable, "-m", "questions", "--seed", str(seed), "--play-in", folder]
    played = subprocess.run(command, stdin=subprocess.DEVNULL, timeout=LIMIT_S, check=False)
    if played.returncode:
        print(f"\nseed {seed} could not be played; its files are in {folder}", flush=True)
        return False, Counter()
    entries = Journal(folder / "journal").read()
    checker = Checker(entries)
    failures = checker.failures
    for log in sorted(folder.glob("node@*.log")):
        failures += [Failure("", f"a crash in {log.name}: {crash}") for crash in find_crashes(log.read_text())]
    if failures:
        print(f"\nFAILED: {format_report(generate(seed), entries, failures)}\nIts files are in {folder}", flush=True)
    else:
        shutil.rmtree(folder)
    return not failures, checker.seen


def main():
    parser = argparse.ArgumentParser(prog="make questions", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6) * 1000, help="the first seed")
    parser.add_argument("--runs", type=int, default=30)
    parser.add_argument("--at-once", type=int, default=3, help="runs at a time; they mostly wait")
    parser.add_argument("--play-in", type=Path, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.play_in:
        runner.isolate(is_worker=False)
        player.play(generate(given.seed), given.play_in)
        return
    work = Path(tempfile.mkdtemp(prefix="questions-"))
    began = time.monotonic()
    seeds = range(given.seed, given.seed + given.runs)
    print(f"Seeds {seeds[0]} to {seeds[-1]}, in {work}.", flush=True)
    with ThreadPoolExecutor(given.at_once) as pool:
        results = list(pool.map(lambda seed: run(seed, work / str(seed)), seeds))
    failed = [seed for seed, (has_passed, _) in zip(seeds, results, strict=True) if not has_passed]
    print(f"\n{len(seeds) - len(failed)} of {len(seeds)} runs passed in {time.monotonic() - began:.0f} s.")
    for case, count in sorted(sum((seen for _, seen in results), Counter()).items()):
        print(f"{count:7} {case}")
    if failed:
        sys.exit(f"Failed seeds: {', '.join(map(str, failed))}. To repeat one: make questions SEED={failed[0]} RUNS=1")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
