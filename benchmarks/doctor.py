"""``sotbus doctor --all`` in a lab of real nodes, with and without frozen boxes."""

from __future__ import annotations

import json
import os
import signal
import statistics
import subprocess
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness import at_most, ms, sized, timed, until, until_idle
from benchmarks.node_place import SOTBUS, NodePlace, free_address
from sotbus.links.links import LIST_S

BOXES = sized(20, 3)
FROZEN = sized(3, 1)
ROUNDS = sized(5, 1)

AS_SPOKE = 'allow = ["send", "reply", "list", "forward"]\nsame_user = true'
AS_HUB = 'allow = ["send", "reply", "list", "relayed"]\nsame_user = true\ndefault_route = true'


def all_boxes(base: Path) -> None:
    """The whole command on a spoke, which asks the other spokes through the hub."""
    address, hub = free_address(), NodePlace(base, "hub")
    spokes = [NodePlace(base, f"box{number}") for number in range(1, BOXES)]
    hub_key = hub.configure("hub", address)
    for spoke in spokes:
        hub.trust(spoke.host, spoke.configure("hub"), "linked", more=AS_SPOKE)
        spoke.trust("hub", hub_key, "hub", address, more=AS_HUB)
    asker, frozen = spokes[0], spokes[-FROZEN:]

    def doctor(down: list[NodePlace]) -> None:
        done = subprocess.run(
            (*SOTBUS, "doctor", "--all", "--json"), env=asker.environ, stdout=subprocess.PIPE, check=False
        )
        boxes = json.loads(done.stdout)
        named = {box["node"] for box in boxes if box["status"] != "ok"}
        if (len(boxes), named, done.returncode) != (BOXES, {place.name for place in down}, int(bool(down))):
            raise RuntimeError(f"wrong result, with exit status {done.returncode}: {boxes}")

    healthy, with_frozen = [], []
    with ExitStack() as stack:
        pids = [stack.enter_context(hub.running()), *(stack.enter_context(s.running(links=1)) for s in spokes)]
        for _ in range(ROUNDS):
            until(lambda: all(link["up"] for link in hub.status()["links"]), "all links")
            until_idle(pids[0])
            healthy.append(timed(lambda: doctor([])))
            with ExitStack() as thaw:
                for pid in pids[-FROZEN:]:
                    os.kill(pid, signal.SIGSTOP)
                    thaw.callback(os.kill, pid, signal.SIGCONT)
                with_frozen.append(timed(lambda: doctor(frozen)))
    print(f"{BOXES} boxes: {ms(healthy)}; {FROZEN} of them frozen: {ms(with_frozen)}")
    extra_s = statistics.median(with_frozen) - statistics.median(healthy)
    at_most("with frozen boxes - with none", extra_s, LIST_S, "s")


BENCHMARKS = (all_boxes,)
