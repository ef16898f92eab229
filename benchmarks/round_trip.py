"""The CPU time of a request and its reply between two asyncio programs, beside an earlier release and Redis Streams."""

from __future__ import annotations

import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from benchmarks import brokers
from benchmarks.checkout import ROOT, install
from benchmarks.harness import RegressionLimit, at_most, cpu_s, running, sized, skip, until_idle
from benchmarks.node_place import NodePlace
from benchmarks.rival import Rival

BASELINE = "86260d42"
"""Release 0.7.0, from whose CPU time the target was set. It does not sync the record that a request has begun."""

TARGET = 1.25

MESSAGES = "bus.messages"
SERVE = "bus.serve"
BASELINE_SERVE = f"bus.serve of {BASELINE}"
REDIS = "Redis Streams"

LIMITS = {
    (SERVE, BASELINE_SERVE): TARGET,
    (MESSAGES, REDIS): RegressionLimit(15),
    (SERVE, REDIS): RegressionLimit(15),
}

BLOCKS = sized(20, 1)
REQUESTS = sized(50, 2)
"""Number of requests in a block."""

PER_S = 5
PACED_REQUESTS = sized(200, 2)
PACED_WARM_UP = sized(30, 1)
"""Number of uncounted requests. They outlast the node's extra work on sessions that have just joined."""

BLOCK_S = 120.0
"""Seconds that a program may take to start, or to finish a block."""

PROGRAMS = str(Path(__file__).with_name("round_trip_programs.py"))

Cost = dict[str, float]
"""The CPU time of one round trip in each process, in milliseconds."""


class Contender:
    """A server with a service and a client, each in its own process until ``stack`` is closed.

    :param programs: the file that has the service and the client.
    """

    def __init__(
        self,
        stack: ExitStack,
        server: int,
        log: Path,
        environ: Mapping[str, str] | None = None,
        programs: str = PROGRAMS,
    ) -> None:
        self._programs = programs
        self.pids = {"server": server}
        self._stack = stack
        self._log = log
        self._environ = environ
        self._controls: dict[str, socket.socket] = {}

    def start(self, role: str, python: str, *words: str) -> None:
        """Start the ``service`` or the ``client``, and wait until it is ready."""
        ours, theirs = socket.socketpair()
        ours.settimeout(BLOCK_S)
        self._controls[role] = self._stack.enter_context(ours)
        with theirs:
            program = running([python, "-P", self._programs, *words], self._log, env=self._environ, stdin=theirs)
            self.pids[role] = self._stack.enter_context(program).pid
        self._wait_for(role)

    def measure(self) -> Cost:
        """Run one block of requests. The background work that they cause is counted too."""
        before = self.read_clocks()
        self.ask(REQUESTS)
        until_idle(*self.pids.values())
        return self.cost_since(before, REQUESTS)

    def ask(self, requests: int) -> None:
        """Make this many requests, one at a time."""
        self._controls["client"].sendall(b"%d\n" % requests)
        self._wait_for("client")

    def read_clocks(self) -> dict[str, float]:
        """Return the CPU time of each process so far, in seconds."""
        return {role: cpu_s(pid) for role, pid in self.pids.items()}

    def cost_since(self, before: Mapping[str, float], requests: int) -> Cost:
        return {role: (used_s - before[role]) * 1000 / requests for role, used_s in self.read_clocks().items()}

    def _wait_for(self, role: str) -> None:
        if not self._controls[role].recv(1):
            raise RuntimeError(f"the {role} has exited: {self._log.read_text()[-2000:]}")


def install_baseline(commit: str, base: Path) -> str | None:
    """Install a commit, and return its interpreter. Return None in a tiny run, or without git history."""
    if sized(True, False) and (ROOT / ".git").exists():
        return str(install(commit, Path(tempfile.mkdtemp(dir=base))).python)
    return None


