"""``make versions``: install the wheel in several environments, and run the main job, the demos and some tests in each.

The environments, in ``.venv/versions``, are:

- Python 3.11 with the oldest allowed version of every dependency, those of the extras included;
- Python 3.11 with the oldest base dependencies, and whichever versions pip then chooses for the extras;
- each Python named on the command line, or else the newest one installed, with the newest dependencies. Of
  several, only the last runs more tests than the main job.

The whole suite would take ten minutes in each. The chosen tests are those that lean on a dependency.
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

FOLDER = ROOT / ".venv" / "versions"

OLDEST_PYTHON = (3, 11)

MAIN_TESTS = (
    "integration/test_main_job.py",
    "integration/cli/screen/test_screen.py::test_everything_fits_one_screen_and_is_said_in_words",
)
"""The main job, and a test of the extra top."""

TESTS = (
    *MAIN_TESTS,
    "integration/cli/screen/test_in_tmux.py",
    "integration/docs/test_plugins_page.py",
    "unit/bus/test_bus.py",
    "integration/bus/test_bus.py",
    "unit/plugin/test_guards.py",
    "unit/config/test_peers.py",
    "unit/admin/setup/test_settings_round_trip.py",
    "integration/machine/test_threads.py",
    "integration/bus/jobs/test_run.py::test_end_of_job_wakes_its_session_with_one_notice",
    "integration/bus/jobs/test_run.py::test_command_gets_folder_environment_arguments_and_umask_unchanged",
    "unit/node/test_unix_stream.py",
    "unit/plugins/zmq/test_zmq_contract.py",
    "unit/plugins/zmq/test_zmq_update.py",
    "integration/plugins/nats/test_nats_contract.py",
)

Version = tuple[int, ...]


def requirements(project):
    """The base dependencies and those of the extra ``all``."""
    extras = project["optional-dependencies"]
    names = re.fullmatch(r"sotbus\[(.*)\]", *extras["all"])[1].split(",")
    return list(dict.fromkeys([*project["dependencies"], *(line for name in names for line in extras[name])]))


def oldest(dependencies: Iterable[str]) -> list[str]:
    """Requirements of the form ``name>=version``, pinned to that version. *Errors*: ValueError for another form."""
    pins = []
    for one in dependencies:
        found = re.fullmatch(r"([A-Za-z0-9_-]+(?:\[\w+\])?)>=([0-9.]+)(?:,<[0-9.]+)?(;.*)?", one)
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


def build_wheel():
    shutil.rmtree(FOLDER, ignore_errors=True)
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", FOLDER], cwd=ROOT, check=True)
    [wheel] = FOLDER.glob("*.whl")
    return wheel


def run(wheel, title, python, pins, tests):
    """Run the demos and the tests in a new environment. *Errors*: CalledProcessError, OSError."""
    folder = FOLDER / title
    own = str(folder / "bin" / "python")
    version = subprocess.check_output([python, "--version"], text=True).strip()
    print(f"{version} with {', '.join(pins) or 'the newest dependencies'}", flush=True)
    subprocess.run([python, "-m", "venv", folder], check=True)
    pip = [own, "-m", "pip", "--disable-pip-version-check", "--quiet", "install", "--no-compile"]
    subprocess.run([*pip, f"{wheel}[all,test]", "trustme", *pins], check=True)
    for demo in ("demo/demo.py", "demo/day.py", "demo/conversation.py"):
        subprocess.run([own, demo], cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    workers = str(2 * (os.cpu_count() or 1))
    options = ["-q", "-n", workers, "--dist", "worksteal", "-m", "not lab and not faults"]
    # Without -P, the tests would import the source tree instead of the wheel.
    subprocess.run([own, "-P", "-m", "pytest", *options, *(f"tests/{name}" for name in tests)], cwd=ROOT, check=True)


def main(newer_pythons):
    project = tomli.loads((ROOT / "pyproject.toml").read_text())["project"]
    missing = []
    if sys.version_info[:2] != OLDEST_PYTHON:
        missing.append("NOT RUN on Python 3.11: run 'make clean versions PYTHON=/path/to/python3.11'")
    if not newer_pythons and (newest := newest_python(os.environ, sys.version_info[:2])):
        newer_pythons = [newest[0]]
    if not newer_pythons:
        missing.append("NOT RUN on a newer Python: none is on the PATH or in pyenv; name one with PYTHONS=")
    try:
        wheel = build_wheel()
        run(wheel, "oldest", sys.executable, oldest(requirements(project)), TESTS)
        run(wheel, "oldest-base", sys.executable, oldest(project["dependencies"]), MAIN_TESTS)
        for number, python in enumerate(newer_pythons):
            run(wheel, f"newer-{number}", python, [], TESTS if python == newer_pythons[-1] else MAIN_TESTS)
    except (subprocess.CalledProcessError, OSError) as error:
        print(f"FAILED: {error}", file=sys.stderr)
        return 1
    for line in missing:
        print(line)
    return int(bool(missing) and os.environ.get("SOTBUS_NO_SKIP") == "1")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
