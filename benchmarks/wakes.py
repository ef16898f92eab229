"""Wakes: how soon an idle recipient hears of a message, and what unread mail costs other senders."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from uuid import UUID

from benchmarks.crowd import crowd
from benchmarks.harness import at_most, in_blocks, ms, ratio, sized, until
from benchmarks.node_place import SOTBUS, NodePlace, ask
from sotbus.machine.processes import start_ticks

ROUNDS = sized(30, 1)
WOKEN_MS = 100.0
UNREAD = sized(5000, 5)
SENDS = sized(4000, 5)


def woken(base: Path) -> bool:
    """From the response to a send to the end of ``sotbus hook wait``, which wakes its session by that."""
    place = NodePlace(base, "vm")
    claude = base / "claude"
    claude.symlink_to(sys.executable)
    times: list[float] = []
    with place.running():
        for number in range(ROUNDS):
            watcher = subprocess.Popen(
                [claude, "-c", WATCHED, str(UUID(int=number)), *SOTBUS],
                env=place.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
                cwd=base,
                stdout=subprocess.PIPE,
                text=True,
            )
            assert watcher.stdout is not None
            address = watcher.stdout.readline().strip()
            until(lambda: place.status()["watchers"], "the watcher")
            with place.connect_to(str(Path(place.socket).with_name("agent.sock"))) as sock:
                own = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}
                ask(sock, "register", {"harness": "pi", **own})
                sent = ask(sock, "send", {"to": address, "text": "x"})
                begun = time.perf_counter()
            assert sent.get("ok"), sent
            assert watcher.stdout.readline() == "2\n"
            times.append(time.perf_counter() - begun)
            watcher.wait()
    print(f"woken after the response: {ms(times)}")
    return at_most("median", sorted(times)[ROUNDS // 2] * 1e3, WOKEN_MS, "ms")


WATCHED = """\
import subprocess, sys
conversation, *sotbus = sys.argv[1:]
own = {**__import__("os").environ, "CLAUDE_CODE_SESSION_ID": conversation}
run = lambda *words: subprocess.run([*sotbus, *words], env=own, input="{}", capture_output=True, text=True)
print(run("register", "--conversation", conversation).stdout.strip(), flush=True)
print(run("hook", "wait", "--harness", "claude").returncode, flush=True)
"""
"""A harness with one session, and its watcher."""


def backlog(base: Path) -> bool:
    """Sends to one session while another has much mail and cannot be woken; and the same on a node without it."""
    with ExitStack() as stack:
        sides, nodes = {}, []
        for name, unread in (("none", 0), ("unread", UNREAD)):
            place = NodePlace(base, name)
            place.configure(name)
            nodes.append(stack.enter_context(place.running()))
            busy, other = stack.enter_context(crowd(place, 2, watchers=False))
            sock = stack.enter_context(place.connect_to(str(Path(place.socket).with_name("agent.sock"))))
            ask(sock, "register", {"harness": "pi", "pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)})
            for _ in range(unread):
                _send(sock, busy)
            if unread:
                until(lambda place=place: place.status()["not_woken"], "a refused wake, which the node keeps retrying")
            sides[name] = partial(_send, sock, other)
        wall = in_blocks(sides, SENDS, nodes, blocks=20)
    print(f"a send beside no unread mail: {ms(wall['none'])}; beside {UNREAD} messages: {ms(wall['unread'])}")
    print(f"  ratio of the means: {sum(wall['unread']) / sum(wall['none']):.2f} x")
    return at_most("beside unread mail / beside none", ratio(wall["unread"], wall["none"]), 1.1)


def _send(sock: socket.socket, to: str) -> None:
    sent = ask(sock, "send", {"to": to, "text": "x" * 200})
    assert sent.get("ok"), sent


BENCHMARKS = (woken, backlog)
