"""What ``sotbus top`` costs while it watches a busy node."""

from __future__ import annotations

import json
import os
import pty
import select
import subprocess
import termios
import time
from pathlib import Path

from benchmarks.crowd import crowd
from benchmarks.harness import at_most, cpu_s, sized, until
from benchmarks.node_place import SOTBUS, NodePlace, must, sending

SESSIONS = sized(1000, 3)
PER_S = 100
WARM_S = sized(12.0, 0.1)
"""Long enough for every session to get mail, and for the first refresh."""
MEASURED_S = sized(30.0, 0.2)


def busy(base: Path) -> bool:
    """1,000 sessions get 100 messages a second, in turn, and read none. top runs in an 80 x 24 pseudo-terminal.

    The node's share is the difference between its load with top and without it.
    """
    node = NodePlace(base, "vm")
    node.configure("vm")
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, 80))
    drawn, sent = bytearray(), 0

    def draw() -> bytearray:
        while select.select([screen], [], [], 0)[0]:
            drawn.extend(os.read(screen, 1 << 16))
        return drawn

    def load(length_s: float, *pids: int) -> list[float]:
        """Send for a while; returns each process's percentage of a core."""
        nonlocal sent
        before, begun = [cpu_s(pid) for pid in pids], time.monotonic()
        for number in range(int(length_s * PER_S)):
            time.sleep(max(0.0, begun + number / PER_S - time.monotonic()))
            must(sock, sending(ids[sent % len(ids)], "the build is green"))
            sent += 1
            draw()
        return [100 * (cpu_s(pid) - used) / (time.monotonic() - begun) for pid, used in zip(pids, before, strict=True)]

    with node.running() as pid, crowd(node, SESSIONS, watchers=True) as ids:
        node.register()
        with node.connect_agent() as sock:
            load(WARM_S)
            (alone,) = load(MEASURED_S, pid)
            environ = node.environ | {"TERM": "xterm-256color"}
            with subprocess.Popen(
                [*SOTBUS, "top"], env=environ, stdin=terminal, stdout=terminal, stderr=terminal
            ) as top:
                try:
                    until(lambda: f"{SESSIONS + 1} sessions".encode() in draw(), "the first screen")
                    load(WARM_S)
                    drawn.clear()
                    watched, own = load(MEASURED_S, pid, top.pid)
                finally:
                    top.kill()
        rows = json.loads(node.sotbus("top", "--json"))["sessions"]
    os.close(screen)
    os.close(terminal)
    assert sum(one.get("unread", 0) for one in rows) == sent
    print(f"{SESSIONS} sessions, {PER_S} messages/s: {drawn.count(b'Traffic')} refreshes in {MEASURED_S:g} s")
    print(f"top {own:.1f} % of a core; the node {alone:.1f} % without top, {watched:.1f} % with it")
    return at_most("top and its share of the node", own + max(0.0, watched - alone), 10, "% of a core")


BENCHMARKS = (busy,)
