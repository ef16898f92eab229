"""Sends by name to 32 idle agents, each with the note on its recipient, beside an earlier release and two brokers."""

from __future__ import annotations

import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from socket import socket
from typing import NamedTuple

from benchmarks import brokers
from benchmarks.crowd import crowd, report_status
from benchmarks.harness import RegressionLimit, at_least, at_most, cpu_s, sized, skip, until_idle
from benchmarks.node_place import NodePlace, must, sending
from benchmarks.rival import Rival
from benchmarks.round_trip import install_baseline

BASELINE = "eefc4f33"
"""Release 0.6.0, from whose CPU time and rate the targets were set."""

AGENTS = sized(32, 2)
CLIENTS = 64
BLOCKS = sized(8, 1)
BLOCK_S = sized(1.0, 0.02)

MESSAGES = 1009
"""The number of different messages, which are sent in turn."""

SHORTEST, LONGEST = 40, 8000
WORDS = ("the", "run", "failed", "on", "gpu3", "at", "step", "1200;", "see", '"out.log"', "and", "retry", "µm", "\n")

SLOW_SYNCS = """\
import os, time
sync = os.fdatasync
os.fdatasync = lambda fd: (time.sleep(0.005), sync(fd))[1]
"""

CPU_TARGET = 0.55
JETSTREAM_LIMIT = RegressionLimit(0.15)
THIS_TREE, JETSTREAM, REDIS = "this tree", "NATS JetStream", "Redis Streams"


class Block(NamedTuple):
    """The result of one block of sends. ``cpu_ms`` is the time of the clients and the server for each."""

    per_s: float
    cpu_ms: float


class Server(NamedTuple):
    """A running node or broker.

    :param request: returns the bytes of a send, given the client's number and the message's.
    :param answered: see :func:`brokers.load`.
    """

    pid: int
    sockets: Sequence[socket]
    request: Callable[[int, int], bytes]
    answered: Callable[[bytes], bool]

    def measure(self, clients: int) -> Block:
        """Send for ``BLOCK_S``. The background work that this causes is counted too."""
        sends = 0

        def request(client: int, number: int) -> bytes:
            nonlocal sends
            sends += 1
            return self.request(client, number % MESSAGES)

        before_s = cpu_s(self.pid) + time.process_time()
        per_s = brokers.load(self.sockets[:clients], request, self.answered, BLOCK_S)
        until_idle(self.pid)
        used_s = cpu_s(self.pid) + time.process_time() - before_s
        return Block(per_s, cpu_ms=used_s * 1000 / sends)


def make_mail() -> list[tuple[int, str]]:
    """Return each message's recipient and text. Every doubling of the length is equally frequent."""
    chance = random.Random(0)
    mail = []
    for _ in range(MESSAGES):
        length = int(SHORTEST * (LONGEST / SHORTEST) ** chance.random())
        text = " ".join(chance.choices(WORDS, k=length))
        mail.append((chance.randrange(AGENTS), f"Note: {text}"[:length]))
    return mail


def start_node(stack: ExitStack, place: NodePlace) -> Server:
    place.configure_alone()
    pid = stack.enter_context(place.running())
    stack.enter_context(crowd(place, AGENTS, watchers=True, harness="claude"))
    report_status(place, "idle")
    place.register()
    sockets = [stack.enter_context(place.connect_agent()) for _ in range(CLIENTS)]
    frames = [sending(f"worker-{agent}", text, with_note=True) for agent, text in make_mail()]
    note = must(sockets[0], frames[0]).get("recipient", {})
    if note.get("state") != "idle":
        raise RuntimeError(f"the recipient is idle, but the note is {note}")
    return Server(pid, sockets, lambda _, number: frames[number], NoteCheck())


class NoteCheck:
    """A check of the node's responses. A stalled node leaves out the note, which would make a send cost less."""

    def __init__(self) -> None:
        self._responses = 0
        self._without_note = 0

    def __call__(self, data: bytes) -> bool:
        """Check whether a response is whole. Raises RuntimeError if more than a stall's worth had no note."""
        if not brokers.of_node(data):
            return False
        self._responses += 1
        self._without_note += b'"recipient":' not in data
        if self._without_note > CLIENTS + self._responses / 100 and sized(True, False):
            raise RuntimeError(f"the node answered {self._without_note} sends without a note, such as {data!r}")
        return True


