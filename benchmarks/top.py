"""What ``sotbus top`` costs while it watches a busy node, or five of them."""

from __future__ import annotations

import os
import pty
import select
import subprocess
import termios
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.crowd import crowd
from benchmarks.harness import at_most, cpu_s, sized, until
from benchmarks.node_place import SOTBUS, NodePlace, free_address, must, sending
from sotbus.client.connection import encode
from sotbus.client.state_folder import StateMail
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.plugin.catalog import DEFAULTS

SESSIONS = sized(1000, 5)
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
    _watch([node])


def five_boxes(base: Path) -> None:
    """The same sessions and mail, on a hub and four spokes. top runs on a spoke, so most rows take two links."""
    hub, *spokes = (NodePlace(base, host) for host in ("hub", "gpu1", "gpu2", "gpu3", "laptop"))
    listen, rights = free_address(), 'same_user = true\nallow = ["send", "reply", "list", "{}"]'
    key = hub.configure("hub", listen)
    for spoke in spokes:
        hub.trust(spoke.host, spoke.configure("hub"), "linked", more=rights.format("forward"))
        spoke.trust("hub", key, "hub", listen, more=rights.format("relayed") + "\ndefault_route = true")
    _watch([hub, *spokes])


def _watch(places: list[NodePlace]) -> None:
    """Measure top on the last box. The first is the hub of the others."""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, 80))
    drawn, sent, node, pids, sessions = bytearray(), 0, places[-1], [], []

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
            name, sock, _ = sessions[sent % len(sessions)]
            must(sock, sending(name, "the build is green"))
            sent += 1
            if sent >= READ_AFTER and (at := (sent - READ_AFTER) % len(sessions)) % NEVER_READS:
                name, _, reader = sessions[at]
                advance(reader, name, look_at(reader, name, print))
            draw()
        return [100 * (cpu_s(pid) - used) / (time.monotonic() - begun) for pid, used in zip(pids, before, strict=True)]

    with ExitStack() as stack:
        for place in places:
            pids.append(stack.enter_context(place.running(links=min(1, len(pids)))))
            ids = stack.enter_context(crowd(place, SESSIONS // len(places), watchers=True))
            place.register()
            reader = place.client("reader").with_folder(StateMail(DEFAULTS, f"{place.base}/state/sotbus", "instance"))
            sock = stack.enter_context(place.connect_agent())
            sessions += [(name, sock, reader) for name in ids]
        environ = node.environ | {"TERM": "xterm-256color"}
        with subprocess.Popen([*SOTBUS, "top"], env=environ, stdin=terminal, stdout=terminal, stderr=terminal) as top:
            try:
                until(lambda: f"{SESSIONS + len(places)} sessions".encode() in draw(), "the first screen")
                load(WARM_S)
                drawn.clear()
                whole, own = load(MEASURED_S, pids[-1], top.pid)
            finally:
                top.kill()
        with node.connect() as sock:
            before = list(map(cpu_s, pids))
            for _ in range(ROUNDS):
                rows = must(sock, encode(1, "sotbus.overview", {}))["sessions"]
            *others_s, each_s = ((cpu_s(pid) - used) / ROUNDS for pid, used in zip(pids, before, strict=True))
    os.close(screen)
    os.close(terminal)
    assert all("unread" in row or row["local"] for row in rows)
    assert next(row["unread"] for row in rows if row.get("id") == sessions[0][0]) == len(range(0, sent, len(sessions)))
    refreshes = drawn.count(b"Traffic")  # that line changes with each one
    share = 100 * each_s * refreshes / MEASURED_S
    print(
        f"{SESSIONS} sessions, {PER_S} messages/s: {refreshes} refreshes in {MEASURED_S:g} s, the node at {whole:.0f} %"
    )
    print(f"top itself {own:.1f} % of a core; the node {share:.1f} % for it ({each_s * 1000:.0f} ms for each refresh)")
    if others_s:
        print(f"for each refresh, the hub takes {others_s[0] * 1000:.0f} ms, and a spoke {others_s[1] * 1000:.0f} ms")
    at_most("top and its share of the node", own + share, 10, "% of a core")


BENCHMARKS = (busy, five_boxes)
