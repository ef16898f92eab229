"""A lab of several people, whose hubs are linked for all their boxes."""

from __future__ import annotations

import os
import signal
import socket
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import permutations
from pathlib import Path

from benchmarks.doctor import AS_HUB, AS_SPOKE
from benchmarks.harness import at_most, cpu_s, in_blocks, ms, ratio, sized, timed, until, until_idle
from benchmarks.node_place import NodePlace, ask, exchange, free_address, must, sending
from benchmarks.recipient import recipient
from sotbus.client.connection import encode
from sotbus.config import peers_edit
from sotbus.links.links import LIST_S
from sotbus.plugin.defaults import shared_files
from sotbus.wire.operations import PeersRequest

TEXT = "x" * 200
SEND_ROUNDS = sized(500, 3)
SEND_TARGET = 2.0

PEOPLE = sized(10, 3)
AWAY = sized(3, 1)
ROUNDS = sized(3, 1)

OWN_SENDS = sized(50, 2)
"""The sends of one round. They must end before the requests to the frozen time out."""
OWN_SEND_TARGET = 1.25
SLOWEST_SEND_S = 0.5
"""Half of the time for which a request waits for a peer that is being dialled."""

SETTLE_S = sized(10.0, 0.0)
IDLE_S = sized(60.0, 0.1)
IDLE_TARGET = 1.0

HOLD = 'hold = "7d"'
AS_COLLEAGUE = f'allow = ["send", "reply", "list"]\nview = false\n{HOLD}'


class PersonBoxes:
    """A person's hub and spokes, with the entries that ``link`` writes. All people use the same host names."""

    def __init__(self, base: Path, user: str, spokes: int, address: str) -> None:
        self.address = address
        self.hub = NodePlace(base / user, "fs", user=user)
        self.key = self.hub.configure("fs", address)
        self.spokes = [NodePlace(base / user, f"ws{number}", user=user) for number in range(spokes)]
        for spoke in self.spokes:
            self.hub.trust(spoke.host, spoke.configure("fs"), "linked", more=f"{AS_SPOKE}\n{HOLD}")
            spoke.trust("fs", self.key, "hub", address, more=f"{AS_HUB}\n{HOLD}")
        self.pids: list[int] = []
        """The running nodes, the hub first."""
        self._grants = self.hub.config / "config.toml"
        self._grants.write_text("[link.all_boxes]\n")

    def accept(self, other: PersonBoxes) -> None:
        """Link all boxes with a colleague, whose hub this one then dials."""
        self.hub.trust("fs", other.key, "peer", other.address, AS_COLLEAGUE, user=other.hub.user)
        with self._grants.open("a") as file:
            file.write(f'"{other.hub.name}" = "{other.key}"\n')

    def refuse(self, others: Sequence[PersonBoxes]) -> None:
        """Make the running hub refuse these colleagues, as it did before it accepted their invitations."""
        for other in others:
            peers_edit.remove(shared_files, str(self.hub.config / "fs.peers.toml"), other.hub.name)
        os.kill(self.pids[0], signal.SIGHUP)

    def reaches_all(self) -> bool:
        """Check whether each of the hub's peers answers. A node that has just been thawed refuses the request."""
        with self.hub.connect() as sock:
            result = ask(sock, PeersRequest.op, {})
        return "peers" in result and all(peer["state"] == "up" for peer in result["peers"])


@contextmanager
def _lab(base: Path, count: int) -> Iterator[list[PersonBoxes]]:
    """Run the nodes of ``count`` people. The first has two spokes, and each of the others has one."""
    addresses: set[str] = set()
    while len(addresses) < count:
        addresses.add(free_address())
    people = [PersonBoxes(base, f"u{number}", 1 if number else 2, address) for number, address in enumerate(addresses)]
    for person, other in permutations(people, 2):
        person.accept(other)
    with ExitStack() as stack:
        for person in people:
            person.pids = [stack.enter_context(place.running()) for place in (person.hub, *person.spokes)]
        _until_linked(people)
        yield people


def _until_linked(people: Sequence[PersonBoxes]) -> None:
    for person in people:
        until(person.reaches_all, f"the links of {person.hub.name}")


@contextmanager
def _frozen(people: Sequence[PersonBoxes]) -> Iterator[None]:
    """Stop all nodes of these people during the block, and then wait for their links."""
    with ExitStack() as thaw:
        for person in people:
            for pid in person.pids:
                os.kill(pid, signal.SIGSTOP)
                thaw.callback(os.kill, pid, signal.SIGCONT)
        yield
    _until_linked(people)


def _deliver(sock: socket.socket, address: str) -> None:
    result = must(sock, sending(address, TEXT))
    if result["outcome"] != "delivered":
        raise RuntimeError(f"not delivered: {result}")


