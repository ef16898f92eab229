"""The demo and a part of the unit tests at the oldest versions that pyproject.toml allows, and on the newest Python.

``make versions`` runs it; it makes its environments in ``.venv/versions``. All unit tests would take ten minutes twice.
The part is what shows a dependency of another version: the bus and the node's sockets run on trio, plugins are loaded
by pluggy, the peers file is read by tomli, and links are made by pyzmq and, on asyncio, nats-py.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

import tomli

ROOT = Path(__file__).parents[1]

TESTS = (
    "integration/docs/test_plugins_page.py",
    "unit/bus/test_bus.py",
    "integration/bus/test_bus.py",
    "unit/plugin/test_guards.py",
    "unit/config/test_peers.py",
    "integration/runtime/test_threads.py",
    "unit/node/test_unix_stream.py",
    "unit/plugins/zmq/test_zmq_contract.py",
    "unit/plugins/zmq/test_zmq_update.py",
    "integration/plugins/nats/test_nats_contract.py",
)

Version = tuple[int, ...]


def oldest(dependencies: Iterable[str]) -> list[str]:
    """Requirements of the form ``name>=version``, pinned to that version. *Errors*: ValueError for another form."""
    pins = []
    for one in dependencies:
        found = re.fullmatch(r"([A-Za-z0-9_-]+)>=([0-9.]+)(?:,<[0-9.]+)?(;.*)?", one)
        if found is None:
            raise ValueError(f"{one!r} in pyproject.toml does not say its oldest version; expected NAME>=VERSION")
        pins.append(f"{found[1]}=={found[2]}{found[3] or ''}")
    return pins


def newest_python(environ: Mapping[str, str], above: Version) -> tuple[str, Version] | None:
    """The newest Python in PATH and among pyenv's, and its version; None where none is newer than ``above``."""
    names = [f"python3.{minor}" for minor in range(above[1] + 1, above[1] + 20)]
    found = [path for name in names if (path := shutil.which(name, path=environ.get("PATH", os.defpath)))]
    pyenv = Path(environ.get("PYENV_ROOT") or Path(environ.get("HOME", "/")) / ".pyenv")
    found += map(str, pyenv.glob("versions/*/bin/python3"))
    versions = [(version, path) for path in found if (version := _version(path)) is not None and version[:2] > above]
    return max(versions)[::-1] if versions else None


def _version(python: str) -> Version | None:
    """The version of an interpreter that runs; pyenv's shims stand for versions that may be switched off."""
    code = "import sys, venv, ensurepip; print(*sys.version_info[:3])"
    done = subprocess.run([python, "-c", code], capture_output=True, text=True, check=False)
    return tuple(map(int, done.stdout.split())) if done.returncode == 0 else None


def run(title: str, python: str, requirements: Iterable[str] = ()) -> None:
    """The demo and the tests in an environment of their own. *Errors*: CalledProcessError."""
    folder = ROOT / ".venv" / "versions" / title
    own = str(folder / "bin" / "python")
    subprocess.run([python, "-m", "venv", "--clear", folder], check=True)
    pip = [own, "-m", "pip", "--disable-pip-version-check", "--quiet", "install"]
    subprocess.run([*pip, "-e", f"{ROOT}[test,http,nats]", "trustme", *requirements], check=True)
    for demo in ("demo/demo.py", "demo/day.py", "demo/conversation.py"):
        subprocess.run([own, demo], cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    workers = str(3 * (os.cpu_count() or 1))
    tests = [f"tests/{name}" for name in TESTS]
    command = [own, "-m", "pytest", "-q", "-n", workers, "--dist", "worksteal", "-m", "not lab and not slow", *tests]
    subprocess.run(command, cwd=ROOT, check=True)


def main() -> int:
    project = tomli.loads((ROOT / "pyproject.toml").read_text())["project"]
    pins = oldest([*project["dependencies"], *project["optional-dependencies"]["nats"]])
    print(f"Python {sys.version.split()[0]} with {', '.join(pins)}", flush=True)
    try:
        run("oldest", sys.executable, pins)
        newest = newest_python(os.environ, sys.version_info[:2])
        if newest is None:
            wanted = f"Python 3.{sys.version_info[1] + 1}"
            print(f"NOT RUN on a newer Python: neither PATH nor ~/.pyenv/versions has {wanted} or newer")
            return 0
        path, version = newest
        print(f"Python {'.'.join(map(str, version))} ({path}) with the newest dependencies", flush=True)
        run("newest", path)
    except subprocess.CalledProcessError as error:
        print(f"FAILED: {' '.join(map(str, error.cmd))}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
