"""One authenticated connection to a peer: requests both ways, their answers, and heartbeats.

A link has no socket: it sends frames with a function, and its owner passes on what comes.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable

import trio
import zmq

from sotbus.api import Inbound, NotSentError, OutcomeUnknownError
from sotbus_zmq import frames
from sotbus_zmq.frames import Frame, Kind, MalformedError, Reason
from sotbus_zmq.statistics import Counts

log = logging.getLogger("sotbus.zmq")

ANSWERING_PER_REQUEST = 4
"""Most requests of a peer that are answered at a time, as a multiple of those it may have in flight: some are still
under way here after their deadline. More are refused."""

MEASURE_EVERY = 5
"""Heartbeats after which a round trip is measured again, also while the peer sends of its own accord."""


class BusyError(NotSentError):
    """Too much is under way with the peer; nothing was sent, or the peer has not read it."""

    code = "busy"


class Pending:
    """A request that waits: ``done`` is set once it has an answer or an error."""

    __slots__ = ("answer", "done", "error", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self.done = trio.Event()
        self.answer: bytes | None = None
        self.error: NotSentError | OutcomeUnknownError | None = None


class Answering:
    """How many requests of one peer are being answered, over all its connections, ended ones included."""

    __slots__ = ("most", "now")

    def __init__(self, most: int) -> None:
        self.now = 0
        self.most = most


class Link:
    """A connection on which both ends have sent their hello.

    :param peer: the node's name, as its key proves it.
    :param way: ``dialled`` or ``accepted``.
    :param send: sends a frame, or raises: ``zmq.Again`` where the queue is full, another ``zmq.ZMQError`` where the
        connection has ended; the link's owner then closes the link, once the peer's last frames are read.
    :param inbound: answers requests.
    :param nursery: runs the answering, also after the link has ended.
    :param counts: the peer's.
    :param answering: the peer's.
    :param closed: called once, when the link has ended; ``kind`` and ``why`` say why, ``bye`` what to send to the peer.
    """

    def __init__(
        self,
        peer: str,
        way: str,
        send: Callable[[bytes], None],
        inbound: Inbound,
        nursery: trio.Nursery,
        counts: Counts,
        answering: Answering,
        closed: Callable[[Link], None],
    ) -> None:
        self.peer = peer
        self.way = way
        self.ended = trio.Event()
        self.kind = ""
        self.why = ""
        self.bye: Reason | None = None
        self.peer_stopped = False
        """The reason to send to the peer; None where it gets none."""
        self.since = self.heard = trio.current_time()
        self._send = send
        self._inbound = inbound
        self._nursery = nursery
        self._counts = counts
        self._answering = answering
        self._closed = closed
        self._pending: dict[int, Pending] = {}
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

    def ask(self, body: bytes) -> Pending:
        """Send a request; its answer is put into what is returned, which the caller gives to :meth:`forget` at the end.

        *Errors*: NotSentError, BusyError where the connection's queue is full.
        """
        self._number += 1
        pending = Pending(self._number)
        self._pending[pending.number] = pending
        try:
            self._put(Kind.REQUEST, pending.number, body)
        except zmq.Again:
            self.forget(pending)
            raise BusyError(f"the send buffer for {self.peer} is full; nothing was sent") from None
        except zmq.ZMQError:
            self.forget(pending)
            raise NotSentError(f"the connection to {self.peer} is closed; nothing was sent") from None
        self._counts.asked += 1
        return pending

    def forget(self, pending: Pending) -> None:
        """Drop a request, whose answer then counts as late."""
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
        """End the link because of what the peer sent."""
        self._counts.malformed += 1
        self.close("malformed", f"it sent {what}", Reason.MALFORMED)

    def _take(self, frame: Frame) -> None:
        if frame.kind is Kind.ANSWER:
            self._settle(frame.number, answer=frame.body)
        elif frame.kind is Kind.REQUEST:
            self._answer_or_refuse(frame)
        elif frame.kind is Kind.PING:
            self._try_put(Kind.PONG, frame.number)
            if self.heard - self._pinged >= self._measure_after_s:
                self.probe()  # a little early, while the peer is awake
        elif frame.kind is Kind.PONG:
            sent = self._pings.pop(frame.number, None)
            if sent is not None:
                self._counts.note_round_trip(self.heard - sent)
        elif frame.kind is Kind.REFUSED:
            busy = BusyError(f"{self.peer} has too many requests in progress and did not read this one")
            self._settle(frame.number, error=busy)
        elif frame.kind is Kind.LOST:
            lost = OutcomeUnknownError(
                f"{self.peer} received the request but failed to respond; the outcome is unknown"
            )
            self._settle(frame.number, error=lost)
        elif frame.kind is Kind.BYE:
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

    def _answer_or_refuse(self, frame: Frame) -> None:
        if self._answering.now >= self._answering.most:
            self._counts.refused += 1
            self._try_put(Kind.REFUSED, frame.number)
            return
        self._counts.taken += 1
        self._answering.now += 1
        self._nursery.start_soon(self._answer, frame.number, frame.body)

    async def _answer(self, number: int, request: bytes) -> None:
        """Have a request answered, and send the answer if the connection is still up."""
        try:
            answer = await self._inbound.answer(self.peer, request)
        except Exception as error:
            # One request that cannot be answered must not end the links to all peers; its text may quote the request.
            log.error("failed to handle a request from %s: %s", self.peer, type(error).__name__)
            log.debug("failed to handle a request from %s", self.peer, exc_info=error)
            self._try_put(Kind.LOST, number)
            return
        finally:
            self._answering.now -= 1
        if len(answer) > frames.MAX_BODY_BYTES:
            log.error("dropped an oversized response to %s (%d bytes)", self.peer, len(answer))
            self._try_put(Kind.LOST, number)
        else:
            self._try_put(Kind.ANSWER, number, answer)

    def _put(self, kind: Kind, number: int, body: bytes = b"") -> None:
        data = frames.encode(kind, number, body)
        self._send(data)
        self._counts.bytes_out += len(data)

    def _try_put(self, kind: Kind, number: int, body: bytes = b"") -> None:
        """Send a frame, or end the link where the queue is full: the peer asks and does not read."""
        if not self.up:
            return
        try:
            self._put(kind, number, body)
        except zmq.Again:
            self.close("not reading", "it is not reading from the connection", Reason.SILENT)
        except zmq.ZMQError:
            pass  # the connection's owner ends the link

    def probe(self) -> None:
        """Send a ping, which also shows whether the connection still is in the socket."""
        self._number += 1
        self._pings[self._number] = self._pinged = trio.current_time()
        self._try_put(Kind.PING, self._number)

    def check(self, now: float, dead_after_s: float, *, stood_still: bool) -> bool:
        """End the link if nothing came for ``dead_after_s`` seconds; returns whether it is up.

        :param stood_still: this process did not run for a while, which does not count as the peer's silence.
        """
        if stood_still:
            self.heard = now
        if now >= self.heard + dead_after_s:
            self.close("silent", f"no response for {dead_after_s:g}s", Reason.SILENT)
        if self._pings:
            self._pings = {number: at for number, at in self._pings.items() if at > now - dead_after_s}
        return self.up

    async def beat(self, heartbeat_s: float, dead_after_s: float) -> None:
        """Ping the peer when nothing came for ``heartbeat_s`` seconds, and end the link when nothing came for
        ``dead_after_s``.

        A peer's ping counts too, so that one of two ends pings; each does now and then, to measure the round trip. Time
        in which this process did not run (it was stopped, its machine slept) does not count.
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
        """End the link: requests that wait have an unknown outcome. Does nothing the second time.

        :param kind: as the statistics count it.
        :param why: in words, about the peer as "it".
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
