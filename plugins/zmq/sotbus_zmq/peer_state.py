"""The allow-list of peers, and the state of each: its connections, whether it is up, and why it is not."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Iterable, Iterator

import trio

from sotbus.api import BadRequest, Inbound, KeyPair, NotSentError, is_public_key
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.link import ANSWERING_PER_REQUEST, Answering, BusyError, Link
from sotbus_zmq.monitor import Failure
from sotbus_zmq.statistics import Counts, PeerStatistics

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from sotbus.api import Peer

log = logging.getLogger("sotbus.zmq")

DIALLED, ACCEPTED = "dialled", "accepted"

UP, CONNECTING, WAITING, DOWN = "up", "connecting", "waiting", "down"

OWN_ENDS = frozenset(["stopped", "removed", "new key"])
"""Kinds of ends that this node made in order, which are no failures."""

GRACE_S = 1.0
"""How long a request waits at most for a connection that is being made, and never longer than half its own time. So the
first sends of a new node do not fail, and a peer that cannot be reached delays nobody for a whole dial."""

DIAL_EVERY_S = 1.0
"""How long after the beginning of a dial a request may have the next one begin."""

REPLACED_TIMES, REPLACED_S = 4, 120.0
"""A peer whose connections replace each other so often, within so many seconds, is more than one box."""


class PeerState:
    """One peer. It has at most one link that it dialled and one that this node dialled; requests use the older.

    :param max_in_flight: requests that may wait, for a connection or for an answer, at a time.
    """

    def __init__(self, peer: Peer, max_in_flight: int) -> None:
        self.peer = peer
        self.counts = Counts()
        self.answering = Answering(ANSWERING_PER_REQUEST * max_in_flight)
        self.in_flight = 0
        self.why = ""
        self.names = trio.CapacityLimiter(1)
        """For the thread that resolves the name in its address: a slow name server delays this peer alone."""
        self.next_dial: float | None = None
        self._max_in_flight = max_in_flight
        self._links: dict[str, Link] = {}
        self._state = DOWN
        self._since: float | None = None
        self._changed = trio.Event()
        self._dialled_at = -math.inf
        self._wanted = trio.Event()
        self._replaced: deque[tuple[float, str]] = deque(maxlen=REPLACED_TIMES)

    @property
    def name(self) -> str:
        return self.peer.name

    @property
    def links(self) -> tuple[Link, ...]:
        """The links that are up, the older first."""
        return tuple(self._links.values())

    def set_dialling(self, state: str, next_dial: float | None = None) -> None:
        """Set the state of the dialling, which is the peer's state while it has no link.

        :param next_dial: when it is dialled next, by trio's clock.
        """
        self.next_dial = next_dial
        if state == CONNECTING:
            self._dialled_at = trio.current_time()
        self._set(UP if self._links else state)

    async def wait_to_dial(self, wait_s: float) -> None:
        """Wait between two dials, until a request needs the peer or the time is over."""
        self._wanted = trio.Event()
        self.set_dialling(WAITING, trio.current_time() + wait_s)
        with trio.move_on_after(wait_s):
            await self._wanted.wait()

    def note_replaced(self, address: str) -> None:
        """A connection from this address has replaced another one."""
        before = self.shared_key(trio.current_time())
        self._replaced.append((trio.current_time(), address))
        shared = self.shared_key(trio.current_time())
        if shared and not before:
            log.warning("%s", shared, extra={"event": "key on two boxes", "peer": self.name})

    def shared_key(self, now: float) -> str:
        """A warning where more than one box seems to use the peer's key; else ``""``.

        :param now: by trio's clock.
        """
        times = [at for at, _ in self._replaced if at > now - REPLACED_S]
        if len(times) < REPLACED_TIMES:
            return ""
        where = " and ".join(sorted({address for _, address in self._replaced}))
        return (
            f"two boxes share its key and keep disconnecting each other (from {where}); run 'sotbus keys new "
            "--replace' on one of them"
        )

    def _hasten(self) -> None:
        """A request needs a link: end the wait for the next dial, unless the last one began just now."""
        if self._state == WAITING and trio.current_time() >= self._dialled_at + DIAL_EVERY_S:
            self.set_dialling(CONNECTING)
            self._wanted.set()

    def _set(self, state: str) -> None:
        if state != self._state or self._since is None:
            self._state, self._since = state, trio.current_time()
        self._changed.set()
        self._changed = trio.Event()

    def attach(self, link: Link, inbound: Inbound) -> None:
        """A link is up; an older one of the same way is ended by the caller before."""
        self.counts.connects += 1
        self._links[link.way] = link
        self._set(UP)
        if len(self._links) == 1:
            inbound.up(self.name)

    def detach(self, link: Link, inbound: Inbound) -> None:
        """A link has ended."""
        if self._links.get(link.way) is not link:
            return
        del self._links[link.way]
        if link.kind in OWN_ENDS:
            self.why = link.why
        else:
            self.note(Failure(link.kind, link.why))
        if not self._links:
            self._set(DOWN)
            inbound.down(self.name)

    def note_dial(self, failure: Failure) -> None:
        """A dial failed; it is logged unless the last one failed for the same reason."""
        if failure.words != self.why:
            fields = {"event": "dial failed", "peer": self.name, "address": self.peer.address}
            log.warning("%s", failure.words, extra=fields)
        self.note(failure)

    def note(self, failure: Failure) -> None:
        """A dial failed, or a link was lost."""
        self.counts.failures[failure.kind] += 1
        self.why = failure.words

    async def link(self, deadline: float) -> Link:
        """A link that is up, chosen after the last checkpoint.

        :param deadline: of the request, by trio's clock.

        *Errors*: NotSentError that says why none is up.
        """
        if not self._links:
            self._hasten()
        if not self._links and self._state == CONNECTING:
            now = trio.current_time()
            with trio.move_on_at(now + min(GRACE_S, (deadline - now) / 2)):
                while not self._links and self._state == CONNECTING:
                    await self._changed.wait()
        if not self._links:
            raise NotSentError(f"{self.name} is not connected: {self.reason()}; nothing was sent")
        return next(iter(self._links.values()))

    def enter(self) -> None:
        """Count one more request in flight. *Errors*: BusyError."""
        if self.in_flight >= self._max_in_flight:
            self.counts.busy += 1
            raise BusyError(f"too many requests to {self.name} are in progress ({self.in_flight}); nothing was sent")
        self.in_flight += 1

    def reason(self) -> str:
        """Why the peer is not up: the last failure first, then what happens next."""
        address = self.peer.address
        if self._state == CONNECTING:
            text = f"connecting to {address}"
        elif address is None:
            text = "waiting for it to connect"
        elif self._state == WAITING and self.next_dial is not None:
            text = f"retrying {address} in {max(0.0, self.next_dial - trio.current_time()):.0f}s"
        else:
            text = f"its address is {address}"
        return f"{self.why}; {text}" if self.why else text

    def statistics(self, now: float) -> PeerStatistics:
        """The peer as it is at a time of trio's clock."""
        counts: dict[str, Any] = vars(self.counts) | {"failures": dict(self.counts.failures)}
        return PeerStatistics(
            name=self.name,
            role=self.peer.role,
            state=self._state,
            since_s=now - self._since if self._since is not None else 0.0,
            why=self.why,
            fault=self.shared_key(now),
            next_dial_s=None if self.next_dial is None else max(0.0, self.next_dial - now),
            ways=tuple(self._links),
            in_flight=self.in_flight,
            answering=self.answering.now,
            **counts,
        )


