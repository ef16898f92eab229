"""Sends between two guests that cannot append, as whole commands. The hub files their mail."""

from __future__ import annotations

import sys
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path

from benchmarks.agent_place import PYTHON, Parent
from benchmarks.harness import RegressionLimit, at_most, ms, ratio, running, sized, until_idle
from benchmarks.node_place import NodePlace, free_address

ROUNDS = sized(20, 1)

LIMITS = {"send NAME@BOX": RegressionLimit(8.0), "send @handle": RegressionLimit(6.8)}
"""Multiples of ``python -c pass``."""

GUEST_COMMAND = """\
import sys
from sotbus.cli.entry import run
from sotbus.machine import system
from sotbus.comm import Box

system.machine_id = lambda: {machine_id!r}
Box.__init__.__defaults__ = ({mountinfo!r}, "/proc")
sys.exit(run())
"""
"""The ``sotbus`` command of another machine, which has the hub's comm folder on NFS v3."""

MOUNTINFO = "21 1 254:2 / / rw - ext4 /dev/vda2 rw\n22 21 0:40 / {} rw - nfs hub:/comm rw,vers=3\n"

LINK = 'allow = ["send", "reply", "list", "{}"]\nsame_user = true\nhold = "7d"\n'
"""The entry that ``sotbus link`` writes."""


class Guest(NodePlace):
    def __init__(self, base: Path, number: int, hub: NodePlace) -> None:
        super().__init__(base, f"guest{number}")
        self.environ["SOT_COMM_HOME"] = str(hub.comm)
        (self.base / ".cache").mkdir()  # as setup does; otherwise each command parses the config
        script, mountinfo = self.base / "sotbus-command", self.base / "mountinfo"
        mountinfo.write_text(MOUNTINFO.format(hub.comm.resolve()))
        script.write_text(GUEST_COMMAND.format(machine_id=f"{number:032x}", mountinfo=str(mountinfo)))
        self.command = sys.executable, str(script)

    def terminal(self, handle: str) -> closing[Parent]:
        (self.base / handle).mkdir()
        return closing(Parent(self.base / handle / "terminal", self.environ))


def sends(base: Path) -> None:
    """Each command starts while the three nodes are idle."""
    hub, address = NodePlace(base, "hub"), free_address()
    first, second = guests = Guest(base, 1, hub), Guest(base, 2, hub)
    hub_key = hub.configure("hub", address)
    for guest in guests:
        hub.trust(guest.host, guest.configure("hub"), "guest", more=LINK.format("forward"))
        guest.trust("hub", hub_key, "hub", address, more=LINK.format("relayed") + "default_route = true")
    wall: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        nodes = [stack.enter_context(hub.running())]
        for guest in guests:
            node = stack.enter_context(running((*guest.command, "serve"), guest.base / "node.log", env=guest.environ))
            guest.until_up(node, links=1)
            nodes.append(node.pid)
        sender, reader = stack.enter_context(first.terminal("sender")), stack.enter_context(second.terminal("reader"))
        sender.run(*first.command, "join", "--name", "sender")
        reader.run(*second.command, "join", "--name", "reader")
        sides = {"send NAME@BOX": (f"reader@{second.host}", "delivered"), "send @handle": ("@reader", "filed")}
        for number in range(ROUNDS):
            for name, (target, outcome) in sides.items():
                text = f"{name} {number}: ".ljust(200, "x")
                until_idle(*nodes)
                wall["python"].append(sender.run(*PYTHON).wall_s)
                wall[name].append(sender.run(*first.command, "send", target, text, expect=outcome).wall_s)
                reader.run(*second.command, "poll", expect=text)
        if hub.status()["mailboxes"]["lines"] != len(sides) * ROUNDS:
            raise RuntimeError("the hub did not file every message")
    for name, times in wall.items():
        print(f"{name}: {ms(times)}")
    for name, limit in LIMITS.items():
        at_most(f"{name} / python -c pass", ratio(wall[name], wall["python"]), limit)
    print(f"  send NAME@BOX / send @handle: {ratio(wall['send NAME@BOX'], wall['send @handle']):.2f} x")


BENCHMARKS = (sends,)