def sends(base: Path) -> None:
    """A send from a spoke to a colleague's spoke, beside one to another spoke of the same hub."""
    with _lab(base, 2) as (ann, bob), ExitStack() as stack:
        own = stack.enter_context(recipient(ann.spokes[1]))
        far = stack.enter_context(recipient(bob.spokes[0]))
        ann.spokes[0].register()
        sock = stack.enter_context(ann.spokes[0].connect_agent())
        sides = {"own": partial(_deliver, sock, own.address), "far": partial(_deliver, sock, far.address)}
        wall = in_blocks(sides, SEND_ROUNDS, ann.pids + bob.pids)
    print(f"own spoke: {ms(wall['own'])}; a colleague's spoke: {ms(wall['far'])}")
    at_most("to a colleague's spoke / to an own spoke", ratio(wall["far"], wall["own"]), SEND_TARGET)


def absent(base: Path) -> None:
    """The cost of colleagues who are away: to listings, to mail between one's own spokes, and to an idle hub."""
    with _lab(base, PEOPLE) as people:
        sessions = [person.spokes[0].register() for person in people]
        _measure_listing("a spoke", people[0].spokes[0], people, sessions)
        _measure_listing("a hub", people[0].hub, people, sessions)
        _measure_own_mail(people, sessions[-AWAY:])
        _measure_idle_hubs(people)


def _measure_listing(where: str, asker: NodePlace, people: list[PersonBoxes], sessions: list[str]) -> None:
    """Time ``sotbus recipients`` just after a freeze, while the links to the frozen still seem up."""

    def list_all(expected: list[str]) -> None:
        printed = asker.sotbus("recipients", "--json")
        if [address for address in sessions if address in printed] != expected:
            raise RuntimeError(f"wrong recipients on {asker.name}: {printed}")

    healthy = []
    with_frozen = []
    for _ in range(ROUNDS):
        until_idle(*people[0].pids)
        healthy.append(timed(partial(list_all, sessions)))
        with _frozen(people[-AWAY:]):
            with_frozen.append(timed(partial(list_all, sessions[:-AWAY])))
    print(f"recipients on {where}, {PEOPLE} people: {ms(healthy)}; {AWAY} of them frozen: {ms(with_frozen)}")
    extra_s = statistics.median(with_frozen) - statistics.median(healthy)
    at_most(f"recipients on {where}: with frozen people - with none", extra_s, LIST_S, "s")


def _measure_own_mail(people: list[PersonBoxes], frozen_sessions: list[str]) -> None:
    """Time a session's sends to another own spoke, while its listing and its sends to the frozen wait."""
    ann = people[0]
    here, there = ann.spokes
    stuck = [encode(1, "recipients", {}), *(sending(address, TEXT) for address in frozen_sessions)]

    def request(frame: bytes) -> None:
        with here.connect_agent() as other:
            exchange(other, frame)

    healthy = []
    with_frozen = []
    with recipient(there) as own, here.connect_agent() as sock, ThreadPoolExecutor(len(stuck)) as threads:

        def time_sends() -> list[float]:
            until_idle(*ann.pids)
            return [timed(partial(_deliver, sock, own.address)) for _ in range(OWN_SENDS)]

        for _ in range(ROUNDS):
            healthy += time_sends()
            with _frozen(people[-AWAY:]):
                waiting = [threads.submit(request, frame) for frame in stuck]
                with_frozen += time_sends()
            for future in waiting:
                future.result()
    print(f"between own spokes: {ms(healthy)}; with frozen people: {ms(with_frozen)}")
    at_most("a send between own spokes: with frozen people / with none", ratio(with_frozen, healthy), OWN_SEND_TARGET)
    at_most("the slowest of those sends", max(with_frozen), SLOWEST_SEND_S, "s")


def _measure_idle_hubs(people: list[PersonBoxes]) -> None:
    present = people[:-AWAY]
    away = people[-AWAY:]
    _measure_idle("all present", people)
    with _frozen(away):
        _measure_idle("some frozen", present)
    for person in away:
        person.refuse(people)
    until(lambda: sum(not link["up"] for link in present[0].hub.status()["links"]) == AWAY, "the refusals")
    _measure_idle("some yet to accept", people)


def _measure_idle(case: str, people: list[PersonBoxes]) -> None:
    """Report the busiest of these people's hubs, and the log that has grown most."""

    def count_lines(person: PersonBoxes) -> int:
        return (person.hub.base / "node.log").read_bytes().count(b"\n")

    time.sleep(SETTLE_S)
    lines = {person: count_lines(person) for person in people}
    before = {person: cpu_s(person.pids[0]) for person in people}
    elapsed_s = timed(partial(time.sleep, IDLE_S))
    used_s = max(cpu_s(person.pids[0]) - before[person] for person in people)
    logged = max(count_lines(person) - lines[person] for person in people)
    print(f"{case}: a hub logged at most {logged} lines in {elapsed_s:.0f} s")
    at_most(f"idle hub, {case}", 100 * used_s / elapsed_s, IDLE_TARGET, "% of a core")


BENCHMARKS = (sends, absent)
