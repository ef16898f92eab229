"""The allow-list of peers, and the state of each: its connections, whether it is up, and why it is not."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import TYPE_CHECKING, Any

import trio

from sotbus.api import BadRequest, Inbound, KeyPair, NotSentError, is_public_key
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.link import ANSWERING_PER_REQUEST, Answering, BusyError, ZmqLink
from sotbus_zmq.monitor import ZmqFailure
from sotbus_zmq.statistics import Counts, PeerStatistics

if TYPE_CHECKING:
    from sotbus.api import Peer

log = logging.getLogger("sotbus.zmq")


class DialState(StrEnum):
    """The state of the link to a peer."""

    UP = "up"
    CONNECTING = "connecting"
    WAITING = "waiting"
    DOWN = "down"


OWN_ENDS = frozenset(["stopped", "removed", "new key"])
"""The causes for which this node closes a link on purpose. They are not counted as failures."""

GRACE_S = 1.0
"""Maximum seconds that a request waits for a connection attempt that is in progress.

A request also never waits for more than half of its timeout. The wait lets the first sends of a newly started node
succeed. The limit keeps an unreachable peer from delaying a request for the whole attempt.
"""

DIAL_EVERY_S = 1.0
"""Minimum seconds from the start of one connection attempt until a request may trigger another."""

REPLACED_TIMES, REPLACED_S = 4, 120.0
"""The threshold for warning that two boxes use the same key: a number of replacements, and a period in seconds.

Such boxes look like one peer, so each one's connection keeps replacing the other's.
"""


class ZmqPeer:
    """The state of one peer. It has at most one link in each direction; requests use the older link.

    :param max_in_flight: maximum number of requests that may wait at once for a connection or an answer.
    """

    def __init__(self, peer: Peer, max_in_flight: int) -> None:
        self.peer = peer
        self.counts = Counts()
        self.answering = Answering(ANSWERING_PER_REQUEST * max_in_flight)
        self.in_flight = 0
        self.why = ""
        self.cause = ""
        self.names = trio.CapacityLimiter(1)
        """The limiter for this peer's DNS lookup thread, so that a slow name server delays no other peer."""
        self.next_dial: float | None = None
        self._max_in_flight = max_in_flight
        self._links: dict[str, ZmqLink] = {}
        self._state = DialState.DOWN
        self._since: float | None = None
        self._changed = trio.Event()
        self._dialled_at = -math.inf
        self._wanted = trio.Event()
        self._replaced: deque[tuple[float, str]] = deque(maxlen=REPLACED_TIMES)

    @property
    def name(self) -> str:
        return self.peer.name

    @property
    def links(self) -> tuple[ZmqLink, ...]:
        """The links that are up, the older first."""
        return tuple(self._links.values())

    def set_dialling(self, state: DialState, next_dial: float | None = None) -> None:
        """Set the peer's state to ``state``, such as ``connecting`` or ``waiting``, unless a link is up.

        :param next_dial: the time of the next connection attempt, on trio's clock; None if none is planned.
        """
        self.next_dial = next_dial
        if state == DialState.CONNECTING:
            self._dialled_at = trio.current_time()
        self._set(DialState.UP if self._links else state)

    async def wait_to_dial(self, wait_s: float) -> None:
        """Sleep for ``wait_s`` seconds before the next connection attempt, or until a request needs the peer."""
        self._wanted = trio.Event()
        self.set_dialling(DialState.WAITING, trio.current_time() + wait_s)
        with trio.move_on_after(wait_s):
            await self._wanted.wait()

    def note_replaced(self, address: str) -> None:
        """Record that a new connection from ``address`` has replaced this peer's older one.

        Log a warning if that happens so often that two boxes seem to be using the peer's key.
        """
        before = self.shared_key(trio.current_time())
        self._replaced.append((trio.current_time(), address))
        shared = self.shared_key(trio.current_time())
        if shared and not before:
            log.warning("%s", shared, extra={"event": "key on two boxes", "peer": self.name})

    def shared_key(self, now: float) -> str:
        """Return a warning if several boxes seem to use the peer's key, otherwise ``""``.

        :param now: the current time on trio's clock.
        """
        times = [at for at, _ in self._replaced if at > now - REPLACED_S]
        if len(times) < REPLACED_TIMES:
            return ""
        where = " and ".join(sorted({address for _, address in self._replaced}))
        return (
            f"two boxes share its key and keep disconnecting each other (from {where}); run 'sotbus keys new "
            "--replace' on one of them"
        )

    def _dial_early(self) -> None:
        """Start the next connection attempt now, because a request needs the peer.

        Do nothing if the last attempt began less than ``DIAL_EVERY_S`` seconds ago.
        """
        if self._state == DialState.WAITING and trio.current_time() >= self._dialled_at + DIAL_EVERY_S:
            self.set_dialling(DialState.CONNECTING)
            self._wanted.set()

    def _set(self, state: DialState) -> None:
        if state != self._state or self._since is None:
            self._state, self._since = state, trio.current_time()
        self._changed.set()
        self._changed = trio.Event()

    def attach(self, link: ZmqLink, inbound: Inbound) -> None:
        """Add a new link. The caller must first close any older link in the same direction."""
        self.counts.connects += 1
        self._links[link.way] = link
        self._set(DialState.UP)
        if len(self._links) == 1:
            inbound.up(self.name)

    def detach(self, link: ZmqLink, inbound: Inbound) -> None:
        """Remove a closed link, and report the peer as down if it was the last one."""
        if self._links.get(link.way) is not link:
            return
        del self._links[link.way]
        if link.kind in OWN_ENDS:
            self.why = link.why
            self.cause = ""
        else:
            self.note(ZmqFailure(link.kind, link.why))
        if not self._links:
            self._set(DialState.DOWN)
            inbound.down(self.name)

    def note_dial(self, failure: ZmqFailure) -> None:
        """Record a failed dial, and log it unless the previous failure had the same reason."""
        if failure.words != self.why or not self.counts.failures:
            fields = {"event": "dial failed", "peer": self.name, "address": self.peer.address}
            log.warning("%s", failure.words, extra=fields)
        self.note(failure)

    def note(self, failure: ZmqFailure) -> None:
        """Count a failed connection attempt or a lost link, and keep its description as the peer's latest failure."""
        self.counts.failures[failure.kind] += 1
        self.why = failure.words
        self.cause = failure.cause

    def suspect(self, failure: ZmqFailure) -> None:
        """Show how the first connection attempt is likely to fail, while it goes on."""
        if not self.why:
            self.why = failure.words
            self.cause = failure.cause

    async def link(self, deadline: float) -> ZmqLink:
        """Return a working link to the peer, waiting briefly if a connection attempt is in progress.

        No other task runs between choosing the link and returning, so the link is still up when the caller gets it.

        :param deadline: the request's deadline, on trio's clock.

        *Errors*: NotSentError, which says why no link is up.
        """
        if not self._links:
            self._dial_early()
        if not self._links and self._state == DialState.CONNECTING:
            now = trio.current_time()
            began = self._dialled_at if self.why else now  # an attempt that follows a failure and hangs is not awaited
            with trio.move_on_at(min(began + GRACE_S, now + (deadline - now) / 2)):
                while not self._links and self._state == DialState.CONNECTING:
                    await self._changed.wait()
        if not self._links:
            raise NotSentError(f"{self.name} is not connected: {self.reason()}; nothing was sent")
        return next(iter(self._links.values()))

    def enter(self) -> None:
        """Count one more pending request to the peer. *Errors*: BusyError if the limit has been reached."""
        if self.in_flight >= self._max_in_flight:
            self.counts.busy += 1
            raise BusyError(f"too many requests to {self.name} are in progress ({self.in_flight}); nothing was sent")
        self.in_flight += 1

    def reason(self) -> str:
        """Explain why the peer is not connected: the last failure, then what happens next."""
        address = self.peer.address
        if self._state == DialState.CONNECTING:
            text = f"connecting to {address}"
        elif address is None:
            text = "waiting for it to connect"
        elif self._state == DialState.WAITING and self.next_dial is not None:
            text = f"retrying {address} in {max(0.0, self.next_dial - trio.current_time()):.0f}s"
        else:
            text = f"its address is {address}"
        return f"{self.why}; {text}" if self.why else text

    def statistics(self, now: float) -> PeerStatistics:
        """Return the peer's statistics. ``now`` is the current time on trio's clock."""
        counts: dict[str, Any] = vars(self.counts) | {"failures": dict(self.counts.failures)}
        return PeerStatistics(
            name=self.name,
            role=self.peer.role,
            state=self._state.value,
            since_s=now - self._since if self._since is not None else 0.0,
            why=self.why,
            cause=self.cause,
            fault=self.shared_key(now),
            next_dial_s=None if self.next_dial is None else max(0.0, self.next_dial - now),
            ways=tuple(self._links),
            in_flight=self.in_flight,
            answering=self.answering.now,
            **counts,
        )


