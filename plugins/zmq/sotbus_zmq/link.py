"""One authenticated connection to a peer: requests in both directions, their answers, and heartbeats.

A link has no socket. Its owner (the dialler or the listener) gives it a send function and passes it incoming frames.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

import trio
import zmq

from sotbus.api import Inbound, NotSentError, OutcomeUnknownError
from sotbus_zmq import frames
from sotbus_zmq.frames import FrameKind, LinkFrame, MalformedError, Reason
from sotbus_zmq.statistics import Counts

log = logging.getLogger("sotbus.zmq")

ANSWERING_PER_REQUEST = 4
"""Limit on the requests from one peer that this node handles at once, as a multiple of ``max_in_flight``.

Further requests are refused. The factor is above 1 because this node may still be handling a request after the peer has
timed out and sent another.
"""

MEASURE_EVERY = 5
"""Number of heartbeat intervals between two measurements of the round-trip time.

The ping that measures it is sent even if the peer's other traffic already shows that the peer is alive.
"""


class BusyError(NotSentError):
    """The error for a request that was rejected because too many requests to the peer are in progress.

    The request was not sent, or the peer did not read it.
    """

    code = "busy"


class ZmqWay(StrEnum):
    """Whether this node has dialled a link, or accepted it."""

    DIALLED = "dialled"
    ACCEPTED = "accepted"


@dataclass(eq=False, slots=True)
class PendingRequest:
    """A request that awaits its answer. The event ``done`` is set when ``answer`` or ``error`` has a value."""

    number: int
    done: trio.Event = field(default_factory=trio.Event)
    answer: bytes | None = None
    error: NotSentError | OutcomeUnknownError | None = None


@dataclass(eq=False, slots=True)
class Answering:
    """A counter of the requests from one peer that this node is handling, with its limit.

    All connections to the peer share the counter, because a request's handler can outlive its connection.
    """

    most: int
    now: int = 0


class ZmqLink:
    """An established connection to a peer node: the opening HELLO and WELCOME frames have been exchanged.

    :param peer: the name of the node, authenticated by its key.
    :param way: ``dialled`` or ``accepted``.
    :param send: sends a frame. It raises ``zmq.Again`` if the queue is full, and another ``zmq.ZMQError`` if the
        connection has ended; the dialler or listener that owns the socket then reads the peer's last frames and closes
        the link.
    :param inbound: handles the peer's requests.
    :param nursery: runs the request handlers, which may outlive the link.
    :param counts: the peer's statistics, shared by all its links.
    :param answering: the count of the peer's requests being handled, shared by all its links.
    :param closed: called once when the link has ended. The link's attributes ``kind`` and ``why`` then give the cause,
        and its attribute ``bye`` gives the reason to send to the peer.
    """

    def __init__(
        self,
        peer: str,
        way: ZmqWay,
        send: Callable[[bytes], None],
        inbound: Inbound,
        nursery: trio.Nursery,
        counts: Counts,
        answering: Answering,
        closed: Callable[[ZmqLink], None],
    ) -> None:
        self.peer = peer
        self.way = way
        self.ended = trio.Event()
        self.kind = ""
        self.why = ""
        self.bye: Reason | None = None
        """The reason to send to the peer in a BYE; None to send no BYE."""
        self.peer_stopped = False
        """Whether the peer's BYE said that its node is stopping."""
        self.since = self.heard = trio.current_time()
        self._send = send
        self._inbound = inbound
        self._nursery = nursery
        self._counts = counts
        self._answering = answering
        self._closed = closed
        self._pending: dict[int, PendingRequest] = {}
        self._pings: dict[int, float] = {}
        self._pinged = self.since
        self._measure_after_s = math.inf
        self._number = 0

    def __repr__(self) -> str:
        state = self.why if self.ended.is_set() else f"up, {len(self._pending)} in flight"
        return f"<Link {self.way} with {self.peer}: {state}>"

    @property
    def up(self) -> bool:
        return not self.ended.is_set()

    def ask(self, body: bytes) -> PendingRequest:
        """Send a request, and return the object that will receive its answer.

        The caller must pass that object to :meth:`forget` when it stops waiting.

        *Errors*: NotSentError; BusyError if the connection's queue is full.
        """
        self._number += 1
        pending = PendingRequest(self._number)
        self._pending[pending.number] = pending
        try:
            self._put(FrameKind.REQUEST, pending.number, body)
        except zmq.Again:
            self.forget(pending)
            raise BusyError(f"the send buffer for {self.peer} is full; nothing was sent") from None
        except zmq.ZMQError:
            self.forget(pending)
            raise NotSentError(f"the connection to {self.peer} is closed; nothing was sent") from None
        self._counts.asked += 1
        return pending

    def forget(self, pending: PendingRequest) -> None:
        """Stop waiting for a request. If its answer still arrives, it is counted as late."""
        self._pending.pop(pending.number, None)

    def receive(self, data: bytes) -> None:
        """Handle bytes from the connection. Never raises: a malformed frame ends the link."""
        self.heard = trio.current_time()
        self._counts.bytes_in += len(data)
        try:
            self._take(frames.decode(data))
        except MalformedError as error:
            self.malformed(str(error))

    def malformed(self, what: str) -> None:
        """Close the link because the peer sent invalid data, which ``what`` describes."""
        self._counts.malformed += 1
        self.close("malformed", f"it sent {what}", Reason.MALFORMED)

    def _take(self, frame: LinkFrame) -> None:
        if frame.kind is FrameKind.ANSWER:
            self._settle(frame.number, answer=frame.body)
        elif frame.kind is FrameKind.REQUEST:
            self._answer_or_refuse(frame)
        elif frame.kind is FrameKind.PING:
            self._try_put(FrameKind.PONG, frame.number)
            if self.heard - self._pinged >= self._measure_after_s:
                self.probe()  # measure a little early, while the peer's process is awake anyway
        elif frame.kind is FrameKind.PONG:
            sent = self._pings.pop(frame.number, None)
            if sent is not None:
                self._counts.note_round_trip(self.heard - sent)
        elif frame.kind is FrameKind.REFUSED:
            busy = BusyError(f"{self.peer} has too many requests in progress and did not read this one")
            self._settle(frame.number, error=busy)
        elif frame.kind is FrameKind.LOST:
            lost = OutcomeUnknownError(
                f"{self.peer} received the request but failed to respond; the outcome is unknown"
            )
            self._settle(frame.number, error=lost)
        elif frame.kind is FrameKind.BYE:
            self.peer_stopped = frame.number == Reason.STOPPING
            self.close("bye", f"it disconnected: {frames.reason_words(frame.number)}")
        else:
            raise MalformedError(f"an unexpected {frame.kind.name} frame")

    def _settle(
        self, number: int, *, answer: bytes | None = None, error: NotSentError | OutcomeUnknownError | None = None
    ) -> None:
        pending = self._pending.pop(number, None)
        if pending is None:
            if not 0 < number <= self._number:
                raise MalformedError("a response to an unknown request")
            self._counts.late += 1
            return
        if answer is not None:
            self._counts.answered += 1
        pending.answer, pending.error = answer, error
        pending.done.set()

    def _answer_or_refuse(self, frame: LinkFrame) -> None:
        if self._answering.now >= self._answering.most:
            self._counts.refused += 1
            self._try_put(FrameKind.REFUSED, frame.number)
            return
        self._counts.taken += 1
        self._answering.now += 1
        self._nursery.start_soon(self._answer, frame.number, frame.body)

    async def _answer(self, number: int, request: bytes) -> None:
        """Pass a request to the node, and send its answer if the connection is still up."""
        try:
            answer = await self._inbound.answer(self.peer, request)
        except Exception as error:
            # A failing request must not end all links. Log only the type: the error's text may quote the request.
            log.error("failed to handle a request from %s: %s", self.peer, type(error).__name__)
            log.debug("failed to handle a request from %s", self.peer, exc_info=error)
            self._try_put(FrameKind.LOST, number)
            return
        finally:
            self._answering.now -= 1
        if len(answer) > frames.MAX_BODY_BYTES:
            log.error("dropped an oversized response to %s (%d bytes)", self.peer, len(answer))
            self._try_put(FrameKind.LOST, number)
        else:
            self._try_put(FrameKind.ANSWER, number, answer)

    def _put(self, kind: FrameKind, number: int, body: bytes = b"") -> None:
        data = frames.encode(kind, number, body)
        self._send(data)
        self._counts.bytes_out += len(data)

    def _try_put(self, kind: FrameKind, number: int, body: bytes = b"") -> None:
        """Send a frame, or drop it if the link is down.

        If the send queue is full, the peer is not reading, so the link is closed.
        """
        if not self.up:
            return
        try:
            self._put(kind, number, body)
        except zmq.Again:
            self.close("not reading", "it is not reading from the connection", Reason.SILENT)
        except zmq.ZMQError:
            pass  # the connection's owner ends the link

    def probe(self) -> None:
        """Send a ping to the peer. If libzmq has dropped the connection, the send fails and so reveals the loss."""
        self._number += 1
        self._pings[self._number] = self._pinged = trio.current_time()
        self._try_put(FrameKind.PING, self._number)

    def check(self, now: float, dead_after_s: float, *, stood_still: bool) -> bool:
        """Close the link if the peer has been silent for ``dead_after_s`` seconds. Return whether the link is up.

        :param stood_still: true if this process was suspended since the last check. It could not hear the peer
            meanwhile, so the silence is counted again from ``now``.
        """
        if stood_still:
            self.heard = now
        if now >= self.heard + dead_after_s:
            self.close("silent", f"no response for {dead_after_s:g}s", Reason.SILENT)
        if self._pings:
            self._pings = {number: at for number, at in self._pings.items() if at > now - dead_after_s}
        return self.up

    async def beat(self, heartbeat_s: float, dead_after_s: float) -> None:
        """Ping the peer after ``heartbeat_s`` seconds of silence, and close the link after ``dead_after_s``.

        The peer's pings count as traffic, so usually only one end pings; both do occasionally, to measure the round
        trip. Time during which this process was stopped or its machine slept does not count as silence.
        """
        self._measure_after_s = (MEASURE_EVERY - 1) * heartbeat_s

        def ping_at() -> float:
            measure_at = self._pinged + MEASURE_EVERY * heartbeat_s
            return max(self._pinged + heartbeat_s, min(self.heard + heartbeat_s, measure_at))

        while self.up:
            due = min(ping_at(), self.heard + dead_after_s)
            with trio.move_on_at(due):
                await self.ended.wait()
                return
            now = trio.current_time()
            if self.check(now, dead_after_s, stood_still=now - due > heartbeat_s) and now >= ping_at():
                self.probe()

    def close(self, kind: str, why: str, bye: Reason | None = None) -> None:
        """Close the link. A second call does nothing.

        Requests that still await an answer fail, with an error which says that the peer may have acted on them.

        :param kind: the category under which the statistics count the cause.
        :param why: the cause as text for the user. It calls the peer "it", as in "it is not reading from the
            connection".
        :param bye: the reason to send to the peer.
        """
        if self.ended.is_set():
            return
        self.kind, self.why, self.bye = kind, why, bye
        self.ended.set()
        for pending in self._pending.values():
            pending.error = OutcomeUnknownError(
                f"the connection to {self.peer} closed before it responded ({why}); the outcome is unknown"
            )
            pending.done.set()
        self._pending.clear()
        self._closed(self)
