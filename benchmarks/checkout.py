"""The code that a benchmark measures: this tree, or the last release from git history."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path
from typing import NamedTuple

from benchmarks.figure import Figure

ROOT = Path(__file__).resolve().parents[1]


class BenchmarkError(Exception):
    """A benchmark could not run, or the product gave a wrong result."""


class Checkout(NamedTuple):
    """A source tree, and the interpreter of an environment in which it is installed."""

    source: Path
    python: Path

    def measure(self, name: str, *, tiny: bool = False, quiet: bool = False) -> list[Figure]:
        """Run a benchmark in a new process. Raises BenchmarkError, with the end of the output if ``quiet`` hid it."""
        environ = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
        environ["PATH"] = f"{self.python.parent}{os.pathsep}{environ.get('PATH', os.defpath)}"
        with tempfile.NamedTemporaryFile() as figures, tempfile.TemporaryFile("w+", errors="replace") as log:
            words = [self.python, "-u", "-m", "benchmarks.single", name, figures.name, *["--tiny"] * tiny]
            output = log if quiet else None
            process = subprocess.Popen(words, cwd=self.source, env=environ, stdout=output, stderr=subprocess.STDOUT)
            try:
                process.wait()
            finally:
                process.wait()  # after Ctrl-C, it stops its nodes
            if process.returncode:
                log.seek(0)
                raise BenchmarkError(f"{name} exited with status {process.returncode}\n{log.read()[-2000:]}".strip())
            return [Figure(*fields) for fields in json.load(figures)]


THIS_TREE = Checkout(ROOT, Path(sys.executable))


def last_release() -> str:
    """Return the commit of the last release."""
    sys.path.append(str(ROOT / "tests"))
    from compat.releases import RELEASES

    return RELEASES[-1]


def install(commit: str, folder: Path) -> Checkout:
    """Install a commit without a network. Raises BenchmarkError.

    It keeps its own benchmarks, since they import modules that may have moved. Figures are compared by their names.

    It gets an environment of its own, since hooks and nodes do not inherit PYTHONPATH. That is editable and has the
    same packages as this one, because every ``.pth`` file and ``sys.path`` entry changes the time of a cold start.
    """
    source, prefix = folder / "source", folder / "venv"
    source.mkdir()
    _run("tar", "-x", "-C", source, given=_run("git", "-C", ROOT, "archive", commit))
    venv.create(prefix, symlinks=True)
    for kind in ("purelib", "scripts"):
        theirs = Path(sysconfig.get_path(kind, "venv", {"base": prefix}))
        for path in Path(sysconfig.get_path(kind)).iterdir():
            if "sotbus" not in path.name and not (theirs / path.name).exists():
                (theirs / path.name).symlink_to(path)
    python = prefix / "bin" / "python"
    offline = ("--disable-pip-version-check", "--no-index", "--no-build-isolation", "--no-deps")
    _run(python, "-I", "-m", "pip", "install", *offline, "--editable", source)
    return Checkout(source, python)


def _run(*words: str | Path, given: bytes = b"") -> bytes:
    command = " ".join(map(str, words))
    try:
        return subprocess.run(words, input=given, capture_output=True, check=True).stdout
    except subprocess.CalledProcessError as error:
        raise BenchmarkError(f"{command} failed: {error.stderr.decode(errors='replace').strip()}") from None
    except OSError as error:
        raise BenchmarkError(f"{command} failed: {error}") from None
