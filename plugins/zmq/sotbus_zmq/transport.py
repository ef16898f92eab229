"""The transport: requests and answers between nodes over ZeroMQ, each link encrypted and each peer known by its key."""

from __future__ import annotations

import logging
import os
from collections import Counter, deque
from typing import TYPE_CHECKING, Self

import trio
import zmq

from sotbus.api import (
    BadRequest,
    Inbound,
    KeyPair,
    NotSentError,
    OutcomeUnknownError,
    SotbusError,
    fingerprint,
    load_key_pair,
)
from sotbus_zmq import frames
from sotbus_zmq.dialler import keep_dialled
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.frames import Reason
from sotbus_zmq.link import PendingRequest, ZmqLink
from sotbus_zmq.listener import Listener, keep_listening
from sotbus_zmq.peer_state import DialState, PeerBook, ZmqPeer
from sotbus_zmq.pump import end_context, new_context
from sotbus_zmq.serving import Serving
from sotbus_zmq.settings import ZmqSettings
from sotbus_zmq.statistics import TransportStatistics
from sotbus_zmq.zap import Zap

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.api import BoxFacts, Peer

log = logging.getLogger("sotbus.zmq")

REFUSED_KEPT = 8
"""How many of the last refused keys the statistics show."""

REFUSALS_LOGGED = 256
"""How many refusals are remembered, and not logged again. A colleague who is not accepted may dial for weeks."""

MAX_IN_FLIGHT = 128
"""Maximum number of pending requests to one peer."""

NEW_KEY_HINT = "run 'sotbus keys new' to create one"


