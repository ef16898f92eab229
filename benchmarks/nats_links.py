"""Links through a cluster of three NATS servers on loopback: a durable send, and a bare name over many nodes."""

from __future__ import annotations

import json
import os
import shutil
import statistics
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.crowd import crowd
from benchmarks.harness import at_most, cpu_s, in_blocks, memory_mib, ms, ratio, running, sized, skip, until_idle
from benchmarks.node_place import NO_QUOTAS, SOTBUS, USER, NodePlace, free_address, must, sending
from benchmarks.recipient import recipient
from sotbus.client.connection import encode

TEXT = "x" * 200
SEND_ROUNDS = sized(500, 3)
SEND_TARGET = 1.5

VIEWS = sized((5, 50), (2, 3))
LOOKUP_ROUNDS = sized(50, 2)
IDLE_S = sized(10.0, 0.1)

TALK = 'allow = ["send", "reply", "list"]'


def _cluster(base: Path) -> Any:
    """The tests' cluster; None without nats-server."""
    program = shutil.which("nats-server", path=os.pathsep.join((os.environ.get("PATH", ""), "/usr/sbin")))
    if program is None:
        skip("links through NATS", "nats-server")
        return None
    sys.path.append(str(Path(__file__).resolve().parents[1] / "tests"))
    from support.nats_cluster import Cluster

    return Cluster(base / "nats", [program])


def _configure(cluster: Any, views: dict[NodePlace, list[NodePlace]]) -> None:
    """Give each node its peers, and one of the servers in turn; then start the servers."""
    from support.nats_cluster import address

    for number, (place, peers) in enumerate(views.items()):
        table = cluster.table(address(place.name), servers=[cluster.servers[number % len(cluster.servers)]])
        (place.config / f"{place.host}.toml").write_text(f'plugins = ["filesystem", "nats"]\n{table}{NO_QUOTAS}')
        entries = (f'[peers."{one.name}"]\naddress = {json.dumps(address(one.name))}\n{TALK}\n' for one in peers)
        (place.config / f"{place.host}.peers.toml").touch(mode=0o600)
        (place.config / f"{place.host}.peers.toml").write_text("".join(entries))
    cluster.start([address(place.name) for place in views])


def sends(base: Path) -> None:
    """A send to ``id@node`` through one server and through two, beside the same over ZeroMQ."""
    if (cluster := _cluster(base)) is None:
        return
    zmq_from, zmq_to, listen = NodePlace(base, "zfrom"), NodePlace(base, "zto"), free_address()
    keys = zmq_to.configure("zto", listen), zmq_from.configure("zto")
    zmq_to.trust("zfrom", keys[1], "linked", more=TALK)
    zmq_from.trust("zto", keys[0], "hub", listen, more=TALK)
    sender, far, _, near = nats = [NodePlace(base, host) for host in ("from", "far", "unused", "near")]
    with cluster, ExitStack() as stack:
        _configure(cluster, {one: [far, near] if one is sender else [sender] for one in nats})
        links = {zmq_to: 0, zmq_from: 1, far: 0, near: 0, sender: 2}
        pids = [stack.enter_context(place.running(links=up)) for place, up in links.items()]
        sides = {}
        for name, here, there in (("ZeroMQ", zmq_from, zmq_to), ("one server", sender, near), ("two", sender, far)):
            here.register()
            frame = sending(stack.enter_context(recipient(there)).address, TEXT)
            sides[name] = partial(must, stack.enter_context(here.connect_agent()), frame)
        wall = in_blocks(sides, SEND_ROUNDS, pids)
    print(f"ZeroMQ: {ms(wall['ZeroMQ'])}\nNATS, one server: {ms(wall['one server'])}; two: {ms(wall['two'])}")
    at_most("through one server / ZeroMQ", ratio(wall["one server"], wall["ZeroMQ"]), SEND_TARGET)
    at_most("through two servers / ZeroMQ", ratio(wall["two"], wall["ZeroMQ"]), SEND_TARGET)


def lookups(base: Path) -> None:
    """A bare name among 5 and 50 real nodes that all know each other, and what it costs each process."""
    if (cluster := _cluster(base)) is None:
        return
    others = [NodePlace(base, f"box{number}") for number in range(max(VIEWS) - 1)]
    askers = {NodePlace(base, f"view{size}"): others[: size - 1] for size in VIEWS}
    with cluster, ExitStack() as stack:
        _configure(cluster, askers | {one: [*others, *(a for a in askers if one in askers[a])] for one in others})
        pids = {}
        for place in (*others, *askers):
            process = stack.enter_context(running((*SOTBUS, "serve"), place.base / "node.log", env=place.environ))
            place.until_up(process, len(askers.get(place, ())))
            pids[place] = process.pid
        stack.enter_context(crowd(others[0], 1, watchers=False))
        servers, frame, wall = (
            [one.process.pid for one in cluster.servers],
            encode(1, "resolve", {"to": "worker-0"}),
            {},
        )
        for asker, view in askers.items():
            ask = partial(must, stack.enter_context(asker.connect_agent()), frame)
            assert ask()["resolution"]["destination"]["address"].endswith(f"@{USER}.box0")
            groups = {"the sender": [pids[asker]], "the peer": [pids[one] for one in view], "the servers": servers}
            until_idle(pids[asker])
            before = _cpu_s(groups)
            wall[asker] = in_blocks({"": ask}, LOOKUP_ROUNDS, blocks=1)[""]
            used = {name: (now - before[name]) / (LOOKUP_ROUNDS + 1) for name, now in _cpu_s(groups).items()}
            each = ", ".join(f"{name} {seconds / len(view) * 1e3:.2f} ms" for name, seconds in used.items())
            print(f"{len(view) + 1} nodes: {ms(wall[asker])}\n  CPU time for each peer asked: {each}")
        print(f"  {VIEWS[1]} nodes / {VIEWS[0]} nodes: {ratio(*reversed(wall.values())):.1f} x")
        groups = {f"a node among {len(view) + 1}": [pids[asker]] for asker, view in askers.items()}
        groups["the three servers"] = servers
        before = _cpu_s(groups)
        time.sleep(IDLE_S)
        for name, now in _cpu_s(groups).items():
            memory = statistics.mean(map(memory_mib, groups[name]))
            print(f"idle, {name}: {(now - before[name]) / IDLE_S:.2%} of a core, {memory:.0f} MiB a process")


def _cpu_s(groups: dict[str, list[int]]) -> dict[str, float]:
    return {name: sum(map(cpu_s, pids)) for name, pids in groups.items()}


BENCHMARKS = (sends, lookups)
