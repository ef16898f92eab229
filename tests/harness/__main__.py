"""``make harness``: test sotbus with the real agents and a stand-in model.

Each scenario in ``scenarios/`` gets its own sandbox and home folder, and starts from ``sotbus setup --yes``.
The sandbox reaches only loopback. A whole run takes about 90 minutes.

It needs tmux, bubblewrap, socat, OpenSSH, npm, util-linux 2.38, user namespaces, and Node.js 22.19 or micromamba.
To renew the recordings in ``tests/vectors``, run ``PYTHONPATH=tests .venv/bin/python -m harness.record NODE_MODULES``.

``PROGRAMS=FOLDER``
    Keep the agents in this folder, and install only those that are missing.
``ONLY=NAME,NAME``
    Run only these scenarios, files of scenarios, or agents.
``AT_ONCE=COUNT``
    Run this many scenarios at a time, besides those that mostly wait. The default is the number of cores.
``LOGS=FOLDER``
    Write each scenario's transcript there instead of printing those that fail.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.programs import install
from harness.sandbox import sandboxed
from harness.scenario import load_scenarios
from support.remote_cluster import remote_cluster

ROOT = Path(__file__).parents[2]

TOOLS = ("tmux", "npm", "unshare", "ssh", "sshd", "bwrap", "socat")
"""Without the last two, Claude Code silently runs commands outside its sandbox."""


def select(only):
    scenarios = load_scenarios().values()
    wanted = set(only.replace(",", " ").split())
    known = set().union(*(scenario.selectors for scenario in scenarios))
    if wanted - known:
        sys.exit(f"unknown scenario: {', '.join(sorted(wanted - known))}\nchoose from: {', '.join(sorted(known))}")
    return [scenario for scenario in scenarios if not wanted or wanted & scenario.selectors]


def run(scenario, programs):
    """Run and report one scenario; return whether it passed, or None if it cannot run here."""
    started = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="harness-") as scratch, ExitStack() as stack:
        try:
            shared = [stack.enter_context(remote_cluster("FirstJobId=4711\n")).folder] if scenario.cluster else []
        except pytest.skip.Exception as reason:
            print(f"{'skipped':8}{scenario.name}: {reason}", flush=True)
            return None
        inside = (sys.executable, "-u", "-m", "harness.inside", scenario.name, programs / "node_modules", *shared)
        command = sandboxed(inside, scratch, (programs, ROOT, *shared))
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    passed = done.returncode == 0
    lines = done.stdout.splitlines()
    if logs := os.environ.get("LOGS"):
        Path(logs).mkdir(parents=True, exist_ok=True)
        Path(logs, f"{scenario.name}.log").write_text(done.stdout)
    if passed:
        lines = [line for line in lines if line.startswith("NOTE ")]
    elif logs:
        lines = lines[-1:]
    heading = f"{'ok' if passed else 'FAILED':8}{scenario.name} ({time.monotonic() - started:.0f} s)"
    print("\n        ".join((heading, *lines)), flush=True)
    return passed


def main():
    path = f"{os.environ['PATH']}:/usr/sbin"
    if missing := [tool for tool in TOOLS if not shutil.which(tool, path=path)]:
        sys.exit(f"make harness needs these programs: {', '.join(missing)}")
    scenarios = select(os.environ.get("ONLY", ""))
    at_once = int(os.environ.get("AT_ONCE") or os.cpu_count())
    started = time.monotonic()
    with (
        tempfile.TemporaryDirectory(prefix="agents-") as download,
        ThreadPoolExecutor() as waiting,
        ThreadPoolExecutor(at_once) as busy,
    ):
        programs = Path(os.environ.get("PROGRAMS") or download).resolve()
        install(programs, {kind.NAME for one in scenarios for kind in one.extended})
        running = {one.name: (waiting if one.background else busy).submit(run, one, programs) for one in scenarios}
        try:
            passed = {name: future.result() for name, future in running.items()}
        finally:  # after Ctrl-C
            for future in running.values():
                future.cancel()
    print(f"{list(passed.values()).count(True)} of {len(scenarios)} passed in {time.monotonic() - started:.0f} s")
    if failed := [name for name, result in passed.items() if result is False]:
        sys.exit(f"to repeat the failures: make harness ONLY={','.join(failed)}")


if __name__ == "__main__":
    main()