class ZmqTransport:
    """A node's links: it dials the peers that have an address and, if so configured, listens for the others.

    A connection carries requests in both directions, whichever node opened it. If two nodes dial each other, both
    connections stay open, and requests use the older one. Nothing is queued for a peer that is not connected.

    :param own_name: this node, ``<user>.<host>``.
    :param own_key: this node's key pair; None only if it has neither peers nor a listener.
    :param peers: the allow-list, which gives each peer's name, key and optional address. If empty, it admits nobody.
    :param max_in_flight: maximum number of pending requests to one peer; further ones raise :class:`BusyError`.

    *Errors*: :class:`BadRequest` if peers conflict with each other or with this node, or for a listener without a key.
    """

    def __init__(
        self,
        own_name: str,
        own_key: KeyPair | None,
        peers: Iterable[Peer] = (),
        settings: ZmqSettings | None = None,
        *,
        max_in_flight: int = MAX_IN_FLIGHT,
    ) -> None:
        self.name = own_name
        self.settings = settings or ZmqSettings()
        self._key = own_key
        self._max_in_flight = max_in_flight
        self._serving: Serving | None = None
        self._refused: Counter[str] = Counter()
        self._refused_keys: dict[str, str] = {}
        self._logged_refusals: deque[tuple[str, str]] = deque(maxlen=REFUSALS_LOGGED)
        self._book = PeerBook(own_name, max_in_flight)
        self._book.swap(self._validate(peers, own_key))
        if self.settings.listen is not None and own_key is None:
            raise BadRequest(f"cannot listen on {self.settings.listen}: this node has no key", hint=NEW_KEY_HINT)

    def __repr__(self) -> str:
        up = sorted(state.name for state in self._book if state.links)
        where = self._listening
        listening = f", listening on {where}" if where else ""
        return f"<ZmqTransport of {self.name}{listening}, up: {', '.join(up) or 'nobody'}>"

    @classmethod
    def of(cls, box: BoxFacts) -> Self:
        """Create the transport for a box, loading its key file.

        *Errors*: :class:`BadRequest` for invalid peers or an unusable key file.
        """
        settings = box.settings if isinstance(box.settings, ZmqSettings) else ZmqSettings()
        return cls(box.name, _load_key(box, settings), box.peers, settings)

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Prepare a config reload: read the key file again, and validate the new list of peers, ``box.peers``.

        Return a function that applies the new key and peers. That function cannot fail.

        Other settings are not reloaded. This method reads a file and may run in a worker thread; call the returned
        function in trio's thread.

        *Errors*: :class:`BadRequest`.
        """
        key = _load_key(box, self.settings)
        valid = self._validate(box.peers, key or self._key)
        return lambda: self._adopt(valid, key)

    @property
    def _listening(self) -> Endpoint | None:
        return self._serving.listening if self._serving is not None else None

    @property
    def peers(self) -> tuple[Peer, ...]:
        return tuple(state.peer for state in self._book)

    def reaches(self, node: str) -> bool:
        """Return whether ``node`` is one of the peers. No I/O."""
        return self._book.find(node) is not None

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        """Send a request to a peer and return its answer.

        If the peer is not connected, the request fails at once. The exception is a connection attempt in progress: the
        request waits up to ``GRACE_S`` seconds for it, and fails if there is still no connection.

        :param deadline_s: how many seconds from now to wait for the answer.

        *Errors*: :class:`NotSentError` if it was not sent: unknown node, no connection, no time left, or too large.
        :class:`BusyError` (code ``busy``) if too many requests are in progress, here or at the peer.
        :class:`OutcomeUnknownError` if it was sent but no answer came in time, or the connection closed.
        *Cancellation*: the answer is dropped.
        """
        state = self._book.find(node)
        if state is None:
            raise NotSentError(f"no link to {node}: it is not one of this node's {len(self._book)} peers")
        await trio.lowlevel.checkpoint_if_cancelled()
        deadline = trio.current_time() + deadline_s
        try:
            state.enter()
            try:
                return await self._ask(state, request, deadline, deadline_s)
            finally:
                state.in_flight -= 1
        except NotSentError:
            state.counts.not_sent += 1
            await trio.lowlevel.cancel_shielded_checkpoint()  # let other tasks run if the caller retries in a loop
            raise
        except OutcomeUnknownError:
            state.counts.unknown += 1
            raise

    async def _ask(self, state: ZmqPeer, request: bytes, deadline: float, deadline_s: float) -> bytes:
        """Send a request and wait for its answer. *Errors*: NotSentError, OutcomeUnknownError."""
        if len(request) > frames.MAX_BODY_BYTES:
            raise NotSentError(
                f"the request is too large for a link: {len(request)} bytes (limit: {frames.MAX_BODY_BYTES})"
            )
        if self._serving is None:
            raise NotSentError(f"{state.name} is not connected: the zmq transport is not running; nothing was sent")
        if deadline <= trio.current_time():
            raise NotSentError(f"timed out before contacting {state.name}; nothing was sent")
        link, pending = await self._send(state, request, deadline)
        try:
            with trio.move_on_at(deadline):
                await pending.done.wait()
        finally:
            link.forget(pending)
        if pending.error is not None:
            raise pending.error
        if pending.answer is None:
            raise OutcomeUnknownError(
                f"{state.name} did not answer within {round(deadline_s, 1):g}s; the outcome is unknown"
            )
        return pending.answer

    async def _send(self, state: ZmqPeer, request: bytes, deadline: float) -> tuple[ZmqLink, PendingRequest]:
        """Send a request to a peer, and return the link that was used and the pending request.

        If the peer has two links, the older one is tried first. If it turns out to be closed, the other is used.

        *Errors*: NotSentError.
        """
        while True:
            link = await state.link(deadline)
            try:
                return link, link.ask(request)
            except NotSentError:
                if link.up or not state.links:
                    raise

    async def serve(self, inbound: Inbound) -> None:
        """Maintain the links and pass the peers' requests to ``inbound``, until cancelled. It may then be called again.

        *Errors*: :class:`SotbusError` if the listen address cannot be bound.
        *Cancellation*: peers get a BYE, pending requests have an unknown outcome, and request handlers are cancelled.
        This takes a fraction of a second, whatever the peers do.
        """
        if self._serving is not None:
            raise RuntimeError(f"{self!r} is already serving")
        context = new_context()
        try:
            await self._serve(context, inbound)
        finally:
            self._serving = None
            await end_context(context)

    async def _serve(self, context: zmq.Context[zmq.Socket[bytes]], inbound: Inbound) -> None:
        """Open the sockets and run the tasks that own them."""
        zap = Zap(context, lambda public: self._book.of_key(public) is not None, self._note_unknown_key)
        failure: SotbusError | None = None
        try:
            async with trio.open_nursery() as nursery:
                serving = Serving(
                    context, nursery, inbound, self.settings, self._key, self._max_in_flight, self._refused
                )
                try:
                    where = self.settings.listen
                    listener = Listener(serving, Endpoint.to_listen(where), self._book.of_key) if where else None
                except SotbusError as error:
                    failure = error  # raised below, so that the nursery does not wrap it in a group
                else:
                    self._begin(serving, zap, listener)
            if failure is not None:
                raise failure
        finally:
            for state in self._book:
                state.set_dialling(DialState.DOWN)
            zap.close()

    def _begin(self, serving: Serving, zap: Zap, listener: Listener | None) -> None:
        self._serving = serving
        serving.nursery.start_soon(zap.run)
        if listener is not None:
            serving.nursery.start_soon(keep_listening, serving, listener)
        for state in self._book:
            self._start(state)

    def _start(self, state: ZmqPeer) -> None:
        """Start dialling a peer if it has an address and the transport is running."""
        serving = self._serving
        if serving is None:
            return
        state.set_dialling(DialState.DOWN)
        if state.peer.address is not None:
            scope = serving.dial_scopes[state.peer.public_key] = trio.CancelScope()
            serving.nursery.start_soon(self._dial, serving, state, scope)

    async def _dial(self, serving: Serving, state: ZmqPeer, scope: trio.CancelScope) -> None:
        with scope:
            await keep_dialled(serving, state)

    def _end(self, state: ZmqPeer, kind: str, why: str, bye: Reason) -> None:
        """Close a peer's links at once and stop dialling it."""
        for link in state.links:
            link.close(kind, why, bye)
        if self._serving is not None:
            scope = self._serving.dial_scopes.pop(state.peer.public_key, None)
            if scope is not None:
                scope.cancel()
            state.set_dialling(DialState.DOWN)

    def _adopt(self, valid: tuple[Peer, ...], key: KeyPair | None) -> None:
        """Replace the list of peers with ``valid``, and this node's key pair with ``key`` unless that is None.

        New peers are dialled, removed ones are disconnected at once, and the others keep their connections. A new key
        reconnects every peer. If the list is empty, this node refuses every incoming connection.
        """
        self._logged_refusals.clear()
        gone, new = self._book.swap(valid)
        for state in gone:
            self._end(state, "removed", "it was removed from the peers file", Reason.REMOVED)
        if key is not None and (self._key is None or key.public != self._key.public or key.secret != self._key.secret):
            self._key = key
            self._switch_key(key, [state for state in self._book if state not in new])
        for state in new:
            self._start(state)

    def _switch_key(self, key: KeyPair, known: list[ZmqPeer]) -> None:
        """Switch this node to a new key pair: restart the listener, and reconnect to the peers in ``known``."""
        serving = self._serving
        if serving is None:
            return
        serving.key = key
        for state in known:
            self._end(state, "new key", "this node has a new key", Reason.STOPPING)
        serving.listener_scope.cancel()
        for state in known:
            self._start(state)

    def statistics(self) -> TransportStatistics:
        """Return a snapshot of the links. Call it in trio's thread."""
        now = trio.current_time()
        return TransportStatistics(
            node=self.name,
            serving=self._serving is not None,
            listening=None if self._listening is None else str(self._listening),
            refused=dict(self._refused),
            refused_keys=dict(self._refused_keys),
            peers=tuple(state.statistics(now) for state in self._book),
        )

    def _note_unknown_key(self, key: str, address: str) -> None:
        self._refused["unknown key"] += 1
        shown = fingerprint(key) if key else "none"
        self._refused_keys.pop(shown, None)
        self._refused_keys[shown] = address
        while len(self._refused_keys) > REFUSED_KEPT:
            del self._refused_keys[next(iter(self._refused_keys))]
        if (shown, address) in self._logged_refusals:
            return
        self._logged_refusals.append((shown, address))
        fields = {"event": "key refused", "key_fingerprint": shown, "address": address}
        log.warning("this key is not in the peers file", extra=fields)

    def _validate(self, peers: Iterable[Peer], key: KeyPair | None) -> tuple[Peer, ...]:
        valid = self._book.validate(peers, key)
        if valid and key is None:
            raise BadRequest("this node has peers but no key", hint=NEW_KEY_HINT)
        return valid


def _load_key(box: BoxFacts, settings: ZmqSettings) -> KeyPair | None:
    """Load this node's key pair from its key file.

    Return None if the file is missing and the node needs no key, because it has no peers and does not listen.

    *Errors*: KeyFileError.
    """
    needed = bool(box.peers or settings.listen)
    try:
        os.lstat(box.key_file)
    except FileNotFoundError:
        if not needed:
            return None
    except OSError:  # load_key_pair() reports the problem
        pass
    return load_key_pair(box.key_file)
