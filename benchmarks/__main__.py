"""Run the benchmarks, each in a process and a temporary folder of its own.

A benchmark is a function in its module's ``BENCHMARKS``. It reports its figures with ``at_most`` and ``at_least``, and
raises if the product gives a wrong result. A figure that misses its limit is compared with the last release's.
"""

from __future__ import annotations

import argparse
import importlib
import pkgutil
import sys
import tempfile
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

import benchmarks
from benchmarks.checkout import THIS_TREE, BenchmarkError, Checkout, install, last_release
from benchmarks.comparison import TOLERANCE, Comparison, compare
from benchmarks.figure import Figure


def discover() -> list[str]:
    """Return the name of every benchmark, such as ``node.link``."""
    return [
        f"{module.name}.{benchmark.__name__}"
        for module in pkgutil.iter_modules(benchmarks.__path__)
        if not module.name.startswith("_")
        for benchmark in getattr(importlib.import_module(f"benchmarks.{module.name}"), "BENCHMARKS", ())
    ]


def run(names: list[str], tree: Checkout, release: Callable[[], Checkout], *, tiny: bool = False) -> int:
    """Run the benchmarks and print a summary. Return 1 if one fails or has regressed."""
    missed: list[tuple[str, Comparison]] = []
    failed = []
    for name in names:
        print(f"\n{name}", flush=True)
        begun = time.monotonic()
        try:
            figures = tree.measure(name, tiny=tiny)
            if not tiny:
                missed += [(name, comparison) for comparison in _judge(name, figures, tree, release)]
        except BenchmarkError as error:
            print(error)
            failed.append(name)
        print(f"  ({time.monotonic() - begun:.0f} s)", flush=True)
    print()
    for name, comparison in missed:
        print(f"{name}, {comparison}")
    refused = [(name, comparison) for name, comparison in missed if not comparison.passes()]
    regressed = [name for name, comparison in refused if comparison.release]
    verdicts = {
        f"more than {TOLERANCE * 100:.0f} % worse than the release": regressed,
        "missed a limit, and cannot be compared": [name for name, comparison in refused if not comparison.release],
        "failed": failed,
    }
    for label, found in verdicts.items():
        if found:
            print(f"{label}: {', '.join(dict.fromkeys(found))}")
    if any(verdicts.values()):
        return 1
    print("all benchmarks ran" if tiny else "no regression" if missed else "all limits met")
    return 0


def _judge(name: str, figures: list[Figure], tree: Checkout, release: Callable[[], Checkout]) -> list[Comparison]:
    missed = [figure for figure in figures if not figure.met]
    if not missed:
        return []

    def again(title: str, checkout: Checkout) -> list[Figure]:
        measured = checkout.measure(name, quiet=True)
        for figure in measured:
            if any(figure.name == first.name for first in missed):
                print(f"  {title}, {figure.name}: {figure.value:.2f} {figure.unit}", flush=True)
        return measured

    return compare(missed, lambda: again("this tree", tree), lambda: again(f"release {last_release()}", release()))


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("python -m benchmarks")
    parser.add_argument("names", nargs="*", help="benchmarks (node.link) or modules (node); default: all")
    parser.add_argument("--tiny", action="store_true", help="check that the benchmarks run; do not judge times")
    parser.add_argument("--release", action="store_true", help="measure the last release instead of this tree")
    options = parser.parse_args(words)
    known = discover()
    if unknown := set(options.names) - set(known) - {name.partition(".")[0] for name in known}:
        parser.error(f"unknown benchmark {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    names = [name for name in known if not options.names or {name, name.partition(".")[0]} & set(options.names)]
    # In .venv, the release is on the same file system as this tree, and the lab's guests see it.
    with tempfile.TemporaryDirectory(prefix="release-", dir=sys.prefix) as folder:
        release = cache(lambda: install(last_release(), Path(tempfile.mkdtemp(dir=folder))))
        try:
            tree = release() if options.release else THIS_TREE
        except BenchmarkError as error:
            parser.exit(1, f"cannot install the release: {error}\n")
        return run(names, tree, release, tiny=options.tiny)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