class PeerBook:
    """The allow-list: this node's peers, by name and by public key.

    :param own_name: this node's name.
    :param max_in_flight: the limit on pending requests to each peer.
    """

    def __init__(self, own_name: str, max_in_flight: int) -> None:
        self._own_name = own_name
        self._max_in_flight = max_in_flight
        self._by_key: dict[str, ZmqPeer] = {}
        self._by_name: dict[str, list[ZmqPeer]] = {}

    def __len__(self) -> int:
        return len(self._by_key)

    def __iter__(self) -> Iterator[ZmqPeer]:
        return iter(self._by_key.values())

    def find(self, node: str) -> ZmqPeer | None:
        """Return the peer with this name, or None. Host parts compare case-insensitively, as in DNS. No I/O."""
        return next((state for state in self._by_name.get(node.lower(), ()) if state.peer.is_called(node)), None)

    def of_key(self, public_key: str) -> ZmqPeer | None:
        """Return the peer with this public key, or None if the key is not on the allow-list."""
        return self._by_key.get(public_key)

    def validate(self, peers: Iterable[Peer], own_key: KeyPair | None) -> tuple[Peer, ...]:
        """Check the peers' names, keys and addresses, and return the peers. *Errors*: BadRequest."""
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

    def swap(self, peers: tuple[Peer, ...]) -> tuple[list[ZmqPeer], list[ZmqPeer]]:
        """Replace the allow-list. Return the removed peers and the new peers.

        A peer keeps its state if its name, key and address are unchanged; otherwise it counts as removed and new.

        :param peers: the result of :meth:`validate`.
        """
        before = self._by_key
        after: dict[str, ZmqPeer] = {}
        new: list[ZmqPeer] = []
        for peer in peers:
            state = before.get(peer.public_key)
            if state is not None and (state.name, state.peer.address) == (peer.name, peer.address):
                state.peer = peer
            else:
                state = ZmqPeer(peer, self._max_in_flight)
                new.append(state)
            after[peer.public_key] = state
        gone = [state for key, state in before.items() if after.get(key) is not state]
        self._by_key = after
        self._by_name = {}
        for state in after.values():
            self._by_name.setdefault(state.name.lower(), []).append(state)
        return gone, new
