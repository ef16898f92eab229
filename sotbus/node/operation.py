"""What an operation of a node is, and who asks for it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import trio

from sotbus.errors import MountHung
from sotbus.runtime.threads import run_in_thread
from sotbus.text import seconds

if TYPE_CHECKING:
    from sotbus.machine.process_id import CallingProcess
    from sotbus.node.send.sender import Sender

R = TypeVar("R")
S = TypeVar("S")

SESSION, DAEMON = "session", "daemon"
"""A client of the socket; another box's daemon that is connected there for offers."""

CLIENTS = frozenset([SESSION, DAEMON])

AGENT = "agent"
"""A client of the socket for addresses."""

HTTP = "http"
"""A client that speaks HTTP, whose sender the node already knows."""

ANSWER_S = 4.5
"""How long the response to a client of a socket may take: the client waits for 5 s (sot-comm v1, The wire)."""

FEDERATED_S = 15.0
"""How long a request may take that involves other nodes: a cached send, the lookup and the send have 5 s each."""

GRACE_S = 0.2
"""How long a delivery may exceed its deadline, so that it can report the outcome itself."""

FILE_S = 10.0
"""How long one filing may take, even if its sender waits longer."""

LINK_S = 4.0
"""How long one filing may take for another box's daemon that does not give its deadline.

The daemon forwards a request of its own client, which waits 5 s in all and would get a later response too late.
"""


@dataclass(slots=True)
class Caller:
    """Who sent a request: ``kind`` is ``AGENT``, ``HTTP``, one of ``CLIENTS``, or the role of a node over a link.

    It gives up ``waits_s`` seconds after the request, and the response must be ready within ``bound_s`` seconds. An
    agent's ``process`` is the one that connected; over HTTP, ``sender`` is who calls.

    ``disconnected`` returns once the caller has gone.
    """

    kind: str
    name: str
    waits_s: float
    bound_s: float
    process: CallingProcess | None = None
    sender: Sender | None = None
    disconnected: Callable[[], Awaitable[object]] = trio.sleep_forever


Handler = Callable[[S, R, Caller, float], Awaitable[dict[str, Any] | None]]


@dataclass(frozen=True)
class Operation(Generic[S, R]):
    """``callers`` may ask for it, ``read`` makes the typed request from the payload, and ``handler`` returns what the
    response has beside ``ok``, within ``bound_s`` seconds. With an infinite bound it is carried out however old the
    request is.
    """

    name: str
    callers: frozenset[str]
    read: Callable[[Mapping[str, Any]], R]
    handler: Handler[S, R]
    bound_s: float


async def in_thread(work: Callable[[], R], bound_s: float, threads: trio.CapacityLimiter) -> R:
    """Run an operation's blocking work. *Errors*: those of the work; MountHung, outcome unknown, after ``bound_s``."""
    with trio.move_on_after(max(0.0, bound_s)):
        return await run_in_thread(work, threads)
    raise hung(bound_s)


def hung(bound_s: float) -> MountHung:
    return MountHung(
        f"the node's store did not respond within {seconds(bound_s)}; the outcome is unknown",
        hint="check the state folder's disk; the request is safe to retry",
        outcome_unknown=True,
    )
