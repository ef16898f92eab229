"""``make soak``: many messages among three nodes with faults, a busy service, then power cuts.

Each message must arrive exactly once, and memory must stay flat. It needs the tools of ``make lab`` and 3 GB of disk.

The seed selects the messages, and the order, spacing and length of the faults. Their timing still varies between runs.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from soak import messages, power, services, traffic
from support import runner


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m soak", description=__doc__)
    parser.add_argument("--messages", type=int, default=1_000_000, help="accepted messages; 0 for none")
    parser.add_argument("--asks", type=int, default=50_000, help="requests to a service; 0 for none")
    parser.add_argument("--restarts", type=int, default=10, help="kills of that service, and restarts of a node")
    parser.add_argument("--linked", action="store_true", help="run that service on another node than its clients")
    parser.add_argument("--cuts", type=int, default=200, help="power cuts; 0 for none")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--survivor", choices=traffic.NODES, default=traffic.HUB, help="the node that is never killed")
    parser.add_argument("--folder", help="where to put the files, on a disk; by default the temporary folder")
    parser.add_argument("--keep", action="store_true", help="keep the files of a run that passes too")
    given = parser.parse_args()
    runner.isolate(is_worker=False)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # end the nodes and agents first
    base, begun = Path(tempfile.mkdtemp(prefix="soak-", dir=given.folder)), time.monotonic()
    sizes = f"{given.messages:,} messages, {given.asks:,} asks, {given.cuts} power cuts"
    print(f"{sizes}, seed {given.seed}, in {base}", flush=True)
    problems = messages.run(base, given.messages, given.seed, given.survivor) if given.messages else []
    if given.asks:
        (base / "service").mkdir()
        problems += services.run(base / "service", given.asks, given.restarts, given.seed, is_linked=given.linked)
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
