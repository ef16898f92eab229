"""Run some of the survey's cases, on boxes of chosen sizes. No limit is judged."""

from __future__ import annotations

import argparse
import tempfile
from fnmatch import fnmatchcase
from pathlib import Path

from benchmarks.survey import SIZES, survey
from benchmarks.survey.cases import CASES


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.survey", description=__doc__)
    parser.add_argument("patterns", nargs="*", default=["*"], help="names of cases, with * for any text; default: all")
    parser.add_argument("--sizes", default=",".join(map(str, SIZES)), help="multiples of a year; 0 is a fresh box")
    parser.add_argument("--list", action="store_true", help="only print the names")
    options = parser.parse_args()
    cases = [case for case in CASES if any(fnmatchcase(case.name, pattern) for pattern in options.patterns)]
    if not cases:
        parser.error("no case has such a name; see --list")
    if options.list:
        print(*(case.name for case in cases), sep="\n")
        return
    with tempfile.TemporaryDirectory(prefix="sotbus-bench-") as base:
        survey(Path(base), cases, [float(size) for size in options.sizes.split(",")])


main()
