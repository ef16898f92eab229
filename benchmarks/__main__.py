"""Run the benchmarks, each in a temporary folder on disk.

A benchmark is a function in its module's ``BENCHMARKS``. It prints its figures, returns whether they meet their
limits (targets and regression limits), and raises if the product gives a wrong result.
"""

from __future__ import annotations

import argparse
import compileall
import importlib
import os
import pkgutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import benchmarks
import sotbus
from benchmarks import harness

Benchmark = Callable[[Path], bool]


def discover() -> dict[str, Benchmark]:
    """Return every benchmark by its name, such as ``node.link``."""
    found = {}
    for module in pkgutil.iter_modules(benchmarks.__path__):
        if not module.name.startswith("_"):
            for one in getattr(importlib.import_module(f"benchmarks.{module.name}"), "BENCHMARKS", ()):
                found[f"{module.name}.{one.__name__}"] = one
    return found


def main(words: list[str]) -> int:
    """Return 1 if a benchmark fails or, at full size, misses a limit."""
    parser = argparse.ArgumentParser("python -m benchmarks")
    parser.add_argument("names", nargs="*", help="benchmarks (node.link) or modules (node); default: all")
    parser.add_argument("--tiny", action="store_true", help="check that the benchmarks run; do not judge times")
    options = parser.parse_args(words)
    harness.TINY = options.tiny  # before discover(), since modules choose their sizes on import
    known = discover()
    if unknown := set(options.names) - set(known) - {name.partition(".")[0] for name in known}:
        parser.error(f"unknown benchmark {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    compileall.compile_dir(os.path.dirname(sotbus.__file__), quiet=1)
    missed, failed = [], []
    for name, benchmark in known.items():
        if options.names and not {name, name.partition(".")[0]} & set(options.names):
            continue
        print(f"\n{name}", flush=True)
        begun = time.monotonic()
        try:
            with tempfile.TemporaryDirectory(prefix="sotbus-bench-") as base:
                if not benchmark(Path(base)) and not options.tiny:
                    missed.append(name)
        except Exception:
            traceback.print_exc(file=sys.stdout)
            failed.append(name)
        print(f"  ({time.monotonic() - begun:.0f} s)", flush=True)
    print()
    for label, names in (("missed a limit", missed), ("failed", failed)):
        if names:
            print(f"{label}: {', '.join(names)}")
    if not missed and not failed:
        print("all benchmarks ran" if options.tiny else "all limits met")
    return 1 if missed or failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