def start_sotbus(stack: ExitStack, base: Path, python: str, service: str) -> Contender:
    place = NodePlace(Path(tempfile.mkdtemp(dir=base)), "vm", python)
    contender = Contender(stack, stack.enter_context(place.running()), place.base / "log", place.environ)
    contender.start("service", python, service)
    contender.start("client", python, "ask")
    return contender


def start_redis(stack: ExitStack, folder: Path, program: str) -> Contender:
    pid, (sock,) = stack.enter_context(brokers.redis(program, folder, 1))
    address = [str(part) for part in sock.getpeername()]
    contender = Contender(stack, pid, folder / "server.log")
    contender.start("service", sys.executable, "redis_serve", *address)
    contender.start("client", sys.executable, "redis_ask", *address)
    return contender


def cpu(base: Path) -> None:
    """One client asks one service, one request at a time, with the default config. The contenders take turns."""
    with ExitStack() as stack:
        sides: dict[str, Callable[[], Cost | None]] = {}
        sides[MESSAGES] = start_sotbus(stack, base, sys.executable, "messages").measure
        sides[SERVE] = start_sotbus(stack, base, sys.executable, "serve").measure
        if python := install_baseline(BASELINE, base):
            sides[BASELINE_SERVE] = start_sotbus(stack, base, python, "serve").measure
        rival = stack.enter_context(closing(Rival(REDIS, base / "server.log")))
        program = brokers.redis_server()
        if program is None:
            skip(REDIS, "redis-server on the path")
        elif redis := rival.attempt(partial(start_redis, rival.stack, base, program)):
            sides[REDIS] = partial(rival.attempt, redis.measure)
        totals = alternate(sides)
    for (name, other), limit in LIMITS.items():
        if name in totals and other in totals:
            at_most(f"CPU time with {name} / {other}", totals[name] / totals[other], limit)


def alternate(sides: Mapping[str, Callable[[], Cost | None]]) -> dict[str, float]:
    """Print and return the cost of each side that does not fail. It is the mean, which includes periodic work."""
    for measure in sides.values():
        measure()  # a warm-up
    blocks = [{name: measure() for name, measure in sides.items()} for _ in range(BLOCKS)]
    totals = {}
    for name in sides:
        costs = [cost for block in blocks if (cost := block[name])]
        if len(costs) == BLOCKS:
            means = {role: statistics.mean(cost[role] for cost in costs) for role in costs[0]}
            totals[name] = sum(means.values())
            print_cost(name, means)
    return totals


def paced(base: Path) -> None:
    """One client asks one service five times a second. All CPU time counts, also that between the requests."""
    with ExitStack() as stack:
        sides = {SERVE: start_sotbus(stack, base, sys.executable, "serve")}
        if python := install_baseline(BASELINE, base):
            sides[BASELINE_SERVE] = start_sotbus(stack, base, python, "serve")
        ask_in_turns([*sides.values()], PACED_WARM_UP)
        before = {name: side.read_clocks() for name, side in sides.items()}
        ask_in_turns([*sides.values()], PACED_REQUESTS)
        costs = {name: side.cost_since(before[name], PACED_REQUESTS) for name, side in sides.items()}
    for name, cost in costs.items():
        print_cost(name, cost)
    if BASELINE_SERVE in costs:
        share = sum(costs[SERVE].values()) / sum(costs[BASELINE_SERVE].values())
        at_most(f"CPU time at {PER_S} a second with {SERVE} / {BASELINE_SERVE}", share, TARGET)


def ask_in_turns(sides: Sequence[Contender], requests: int) -> None:
    """Make ``PER_S`` requests a second on each side. The sides' turns are evenly spaced."""
    due = time.monotonic()
    for side in [*sides] * requests:
        side.ask(1)
        due += 1 / (PER_S * len(sides))
        time.sleep(max(0.0, due - time.monotonic()))


def print_cost(name: str, cost: Cost) -> None:
    parts = ", ".join(f"{role} {used_ms:.2f}" for role, used_ms in cost.items())
    print(f"{name}: {sum(cost.values()):.2f} ms of CPU time for a round trip ({parts})")


BENCHMARKS = (cpu, paced)
