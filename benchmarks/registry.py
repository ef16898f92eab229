"""A registry of 10,000 handles: list, join, and the touch that follows a send's answer. Then 400 joins at once."""

from __future__ import annotations

import contextlib
import io
import json
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.harness import at_most, ms, running, sized, timed, until
from benchmarks.place import add_copies, client
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox, touch
from sotbus.folder.registry.entry import is_live
from sotbus.folder.registry.lock import RegistryLock

HANDLES = sized(10_000, 10)
JOINS = sized(400, 4)
ROUNDS = sized(9, 1)

SLACK_S = 1.0
"""What a touch may take over its lock bound: reading and writing the registry, on a noisy machine."""


def big(base: Path) -> None:
    me = client(base, "big")
    handle = join.join(me).handle
    add_copies(Path(me.folder.registry), handle, HANDLES)
    size = Path(me.folder.registry).stat().st_size
    print(f"registry of {HANDLES:,} handles ({size / 1e6:.1f} MB)")

    def listing() -> None:
        agents = me.registry.agents()
        assert sum(is_live(entry["last_seen"]) for entry in agents.values()) > 0

    def touched() -> None:
        me.clock = lambda: time.time() + next(ticks)
        touch(me, handle)

    ticks = iter(range(1, 10_000))
    print(f"  read all entries: {ms([timed(listing) for _ in range(ROUNDS)])}")
    print(f"  sotbus list, a whole process: {ms([timed(lambda: command(base, 'list')) for _ in range(sized(3, 1))])}")
    print(f"  join: {ms([timed(lambda: join.join(me)) for _ in range(ROUNDS)])}")
    print(f"  touch: {ms([timed(touched) for _ in range(ROUNDS)])}")
    me.clock = time.time
    send = timed(lambda: Outbox(me).send("worker-00001", "hello"))
    print(f"  send, answered before its touch: {send * 1e3:.1f} ms")
    with RegistryLock(me.folder, me.box).hold(5):
        held = subprocess.run(
            [sys.executable, "-m", "benchmarks.registry", str(base)], capture_output=True, text=True, check=True
        ).stdout
    answered, done = (float(word) for word in held.split())
    at_most("with the lock held by another, the send is answered after", answered, 1.0, "s")
    at_most("and its touch gives up after", done - answered, me.settings.touch_wait_s + SLACK_S, "s")


def joins(base: Path) -> None:
    """400 new sessions, each a process with a project of its own, join while the others start and a node runs."""
    projects = [base / f"project-{number}" for number in range(JOINS)]
    for project in projects:
        project.mkdir()
    refusals = base / "refusals"
    (base / "run").mkdir(0o700)
    command(base, "init")
    serve = [sys.executable, "-m", "sotbus", "serve"]
    with running(serve, base / "node.log", env=environ_of(base)), refusals.open("wb") as errors:
        until(lambda: '"started"' in (base / "node.log").read_text(), "the node starts")
        start = time.perf_counter()
        processes = [
            subprocess.Popen(
                [sys.executable, "-m", "sotbus", "join"],
                env=environ_of(base),
                stdout=subprocess.DEVNULL,
                stderr=errors,
                cwd=project,
                start_new_session=True,
            )
            for project in projects
        ]
        joined = [process.wait() for process in processes].count(0)
        took_s = time.perf_counter() - start
    listed = len(json.loads((base / "comm" / "registry.json").read_bytes())["agents"])
    print(f"  {joined} of {JOINS} joins at once in {took_s:.1f} s, {listed} listed")
    print(f"  {refusals.read_text().count('warning: ')} warnings, such as that the node was too busy to answer")
    if not joined == listed == JOINS:
        raise RuntimeError(f"joins failed: {refusals.read_text()[-600:]}")


def environ_of(base: Path) -> dict[str, str]:
    return {
        "SOT_COMM_HOME": str(base / "comm"),
        "XDG_RUNTIME_DIR": str(base / "run"),
        "HOME": str(base),
        "PATH": "/usr/bin:/bin",
    }


def command(base: Path, *words: str) -> None:
    """A whole ``sotbus`` process in the benchmark's folder."""
    subprocess.run(
        [sys.executable, "-m", "sotbus", *words],
        env=environ_of(base),
        check=True,
        stdout=subprocess.DEVNULL,
        cwd=base,
    )


def while_held(base: Path) -> None:
    """Send and touch while another process holds the registry lock; prints when each was done, in seconds."""
    me = client(base, "big")
    start = time.perf_counter()
    with contextlib.redirect_stdout(io.StringIO()):
        outbox = Outbox(me)
        outbox.send("worker-00002", "hello")
    answered = time.perf_counter() - start
    me.clock = lambda: time.time() + 5000
    touch(me, outbox.sender.handle)
    print(answered, time.perf_counter() - start)


if __name__ == "__main__":
    while_held(Path(sys.argv[1]))


BENCHMARKS = (big, joins)
