"""What ``sotbus top`` costs while it watches a busy node."""

from __future__ import annotations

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
from sotbus.client.connection import encode
from sotbus.comm.mailbox.reader import advance, look_at
from sotbus.comm.mailbox.state_folder import StateMail

SESSIONS = sized(1000, 3)
PER_S = 100
READ_AFTER = 50
NEVER_READS = 20
ROUNDS = 10
WARM_S = sized(12.0, 0.1)
"""Long enough for every session to get mail, and for the first refresh."""
MEASURED_S = sized(30.0, 0.2)


def busy(base: Path) -> None:
    """1,000 sessions get 100 messages a second, in turn. top runs in an 80 x 24 pseudo-terminal.

    Each session reads its mail half a second later, except for every 20th, which never does.

    The node's share is the CPU time of one overview, measured when the mail has stopped, times top's refresh rate.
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
            if sent >= READ_AFTER and (at := (sent - READ_AFTER) % len(ids)) % NEVER_READS:
                advance(reader, ids[at], look_at(reader, ids[at], print))
            draw()
        return [100 * (cpu_s(pid) - used) / (time.monotonic() - begun) for pid, used in zip(pids, before, strict=True)]

    with node.running() as pid, crowd(node, SESSIONS, watchers=True) as ids:
        node.register()
        reader = node.client("reader").with_folder(StateMail(f"{node.base}/state/sotbus", "instance"))
        with node.connect_agent() as sock:
            environ = node.environ | {"TERM": "xterm-256color"}
            with subprocess.Popen(
                [*SOTBUS, "top"], env=environ, stdin=terminal, stdout=terminal, stderr=terminal
            ) as top:
                try:
                    until(lambda: f"{SESSIONS + 1} sessions".encode() in draw(), "the first screen")
                    load(WARM_S)
                    drawn.clear()
                    whole, own = load(MEASURED_S, pid, top.pid)
                finally:
                    top.kill()
        with node.connect() as sock:
            before = cpu_s(pid)
            for _ in range(ROUNDS):
                rows = must(sock, encode(1, "sotbus.overview", {}))["sessions"]
            each_s = (cpu_s(pid) - before) / ROUNDS
    os.close(screen)
    os.close(terminal)
    assert next(one["unread"] for one in rows if one["id"] == ids[0]) == len(range(0, sent, len(ids)))
    refreshes = drawn.count(b"Traffic")  # that line changes with each one
    share = 100 * each_s * refreshes / MEASURED_S
    print(
        f"{SESSIONS} sessions, {PER_S} messages/s: {refreshes} refreshes in {MEASURED_S:g} s, the node at {whole:.0f} %"
    )
    print(f"top itself {own:.1f} % of a core; the node {share:.1f} % for it ({each_s * 1000:.0f} ms for each refresh)")
    at_most("top and its share of the node", own + share, 10, "% of a core")


BENCHMARKS = (busy,)
