"""``python -m benchmarks.single NAME FILE [--tiny]``: run one benchmark, and write its figures to FILE as JSON."""

from __future__ import annotations

import compileall
import importlib
import json
import sys
import tempfile
from pathlib import Path

from benchmarks import harness
from benchmarks.checkout import ROOT


def main(name: str, output: str, *options: str) -> None:
    harness.TINY = "--tiny" in options  # before the import, since modules choose their sizes then
    for folder in ("sotbus", "plugins", "benchmarks"):
        compileall.compile_dir(ROOT / folder, quiet=1)
    module, _, function = name.partition(".")
    benchmark = getattr(importlib.import_module(f"benchmarks.{module}"), function)
    with tempfile.TemporaryDirectory(prefix="sotbus-bench-") as base:
        benchmark(Path(base))
    Path(output).write_text(json.dumps(list(harness.FIGURES.values())))


if __name__ == "__main__":
    main(*sys.argv[1:])
