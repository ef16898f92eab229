"""Run integration tests with the macOS back end, on a simulated Mac: ``python tests/on_macos.py [PYTEST ARGUMENTS]``.

Without paths among the arguments it runs ``IN_CI``, and with ``--all`` it runs ``ALL``.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from support.macos import MacPython
from support.paths import ROOT

FOLDER = "tests/integration"

ALL = ("node", "hook", "jobs", "federation", "link", "plugins/codex", "plugins/test_antigravity.py")

IN_CI = ALL

NOT_ON_A_MAC = {}
"""The tests that cannot apply, by reason."""


def main(words):
    chosen = ALL if "--all" in words else IN_CI
    words = [word for word in words if word != "--all"]
    if not any(word.startswith("tests/") for word in words):
        words += [f"{FOLDER}/{name}" for name in chosen]
    words += [f"--deselect={FOLDER}/{name}" for names in NOT_ON_A_MAC.values() for name in names]
    with tempfile.TemporaryDirectory(prefix="mac-") as folder:
        python = MacPython(Path(folder), has_passed=True).python
        return subprocess.call([python, "-m", "pytest", *words], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
