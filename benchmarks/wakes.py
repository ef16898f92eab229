"""Wakes: how soon an idle recipient hears of a message, what that costs, and what unread mail costs other senders."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from uuid import uuid4

from benchmarks import agent_place
from benchmarks.crowd import crowd, report_status
from benchmarks.harness import RegressionLimit, at_most, cpu_s, in_blocks, ms, ratio, sized, until, until_idle
from benchmarks.node_place import SOTBUS, NodePlace, ask
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox
from sotbus.core.wake.decision import NotWoken
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.folder.registry.entry import Entry
from sotbus.machine.processes import start_ticks

ROUNDS = sized(30, 1)
WOKEN_MS = 100.0
SETTLE_S = sized(0.3, 0.0)
"""Seconds between a watcher's arrival and a send, so that the check on its arrival does not find the message."""
WHOLE_ROUNDS = sized(20, 1)
"""Fewer than the wake budget."""
WHOLE_LIMIT = RegressionLimit(44)
UNREAD = sized(5000, 5)
SENDS = sized(4000, 5)
SESSIONS = sized(1000, 2)
WARM_S = sized(10.0, 0.0)
MEASURED_S = sized(60.0, 0.1)
"""Long enough to include the tasks that run once a minute."""


def woken(base: Path) -> None:
    """Measure from the end of a send to the exit of ``sotbus hook wait``, which wakes its session.

    A send to an address passes through the node. A plain send to ``@handle`` does not, so the node must notice it.
    """
    place = NodePlace(base, "vm")
    place.configure_alone()
    with place.running():
        addressed = [send_to_wake(place) for _ in range(ROUNDS)]
        plain = [_plain_send_to_wake(place) for _ in range(ROUNDS)]
    print(f"woken after a send to an address: {ms(addressed)}; after a plain send to a handle: {ms(plain)}")
    at_most("to an address, median", median(addressed) * 1e3, WOKEN_MS, "ms")
    at_most("to a handle, median", median(plain) * 1e3, WOKEN_MS, "ms")


