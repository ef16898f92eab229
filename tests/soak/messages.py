"""The run of messages: traffic and faults until there was enough of every kind, then the verdicts."""

from __future__ import annotations

import json
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import psutil
from soak import checker, planting, resources, traffic
from soak.cluster import Cluster
from soak.faults import Faults

PRINT_S = 15
STALLED_S = 180
"""How long the run waits for the next accepted message."""

OVERTIME_S = 900
"""How long it goes on after the last message for a kind of recipient or fault that was not exercised yet."""


def run(base: Path, messages: int, seed: int, survivor: str) -> list[str]:
    """Send until so many messages were accepted; returns what is wrong."""
    folder = base / "run"
    folder.mkdir()
    with ExitStack() as stack:
        cluster = Cluster(folder, seed, stack)
        with Faults(cluster, survivor, messages, seed) as faults:
            cluster.begin(messages)
            samples, missing = _drive(cluster, faults, messages, psutil.Process(cluster.nodes[survivor].process.pid))
        cluster.finish()
        counts = cluster.counts() + faults.done
    (base / "counts.json").write_text(json.dumps(counts, indent=0, sort_keys=True))
    (base / "samples.json").write_text(json.dumps(samples))
    problems = [f"not exercised: {one}" for one in missing]
    print("routes:", ", ".join(f"{counts[f'{way}: accepted']:,} {way}" for way in traffic.ROUTES))
    print("errors:", ", ".join(f"{n:,} {name[5:]}" for name, n in counts.most_common() if name.startswith("code ")))
    print("faults:", ", ".join(f"{n} x {name}" for name, n in sorted(faults.done.items())))
    if errors := _errors_logged(folder):
        problems.append(f"the nodes logged errors: {dict(errors)}")
    report, grown = resources.judge(samples)
    print(f"{survivor}, never killed: {report}", flush=True)
    problems += [f"{survivor} has grown: {name}" for name in grown]
    verdict = checker.check(folder)
    print(verdict, flush=True)
    if verdict.faults:
        return [*problems, f"the checker found {len(verdict.faults):,} faults"]
    if verdict.counts[checker.ACCEPTED, True] < messages:
        problems.append("the journals have too few accepted messages")
    if verdict.crossing_share < traffic.MIN_CROSSING:
        problems.append(f"fewer than {traffic.MIN_CROSSING:.0%} of the messages crossed a link")
    missed = planting.missed(folder, base / "planted")
    print(f"planted faults: {len(planting.KINDS) - len(missed)} of {len(planting.KINDS)} found", flush=True)
    return problems + [f"the checker missed a planted fault: {kind}" for kind in missed]


def _drive(
    cluster: Cluster, faults: Faults, messages: int, survivor: psutil.Process
) -> tuple[list[resources.Sample], list[str]]:
    """Returns the survivor's samples, and what was not exercised."""
    required = sorted({*traffic.required(), *faults.required()})
    samples: list[resources.Sample] = []
    begun = printed_at = moved_at = short_at = time.monotonic()
    printed = 0
    while True:
        time.sleep(0.2)
        faults.check()
        counts, now = cluster.counts(), time.monotonic()
        accepted = counts[checker.ACCEPTED]
        moved_at = now if accepted > faults.progress else moved_at
        short_at = now if accepted < messages else short_at
        assert now - moved_at < STALLED_S, f"no message was accepted for {STALLED_S} s"
        faults.progress, faults.forwarded = accepted, counts[f"{traffic.FORWARDED}: accepted"]
        samples.append(last := resources.sample(survivor, accepted))
        missing = [one for one in required if not (counts[one] or faults.done[one])]
        if traffic.crossing_share(counts) < (traffic.MIN_CROSSING + traffic.AIMED_CROSSING) / 2:
            missing.append("enough mail across links")
        is_over = accepted >= messages and (not missing or now - short_at > OVERTIME_S)
        if is_over or now - printed_at >= PRINT_S:
            rate = (accepted - printed) / (now - printed_at)
            print(
                f"{now - begun:5.0f} s {accepted:9,} accepted ({rate:,.0f} a second), "
                f"{counts[checker.HELD]:,} held, {counts[checker.FAILED]:,} failed, "
                f"{counts[checker.UNKNOWN]:,} unknown; "
                f"{faults.done.total()} faults; {last.mib:.1f} MiB, {last.files} files, {last.threads} threads"
                + (f"; waiting for {', '.join(missing[:3])}" if missing and accepted >= messages else ""),
                flush=True,
            )
            printed, printed_at = accepted, now
        if is_over:
            return samples, missing


def _errors_logged(folder: Path) -> Counter[str]:
    errors: Counter[str] = Counter()
    for path in folder.glob("*/node.log"):
        for line in path.read_text().splitlines():
            if '"level":"error"' in line.replace(" ", "") or line.startswith("Traceback"):
                errors[line[:200]] += 1
    return errors
