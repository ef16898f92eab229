"""Wakes: how soon an idle recipient hears of a message, and what unread mail costs other senders."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from uuid import uuid4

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
    with place.running():
        times = [send_to_wake(place) for _ in range(ROUNDS)]
    print(f"woken after the response: {ms(times)}")
    return at_most("median", sorted(times)[ROUNDS // 2] * 1e3, WOKEN_MS, "ms")


def send_to_wake(place: NodePlace) -> float:
    """Return the seconds from the response to a send until its recipient, a new session, is woken."""
    with idle_session(place) as (address, until_woken):
        with place.connect_agent() as sock:
            ask(sock, "register", {"harness": "pi", "pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)})
            sent = ask(sock, "send", {"to": address, "text": "x"})
            begun = time.perf_counter()
        assert sent.get("ok"), sent
        until_woken()
        return time.perf_counter() - begun


@contextmanager
def idle_session(place: NodePlace) -> Iterator[tuple[str, Callable[[], None]]]:
    """Start a session with a watcher. Yield its address, and a function that waits until it is woken."""
    claude = place.base / "claude"
    if not claude.exists():
        claude.symlink_to(sys.executable)
    words = [claude, "-c", WATCHED, str(uuid4()), *SOTBUS]
    environ = place.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    agent = subprocess.Popen(words, env=environ, cwd=place.base, stdout=subprocess.PIPE, text=True)
    output = agent.stdout
    assert output is not None

    def until_woken() -> None:
        assert output.readline() == "2\n"

    address = output.readline().strip()
    until(lambda: place.status()["watchers"], "the watcher")
    yield address, until_woken
    agent.communicate()  # after an error, it ends when the node does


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