def start_jetstream(stack: ExitStack, program: str, folder: Path) -> Server:
    pid, sockets = stack.enter_context(brokers.jetstream(program, folder, CLIENTS))
    mail = [(agent, text.encode()) for agent, text in make_mail()]

    def request(client: int, number: int) -> bytes:
        return brokers.jetstream_message(client, *mail[number])

    return Server(pid, sockets, request, brokers.of_jetstream)


def start_redis(stack: ExitStack, program: str, folder: Path) -> Server:
    pid, sockets = stack.enter_context(brokers.redis(program, folder, CLIENTS))
    commands = [brokers.redis_message(agent, text.encode()) for agent, text in make_mail()]
    return Server(pid, sockets, lambda _, number: commands[number], brokers.of_redis)


def _start_brokers(stack: ExitStack, base: Path) -> dict[str, Callable[[int], Block | None]]:
    """Start the brokers that are installed, and return the function that measures each."""
    sides: dict[str, Callable[[int], Block | None]] = {}
    for name, find, start, needs in (
        (JETSTREAM, brokers.nats_server, start_jetstream, "nats-server 2.10 or later on the path"),
        (REDIS, brokers.redis_server, start_redis, "redis-server on the path"),
    ):
        folder = Path(tempfile.mkdtemp(dir=base))
        rival = stack.enter_context(closing(Rival(name, folder / "server.log")))
        program = rival.attempt(find)
        if program is None and not rival.has_failed:
            skip(name, needs)
        elif program and (server := rival.attempt(partial(start, rival.stack, program, folder))):
            sides[name] = partial(_measure_rival, rival, server)
    return sides


def _measure_rival(rival: Rival, server: Server, clients: int) -> Block | None:
    return rival.attempt(partial(server.measure, clients))


def _alternate(sides: Mapping[str, Callable[[int], Block | None]], clients: int) -> dict[str, Block]:
    """Print and return the median rate and the mean CPU time of each side that does not fail. They take turns."""
    for measure in sides.values():
        measure(clients)  # a warm-up
    rounds = [{name: measure(clients) for name, measure in sides.items()} for _ in range(BLOCKS)]
    results = {}
    for name in sides:
        blocks = [block for each in rounds if (block := each[name])]
        if len(blocks) == BLOCKS:
            per_s = statistics.median(block.per_s for block in blocks)
            cpu_ms = statistics.mean(block.cpu_ms for block in blocks)
            print(f"{name}, {clients} at once: {per_s:.0f} sends a second, {cpu_ms:.3f} ms of CPU time for each")
            results[name] = Block(per_s, cpu_ms)
    return results


def sends(base: Path) -> None:
    """Each client has one send under way, and the server syncs it before it answers. No recipient reads its mail."""
    with ExitStack() as stack:
        sides: dict[str, Callable[[int], Block | None]] = {}
        sides[THIS_TREE] = start_node(stack, NodePlace(base, "tree", sys.executable)).measure
        if python := install_baseline(BASELINE, base):
            sides[BASELINE] = start_node(stack, NodePlace(base, BASELINE, python)).measure
        sides |= _start_brokers(stack, base)
        _alternate(sides, 1)
        results = _alternate(sides, CLIENTS)
    own = results[THIS_TREE]
    if BASELINE in results:
        at_most(f"CPU time of a send with its note / in {BASELINE}", own.cpu_ms / results[BASELINE].cpu_ms, CPU_TARGET)
    if JETSTREAM in results:
        at_least(f"rate / {JETSTREAM}", own.per_s / results[JETSTREAM].per_s, JETSTREAM_LIMIT)


def slow_disk(base: Path) -> None:
    """The same sends, while each sync of a mailbox takes 5 ms longer. One thread would wait for each in turn."""
    (base / "sitecustomize.py").write_text(SLOW_SYNCS)
    pythons = {THIS_TREE: sys.executable}
    if python := install_baseline(BASELINE, base):
        pythons[BASELINE] = python
    with ExitStack() as stack:
        sides = {}
        for number, (name, python) in enumerate(pythons.items()):
            place = NodePlace(base, f"box{number}", python)
            place.environ["PYTHONPATH"] = str(base)
            sides[name] = start_node(stack, place).measure
        results = _alternate(sides, CLIENTS)
    if BASELINE in results:
        at_least(f"rate on a slow disk / in {BASELINE}", results[THIS_TREE].per_s / results[BASELINE].per_s, 1.0)


BENCHMARKS = (sends, slow_disk)