def _plain_send_to_wake(place: NodePlace) -> float:
    """Return the seconds from the end of ``Outbox.send`` until its recipient, a new session, is woken."""
    sender = place.client("sender")
    join.join(sender)
    with idle_session(place) as (address, until_woken):
        entries = Entry.items(sender.registry.agents())
        handle = next(handle for handle, entry in entries if entry.instance == address.partition("@")[0])
        time.sleep(SETTLE_S)
        Outbox(sender).send(handle, "x")
        begun = time.perf_counter()
        until_woken()
        took = time.perf_counter() - begun
    advance(sender, handle, look_at(sender, handle, print))  # the next session takes over the handle
    return took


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
run("join")
print(run("register", "--conversation", conversation).stdout.strip(), flush=True)
print(run("hook", "wait", "--harness", "claude").returncode, flush=True)
"""
"""A harness with one session, and its watcher."""


def whole(base: Path) -> None:
    """Measure the CPU time of every process in one wake of Claude Code, with the hooks that ``sotbus setup`` installs.

    The prompt starts a watcher too, which the one of the turn's end replaces. The agent polls, although the prompt hook
    has given it the text.
    """
    home, sotbus = agent_place.Home(base), agent_place.SOTBUS
    used: dict[str, list[float]] = defaultdict(list)
    with home.running() as node, home.agent("alpha") as alpha, home.agent("beta") as beta:
        beta.hook("turn-end")
        until_idle(node, beta.watch())
        for number in range(WHOLE_ROUNDS):
            text, before = f"round {number}: ".ljust(200, "x"), cpu_s(node)
            ran = {"python -c pass": alpha.run(*agent_place.PYTHON)}
            ran["send"] = alpha.run(sotbus, "send", beta.address, text, expect="delivered")
            ran["the watcher that wakes"] = woke = beta.finish(2, "you have mail")
            ran["the prompt hook"] = prompt = beta.hook("prompt", prompt=woke.output)
            until_idle(node, beta.watch())
            beta.respond(prompt.output)
            ran["poll"] = beta.run(sotbus, "poll", expect=text)
            ran["the turn-end hook"] = end = beta.hook("turn-end")
            if text not in prompt.output or end.output:
                raise RuntimeError(f"the hooks printed {prompt.output!r} and {end.output!r}")
            watcher = beta.watch()
            ran["the prompt's watcher"] = beta.finish(0, "")
            until_idle(node, watcher)
            used["the node"].append(cpu_s(node) - before)
            for name, process in ran.items():
                used[name].append(process.cpu_s)
    bare = used.pop("python -c pass")
    total = [*map(sum, zip(*used.values(), strict=True))]
    for name, times in (*used.items(), ("a whole wake", total), ("python -c pass", bare)):
        print(f"CPU time of {name}: {ms(times)}; {ratio(times, bare):.2f} x")
    at_most("CPU time of a whole wake / python -c pass", ratio(total, bare), WHOLE_LIMIT)


def backlog(base: Path) -> None:
    """Measure what unread mail costs the node, and a send to another session, beside a node that has none.

    First one session that cannot be woken has thousands of messages. Then 1,000 sessions of Claude Code have one each:
    idle but without a watcher, and then busy.
    """
    from sotbus.client.session.status import BUSY  # not at the top, since a release imports this module too

    clear, loaded = NodePlace(base, "clear"), NodePlace(base, "loaded")
    with ExitStack() as stack:
        clear_pid, clear_sock, (alone,) = stack.enter_context(_node_with_sessions(clear, 1))
        pid, sock, (other, *stuck) = stack.enter_context(_node_with_sessions(loaded, 1 + SESSIONS))

        def compare(what: str, most: float) -> None:
            sides = {"clear": partial(_send, clear_sock, alone), "loaded": partial(_send, sock, other)}
            wall = in_blocks(sides, SENDS, (clear_pid, pid), blocks=20)
            print(f"a send beside no unread mail: {ms(wall['clear'])}; beside {what}: {ms(wall['loaded'])}")
            print(f"  ratio of the means: {sum(wall['loaded']) / sum(wall['clear']):.2f} x")
            at_most(f"ratio of the medians beside {what}", ratio(wall["loaded"], wall["clear"]), most)

        for _ in range(UNREAD):
            _send(sock, stuck[0])
        _until_refused(loaded, stuck[:1], NotWoken.NO_WAKER)
        compare(f"{UNREAD} unread messages of one session", 1.1)
        for status, why, what in (("idle", NotWoken.NO_WAKER, "unreachable"), ("busy", BUSY, "busy")):
            report_status(loaded, status)
            for address in stuck:
                _send(sock, address)
            _until_refused(loaded, stuck, why)
            compare(f"{SESSIONS} {what} sessions with unread mail", 1.2)
            time.sleep(WARM_S)
            before = cpu_s(pid)
            time.sleep(MEASURED_S)
            at_most(f"the node with {what} sessions", 100 * (cpu_s(pid) - before) / MEASURED_S, 2, "% of a core")


@contextmanager
def _node_with_sessions(place: NodePlace, count: int) -> Iterator[tuple[int, socket.socket, list[str]]]:
    """Run a node with idle sessions that have no watchers. Yield its pid, a sender's connection, and their IDs."""
    place.configure_alone()
    with place.running() as pid, crowd(place, count, watchers=False, harness="claude") as ids:
        report_status(place, "idle")
        place.register()
        with place.connect_agent() as sock:
            yield pid, sock, ids


def _until_refused(place: NodePlace, ids: list[str], why: str) -> None:
    wanted = dict.fromkeys(ids, why).items()
    until(lambda: wanted <= place.status()["not_woken"].items(), f"wakes that are refused with '{why}'")


def _send(sock: socket.socket, to: str) -> None:
    sent = ask(sock, "send", {"to": to, "text": "x" * 200})
    assert sent.get("ok"), sent


BENCHMARKS = (woken, whole, backlog)