class PeerBook:
    """The peers of one node.

    :param own_name: the node's own name.
    :param max_in_flight: of each peer.
    """

    def __init__(self, own_name: str, max_in_flight: int) -> None:
        self._own_name = own_name
        self._max_in_flight = max_in_flight
        self._by_key: dict[str, PeerState] = {}
        self._by_name: dict[str, list[PeerState]] = {}

    def __len__(self) -> int:
        return len(self._by_key)

    def __iter__(self) -> Iterator[PeerState]:
        return iter(self._by_key.values())

    def find(self, node: str) -> PeerState | None:
        """The peer with this name; host parts compare without case, as in DNS. No I/O."""
        return next((state for state in self._by_name.get(node.lower(), ()) if state.peer.is_called(node)), None)

    def of_key(self, public_key: str) -> PeerState | None:
        """The peer that a key proves, or None: it is not on the list."""
        return self._by_key.get(public_key)

    def validate(self, peers: Iterable[Peer], own_key: KeyPair | None) -> tuple[Peer, ...]:
        """The peers, if they are valid. *Errors*: BadRequest for the first thing that is wrong."""
        valid = tuple(peers)
        keys: dict[str, str] = {}
        for at, peer in enumerate(valid):
            if any(peer.is_called(other.name) for other in valid[:at]):
                raise BadRequest(f"the peer {peer.name} is listed twice")
            if peer.is_called(self._own_name):
                raise BadRequest(f"the peer {peer.name} is this node itself")
            if not is_public_key(peer.public_key):
                raise BadRequest(f"the public key of the peer {peer.name} is not 40 characters of Z85")
            if own_key is not None and peer.public_key == own_key.public:
                raise BadRequest(f"the peer {peer.name} has this node's own public key")
            if peer.public_key in keys:
                raise BadRequest(f"the peers {keys[peer.public_key]} and {peer.name} have the same public key")
            keys[peer.public_key] = peer.name
            if peer.address is not None:
                try:
                    Endpoint.to_dial(peer.address)
                except ValueError as error:
                    raise BadRequest(
                        f"the address of the peer {peer.name} is {peer.address!r}; expected {error}"
                    ) from None
        return valid

    def swap(self, peers: tuple[Peer, ...]) -> tuple[list[PeerState], list[PeerState]]:
        """Replace the list; returns the peers that were removed and those that are new.

        A peer stays where name, key and address are the same; another key or address makes it a new one.

        :param peers: as :meth:`validate` returned them.
        """
        before = self._by_key
        after: dict[str, PeerState] = {}
        new: list[PeerState] = []
        for peer in peers:
            state = before.get(peer.public_key)
            if state is not None and (state.name, state.peer.address) == (peer.name, peer.address):
                state.peer = peer
            else:
                state = PeerState(peer, self._max_in_flight)
                new.append(state)
            after[peer.public_key] = state
        gone = [state for key, state in before.items() if after.get(key) is not state]
        self._by_key = after
        self._by_name = {}
        for state in after.values():
            self._by_name.setdefault(state.name.lower(), []).append(state)
        return gone, new
