"""The launchers for a Python that needs ``LD_LIBRARY_PATH``, as one from ``module load`` often does.

Hooks, the node and ssh commands start without the user's shell environment. A launcher is a shell script that sets the
variable and runs the real program. :mod:`sotbus.machine.installation` uses the launchers if they exist.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from contextlib import suppress
from functools import partial

from sotbus.admin.setup.plan import SetupPlan
from sotbus.config import documents
from sotbus.folder.folder import remove_quietly
from sotbus.machine import installation
from sotbus.machine.installation import ADDED_LIBRARIES, LIBRARY_PATH

PROBE = """
import sys
print(sys.version)
for name in ("_ctypes", "_hashlib", "_sqlite3", "_ssl", "zlib", "zmq"):
    try:
        print(name, getattr(__import__(name), "sqlite_version", ""))
    except ImportError:
        pass
"""
"""A program whose output differs if a shared library is missing, or if another Python's or SQLite's is loaded."""

PROBE_S = 60.0

LAUNCHER = """\
#!/bin/sh
{mark}
folders={folders}
case ${path} in
"$folders" | "$folders":*) ;;
*) export {added}="$folders" {path}="$folders${{{path}:+:${path}}}" ;;
esac
exec {program} "$@"
"""


def install(plan: SetupPlan) -> bool:
    """Add the step that writes the launchers if this Python needs them, and return whether it does.

    Call this before anything asks for :func:`sotbus.machine.installation.command`, whose result it decides.
    """
    folders = ":".join(dict.fromkeys(filter(os.path.isabs, os.environ.get(LIBRARY_PATH, "").split(":"))))
    without = {name: value for name, value in os.environ.items() if name != LIBRARY_PATH}
    is_needed = bool(folders) and _probe(without) != _probe(dict(os.environ))
    installation.use_launchers(is_needed)
    if is_needed:
        what = f"write {installation.launcher_path('sotbus')}, which sets the {LIBRARY_PATH} that this Python needs:"
        plan.add("python", what, partial(_write, folders), [folders])
    return is_needed


def remove(plan: SetupPlan) -> None:
    """Add the step that deletes the launchers, if there are any."""
    paths = [installation.launcher_path(name) for name in installation.launched()]

    def delete() -> str:
        for path in paths:
            remove_quietly(path)
        with suppress(OSError):
            os.rmdir(os.path.dirname(paths[0]))
        return "launchers deleted"

    if any(map(os.path.lexists, paths)):
        plan.add("python", f"delete the launchers in {os.path.dirname(paths[0])}", delete)


def _probe(environ: dict[str, str]) -> bytes:
    try:
        command = [sys.executable, "-P", "-c", PROBE]
        return subprocess.run(
            command, env=environ, stdin=subprocess.DEVNULL, capture_output=True, timeout=PROBE_S, check=False
        ).stdout
    except (OSError, subprocess.TimeoutExpired):
        return b""


def _write(folders: str) -> str:
    for name, program in installation.launched().items():
        text = LAUNCHER.format(
            mark=installation.launcher_mark(),
            added=ADDED_LIBRARIES,
            path=LIBRARY_PATH,
            folders=shlex.quote(folders),
            program=shlex.join(program),
        )
        documents.write(path := installation.launcher_path(name), text)
        os.chmod(path, 0o700)
    return "launchers written"
