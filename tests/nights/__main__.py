"""``make nights``: generate nights from seeds, play them, and check them.

A night is a random story of work and faults, with stand-ins for agents, ssh and NFS. All work must arrive or be
reported, and no report may be false. A run takes 30 minutes, and needs gcc, iproute2 and user namespaces.

``STORY=FILE`` replays a failing night, and ``SHORTEN=1`` removes the events that do not matter. Once it passes, save it
in ``tests/nights/stories``. The order of simultaneous events can differ between replays of one story.
"""

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count, islice, product
from pathlib import Path
from textwrap import indent

from nights import schedule
from nights.planted import PLANTED
from nights.runner import Runner

NEAR_S = 300
"""Seconds within which an action and a fault meet, even if the fault does not last."""


def pairs(night):
    """Yield each action with each fault that struck one of its agents or boxes at about that time."""
    actions = [(entry.action, entry) for entry in night.find("sending")]
    actions += [(entry.kind, entry) for entry in night.entries if entry.kind in ("clear", "exit")]
    actions += [(entry.name, entry) for entry in night.entries if entry.name in ("pause", "prune", "resume")]
    for fault in (entry for entry in night.find("event") if entry.name in schedule.FAULTS):
        cures = night.find("event", fault.who, name=schedule.FAULTS[fault.name])
        end = min((cure.at for cure in cures if cure.at > fault.at), default=fault.at)
        for name, action in actions:
            places = {agent: night.place(agent, action.at) for agent in night.agents}
            met = {action.who, action.to, places.get(action.who), places.get(action.to)}
            if (
                fault.who in met or places.get(fault.who) == action.who
            ) and -NEAR_S < action.at - fault.at < end - fault.at + NEAR_S:
                yield name, fault.name


def shorten(runner, plan, name):
    """Remove each event without which a night still fails."""
    for number, event in enumerate(reversed(plan.events)):
        shorter = plan._replace(events=[other for other in plan.events if other is not event])
        if runner.play(shorter, f"{name}-{number}").failures:
            plan = shorter
    return plan


def main():
    parser = argparse.ArgumentParser(prog="make nights", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6) * 1000, help="the first seed")
    parser.add_argument("--nights", type=int, help="stop after this many")
    parser.add_argument("--minutes", type=float, default=30, help="start no night after this time")
    parser.add_argument("--workers", type=int, default=(os.cpu_count() or 1) + 1)
    parser.add_argument("--shorten", action="store_true", help="reduce a failing night to the events that matter")
    parser.add_argument("--plant", choices=PLANTED, help="put this fault into the product, and stop when it is found")
    parser.add_argument("stories", nargs="*", type=Path, help="replay these files instead")
    given = parser.parse_args()
    work, began = Path(tempfile.mkdtemp(prefix="nights-")), time.monotonic()
    runner, played, failed, met, excused = Runner(work, PLANTED.get(given.plant)), [], [], set(), []
    sources = iter(given.stories or islice(count(given.seed), given.nights))
    print(f"The nights' files are in {work}." + f" The first seed is {given.seed}." * (not given.stories), flush=True)

    def is_over():
        return time.monotonic() > began + given.minutes * 60 or (given.plant and failed)

    def play_some():
        while not is_over() and (source := next(sources, None)) is not None:
            plan = schedule.parse(source.read_text()) if given.stories else schedule.generate(source)
            name = f"night-{source.stem if given.stories else source}"
            try:
                night = runner.play(plan, name)
            except subprocess.SubprocessError as error:
                problems = [f"it could not be played ({type(error).__name__})"]
            else:
                problems = night.failures or [f"undecided: {text}" for text in night.undecided]
                met.update(pairs(night))
                excused.append(night.excused)
            played.append(name)
            if problems:
                failed.append(name)
                story = shorten(runner, plan, name) if given.shorten else plan
                lines = "".join(f"# {' '.join(problem.split())}\n" for problem in problems)
                print(f"\n{name} failed:\n{indent(f'{story}{lines}', '    ')}", end="", flush=True)

    with ThreadPoolExecutor(given.workers) as pool:
        for worker in [pool.submit(play_some) for _ in range(given.workers)]:
            worker.result()
    print(f"\n{len(played) - len(failed)} of {len(played)} nights passed in {time.monotonic() - began:.0f} s.")
    for reason, number in sum(excused, Counter()).most_common():
        print(f"Excused {number}: {reason}")
    missing = [" + ".join(pair) for pair in product(schedule.ACTIONS, schedule.FAULTS) if pair not in met]
    if not (given.stories or given.plant):
        print(f"Pairs of an action and a fault that never occurred: {', '.join(missing) or 'none'}")
    if failed:
        sys.exit(f"To replay a night: make nights STORY={work}/{failed[0]}/story")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
