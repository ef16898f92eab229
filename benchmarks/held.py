"""Held mail: the cost of a backlog while it waits, and the rate at which it is delivered."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.federation import TALK, TEXT
from benchmarks.harness import RegressionLimit, at_least, at_most, cpu_s, memory_mib, sized, until, until_idle
from benchmarks.node_place import NodePlace, free_address, must
from sotbus.client.connection import encode

if TYPE_CHECKING:
    import socket

MESSAGES = sized(10_000, 40)
BLOCK = sized(50, 2)
"""Number of live sends of one kind in a row."""

WAIT_S = sized(60.0, 0.2)

RATE_TARGET = 1.0
GROWTH_TARGET_MIB = 5.0
WAITING_TARGET = 0.1
"""The CPU time that a waiting backlog may add, in percent of a core."""

UNHELD_LIMIT = RegressionLimit(0.55)


class HoldingHub:
    """A running hub that holds mail for a laptop. This process is a session of both; the laptop's node is stopped."""

    def __init__(self, base: Path, stack: ExitStack) -> None:
        address = free_address()
        self.hub, self.laptop = hub, laptop = NodePlace(base, "hub"), NodePlace(base, "laptop")
        hub_key, laptop_key = hub.configure("hub", address), laptop.configure("hub")
        hub.trust("laptop", laptop_key, "linked", more=f'{TALK}\nhold = "7d"')
        laptop.trust("hub", hub_key, "hub", address, more=TALK)
        self.pid = stack.enter_context(hub.running())
        hub.register()
        with laptop.running(links=1), hub.connect_agent() as sock:
            self._to = laptop.register()
            self.send(sock, BLOCK, "delivered")
        until(lambda: not hub.status()["links"][0]["up"], "the end of the link")

    def send(self, sock: socket.socket, count: int, outcome: str, *, hold: bool = True) -> float:
        """Send messages one after the other, and return the seconds that took."""
        frame, begun = encode(1, "send", {"to": self._to, "text": TEXT, "hold": hold}), time.perf_counter()
        for _ in range(count):
            if (found := must(sock, frame)["outcome"]) != outcome:
                raise RuntimeError(f"a message was {found}, not {outcome}")
        return time.perf_counter() - begun

    def waiting(self) -> int:
        return int(self.hub.status()["links"][0].get("held", {}).get("count", 0))


def backlog(base: Path) -> None:
    """A hub with a backlog, beside a twin without one: first idle, and then while one sender sends live on the twin.

    The two run at the same time, so that they see the same load.
    """
    with ExitStack() as stack:
        full, twin = HoldingHub(base / "a", stack), HoldingHub(base / "b", stack)
        sizes = [memory_mib(full.pid)]
        with full.hub.connect_agent() as sock:
            holding_s = full.send(sock, MESSAGES, "held")
        until_idle(full.pid, twin.pid)
        before = cpu_s(full.pid), cpu_s(twin.pid)
        time.sleep(WAIT_S)
        busy, idle = (100 * (cpu_s(one.pid) - at) / WAIT_S for one, at in zip((full, twin), before, strict=True))

        for one in (twin, full):
            stack.enter_context(one.laptop.running(links=1))
        sock = stack.enter_context(twin.hub.connect_agent())
        until(lambda: full.waiting() < MESSAGES, "the first delivery")
        left, begun, live_s, unheld_s, sent = full.waiting(), time.perf_counter(), 0.0, 0.0, 0
        while not sent or full.waiting():
            sizes.append(memory_mib(full.pid))
            live_s += twin.send(sock, BLOCK, "delivered")
            unheld_s += twin.send(sock, BLOCK, "delivered", hold=False)
            sent += BLOCK
        drained, live, unheld = left / (time.perf_counter() - begun), sent / live_s, sent / unheld_s
        if (filed := full.laptop.status()["filings"]) != {"filed": MESSAGES}:
            raise RuntimeError(f"the laptop's node did not file each message once: {filed}")
    print(f"messages a second: held {MESSAGES / holding_s:.0f}; delivered from the backlog {drained:.0f}")
    print(f"  live {live:.0f}; live with hold false {unheld:.0f}")
    print(f"  backlog / live sends with hold false: {drained / unheld:.2f} x")
    print(f"idle node: {idle:.2f} % of a core and {sizes[0]:.1f} MiB; with the backlog {busy:.2f} %")
    at_least("backlog / live sends", drained / live, RATE_TARGET)
    at_least("live sends / with hold false", live / unheld, UNHELD_LIMIT)
    at_most("growth while holding and delivering", max(sizes) - sizes[0], GROWTH_TARGET_MIB, "MiB")
    at_most("CPU time that the waiting backlog adds", busy - idle, WAITING_TARGET, "% of a core")


BENCHMARKS = (backlog,)
