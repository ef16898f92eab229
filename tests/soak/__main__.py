"""``make soak``: many messages among three nodes with faults, then power cuts (docs/CONTRIBUTING.md)."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from soak import messages, power, traffic
from support import runner


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m soak", description=__doc__)
    parser.add_argument("--messages", type=int, default=1_000_000, help="accepted messages; 0 for none")
    parser.add_argument("--cuts", type=int, default=200, help="power cuts; 0 for none")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--survivor", choices=traffic.NODES, default=traffic.HUB, help="the node that is never killed")
    parser.add_argument("--folder", help="where to put the files, on a disk; by default the temporary folder")
    parser.add_argument("--keep", action="store_true", help="keep the files of a run that passes too")
    given = parser.parse_args()
    runner.isolate(is_worker=False)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # end the nodes and agents first
    base, begun = Path(tempfile.mkdtemp(prefix="soak-", dir=given.folder)), time.monotonic()
    print(f"{given.messages:,} messages, {given.cuts} power cuts, seed {given.seed}, in {base}", flush=True)
    problems = messages.run(base, given.messages, given.seed, given.survivor) if given.messages else []
    problems += power.run(base, given.cuts, given.seed)
    for problem in problems:
        print(f"FAILED: {problem}")
    if problems or given.keep:
        print(f"the files are kept in {base}")
    else:
        shutil.rmtree(base)
    print(f"{'FAILED' if problems else 'passed'} in {time.monotonic() - begun:.0f} s")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
