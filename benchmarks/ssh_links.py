"""A link through a real sshd on loopback: a durable send, beside the same over ZeroMQ."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.federation import SEND_ROUNDS, TALK, TEXT
from benchmarks.harness import at_most, in_blocks, ms, ratio, skip
from benchmarks.node_place import SOTBUS, NodePlace, free_address, must, sending
from benchmarks.recipient import recipient

SEND_TARGET = 1.5


def start_sshd(base: Path, far: NodePlace) -> Any:
    """Start the tests' server, whose logins see the node ``far``. Return None without OpenSSH."""
    if not shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin") or not shutil.which("ssh", path=os.defpath):
        skip("the benchmark over ssh", "sshd and ssh")
        return None
    sys.path.append(str(Path(__file__).resolve().parents[1] / "tests"))
    from support.sshd import Sshd

    return Sshd(base / "sshd", far.own_environ)


def sends(base: Path) -> None:
    """A send to ``id@node`` over ssh, from the end that dials and from the one that accepts, beside ZeroMQ."""
    zmq_hub, zmq_spoke, hub, spoke = (NodePlace(base, host) for host in ("zhub", "zspoke", "hub", "spoke"))
    if (sshd := start_sshd(base, hub)) is None:
        return
    from sotbus_ssh.address import SshAddress

    with sshd, ExitStack() as stack:
        listen = free_address()
        keys = zmq_hub.configure("zhub", listen), zmq_spoke.configure("zhub")
        zmq_hub.trust("zspoke", keys[1], "linked", more=TALK)
        zmq_spoke.trust("zhub", keys[0], "hub", listen, more=TALK)
        spoke.environ["PATH"] = f"{sshd.bin}:{os.environ['PATH']}"
        address = SshAddress("hub", shlex.join(SOTBUS))
        for place in (hub, spoke):
            place.configure_transport("ssh", "hub")
        rights = ("--via", "ssh", "--same-user", "--allow", "send,reply,list")
        hub.sotbus("keys", "trust", spoke.name, "--role", "linked", *rights)
        spoke.sotbus("keys", "trust", hub.name, "--role", "hub", "--address", str(address), *rights)
        links = {zmq_hub: 0, zmq_spoke: 1, hub: 0, spoke: 1}
        pids = [stack.enter_context(place.running(links=up)) for place, up in links.items()]
        ways = {"to the hub": ((spoke, hub), (zmq_spoke, zmq_hub)), "from it": ((hub, spoke), (zmq_hub, zmq_spoke))}
        sides = {}
        for way, pairs in ways.items():
            for transport, (here, there) in zip(("ssh", "ZeroMQ"), pairs, strict=True):
                here.register()
                frame = sending(stack.enter_context(recipient(there)).address, TEXT)
                sides[f"{transport} {way}"] = partial(must, stack.enter_context(here.connect_agent()), frame)
        wall = in_blocks(sides, SEND_ROUNDS, pids)
    print("\n".join(f"{name}: {ms(times)}" for name, times in wall.items()))
    for way in ways:
        at_most(f"ssh / ZeroMQ, {way}", ratio(wall[f"ssh {way}"], wall[f"ZeroMQ {way}"]), SEND_TARGET)


BENCHMARKS = (sends,)
