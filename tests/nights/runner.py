"""The running of nights, each in its own user, mount, network and PID namespaces, on a copy of the product."""

import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

from nights import journal
from nights.checker import Checker
from nights.layouts import LAYOUTS
from support.crashes import find_crashes
from support.paths import ROOT

UNSHARE = ("unshare", "--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")

COPIED = ("sotbus", "plugins", "tests/nights")

ENTER = f'for part in {" ".join(COPIED)}; do mount --bind "$1/$part" "$2/$part"; done; shift 2; exec "$@"'

SCALED = ("sotbus/state/standstill.py", "LEAST_S = 0.75", "LEAST_S = 5.0")
"""The only change to the product. Its node would otherwise take each step of the clock for a standstill."""

LIMIT_S = 900


class Runner:
    """:param planted: a file of the product, a text in it, and the text to put in its place."""

    def __init__(self, work, planted=None):
        self._work, self._installing = work, {name: threading.Lock() for name in LAYOUTS}
        for part in COPIED:
            shutil.copytree(ROOT / part, work / part)
        for path, old, new in filter(None, (SCALED, planted)):
            text = (work / path).read_text()
            assert text.count(old) == 1, f"{path} must have {old!r} once"
            (work / path).write_text(text.replace(old, new))
        source = Path(__file__).with_name("preload.c")
        subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-o", work / "preload.so", source], check=True)

    def play(self, schedule, name):
        """Play a night, and return its checker. The files of a night that fails stay in the folder ``name``."""
        with self._installing[schedule.layout]:
            if not (self._work / schedule.layout).exists():
                self._run("install", schedule.layout)
        (folder := self._work / name).mkdir()
        (folder / "story").write_text(str(schedule))
        self._run("play", folder)
        entries = journal.read(folder / "journal")
        (folder / "journal.txt").write_text("".join(f"{journal.describe(entry)}\n" for entry in entries))
        checker = Checker(LAYOUTS[schedule.layout], entries)
        logs = sorted(folder.glob("disks/**/node.log*"))
        assert logs, f"no node's log is in {folder}"
        for log in logs:
            checker.failures += (f"a crash in {log}: {line}" for line in find_crashes(log.read_text(errors="replace")))
        if not checker.failures:
            shutil.rmtree(folder / "disks")
        return checker

    def _run(self, *words):
        night = (sys.executable, "-m", "nights.night", *words, self._work)
        subprocess.run(
            [*UNSHARE, "sh", "-ec", ENTER, "sh", self._work, ROOT, *night],
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT / "tests")},
            stdin=subprocess.DEVNULL,
            cwd="/",
            timeout=LIMIT_S,
            check=True,
        )
