"""Who runs on each node, and what can be sent to them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from soak.checker import ACCEPTED, HELD, turn_key

HUB, BY_ZMQ, BY_SSH = NODES = ("ann.hub", "ann.east", "ann.west")

ROLES = {
    "talk": "claude",  # a session with a handle, which reads and sends through the Python API too
    "review": "claude",  # a session with a label and subagents, which reads with the command line
    "guard": "program",  # a service, which reads through the node
    "deaf": "claude",  # a session with a handle, which never reads and never sends
    "parked": "claude",  # a conversation that has ended, and can be resumed
    "gone": "program",  # a session that has ended for good
}
"""The agents of each node, with the name of their program."""

ENDED_ROLES = ("parked", "gone")

WORKER, SCOUT = "worker", "scout"
"""The subagents of ``review``. The worker is always in a turn. The scout's turns begin and end, and it never reads."""

LOCAL, LINKED, FORWARDED = ROUTES = ("local", "linked", "forwarded")

MIN_CROSSING, AIMED_CROSSING = 0.30, 0.36
"""The share of messages that must cross a link; and the share below which a sender slows its local mail."""

BARE_SHARE = 0.02
"""Of the addresses that need no node, those that have none. Each costs a request to every node in the view."""

Ids = dict[str, dict[str, str]]
"""The ID of each agent, by node and role."""


class Target(NamedTuple):
    """A recipient; ``mailbox`` and ``child`` are as in :mod:`soak.checker`.

    :param re: for a reply, the ID of its message on this node and on the node of that message's sender.
    """

    kind: str
    to: str
    mailbox: str | None
    weight: float = 1
    child: str = ""
    re: tuple[str, ...] = ()


def in_flight(messages: int) -> dict[str, int]:
    """A sender's messages under way, by route, so that a stalled link does not stop local mail.

    A long run needs many, which share their syncs. A short one must get to the rare targets of each route.
    """
    return {LOCAL: 16, LINKED: 8, FORWARDED: 4} if messages >= 20_000 else {LOCAL: 1, LINKED: 3, FORWARDED: 3}


def crossing_share(counts: Counter[str]) -> float:
    """The share of the accepted and held messages that are for another node."""
    return 1 - counts[f"{LOCAL}: {ACCEPTED}"] / max(1, counts[ACCEPTED] + counts[HELD])


def name_of(role: str, node: str) -> str:
    """An agent's handle, label or service name."""
    return f"{role}-{node.partition('.')[2]}"


def agent_id(subagent: str) -> str:
    return f"id-of-{subagent}"


def route(source: str, node: str) -> str:
    return LOCAL if source == node else LINKED if HUB in (source, node) else FORWARDED


def own_mailbox(role: str, node: str, ids: Ids) -> str:
    """The mailbox of an agent's ID, where its replies go."""
    if role == WORKER:
        return f"{node}/turn/{turn_key(ids[node]['review'] + '/' + agent_id(WORKER))}"
    return f"{node}/{'service' if role == 'guard' else 'instance'}/{ids[node][role]}"


def inbox(role: str, node: str) -> str:
    return f"{node}/inbox/{name_of(role, node)}"


def targets(source: str, way: str, ids: Ids) -> Iterator[Target]:
    """Everything but replies and broadcasts that an agent on the node ``source`` sends by one route."""
    for node in (node for node in NODES if route(source, node) == way):
        yield from _handles(node)
        for one in _addresses(node, ids):
            yield one._replace(to=f"{one.to}@{node}")
            if way != FORWARDED:
                yield one._replace(weight=one.weight * BARE_SHARE)


def _handles(node: str) -> Iterator[Target]:
    """A plain message is a ``comm.file``, whose ``to`` has no ``@``."""
    for kind, at in (("handle", "@"), ("plain", "")):
        yield Target(kind, at + name_of("talk", node), inbox("talk", node), 12)
        yield Target(f"{kind}, never read", at + name_of("deaf", node), inbox("deaf", node), 4)
        yield Target(f"{kind}, nobody", f"{at}nobody", None, 0.3)


def _addresses(node: str, ids: Ids) -> Iterator[Target]:
    own = ids[node]

    def mailbox(role: str) -> str:
        return own_mailbox(role, node, ids)

    yield Target("name", name_of("talk", node), inbox("talk", node), 10)
    yield Target("label", name_of("review", node), mailbox("review"), 10)
    yield Target("ID", own["talk"], mailbox("talk"), 20)
    yield Target("ID, never read", own["deaf"], mailbox("deaf"), 3)
    yield Target("service", own["guard"], mailbox("guard"), 10)
    yield Target("subagent", f"{own['review']}/{WORKER}", mailbox(WORKER), 4)
    scout = f"{own['review']}/{agent_id(SCOUT)}"
    yield Target("subagent, handed over", f"{own['review']}/{SCOUT}", mailbox("review"), 3, scout)
    yield Target("parked", own["parked"], mailbox("parked"), 2)
    yield Target("gone", own["gone"], None, 0.5)
    yield Target("nobody", "nobody", None, 0.3)


def required() -> Iterator[str]:
    """What the agents must have counted by the end of a run."""
    ids = {node: {role: role for role in ROLES} for node in NODES}
    for way in ROUTES:
        for one in targets(NODES[1], way, ids):
            yield f"{way} {one.kind}: {'accepted' if one.mailbox else 'refused'}"
        for what in ("reply", "no key", "key", "chosen ID", "Python API", "repeat", "retry of an unknown outcome"):
            yield f"{way} {what}: accepted"
        yield f"{way} no key: unknown"
        if way != LOCAL:
            yield from (f"{way} {what}: held" for what in ("ID", "no key"))
    yield from (f"{way} bare address: accepted" for way in (LOCAL, LINKED))
    yield "local broadcast: accepted"
    yield from (f"{what}: held" for what in ("reply", "key", "Python API", "to nobody"))
    for node in NODES:
        yield from (f"{name_of(role, node)}: woken" for role in ("talk", "review", "deaf"))
        yield from (f"{name_of(role, node)}: read" for role in ("talk", "review", "guard"))
