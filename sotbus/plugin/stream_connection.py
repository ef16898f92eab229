"""One connection between two nodes over a byte stream: the greeting, numbered requests, and heartbeats."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

import trio

from sotbus.errors import SotbusError
from sotbus.machine.text import seconds
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.wire.frames import JSONError, parse_json
from sotbus.wire.stream_frames import PREAMBLE, StreamDecoder, StreamFrame, StreamFrameKind, encode

STREAM_ERRORS = (SotbusError, OSError, trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions with which opening or using a stream may fail."""

MAX_UNANSWERED = 1024
"""Maximum number of a peer's requests whose responses are not yet written. A correct peer stays far below it."""

MIN_HEARTBEAT_S = 0.01

GOODBYE_S = 1.0
"""Timeout for writing the last responses and the reason for closing, in seconds."""

MAX_REASON = 500
"""Maximum length of a peer's reason for closing, in characters."""


class Greeting(NamedTuple):
    """An end's first frame: its node's name, the name that it expects, and how often it wants to hear from it."""

    node: str
    to: str
    heartbeat_s: float


@dataclass(eq=False)
class _Queued:
    """A frame that waits to be written and, for a request, its response."""

    data: bytes
    is_sent: bool = False
    response: bytes | None = None
    done: trio.Event = field(default_factory=trio.Event)


class StreamConnection:
    """A connection that carries requests in both directions. Trio thread only.

    One task does all writing, so a cancelled request never leaves a partial frame on the stream.

    Use it as an async context manager. Leaving it tells the peer ``why``, and closes the stream.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.why = "the node stopped"
        self._stream = stream
        self._decoder = StreamDecoder()
        self._numbers = count(1)
        self._requests: dict[int, _Queued] = {}
        self._queue: deque[_Queued] = deque()
        self._queued = trio.Event()
        self._scope = trio.CancelScope()
        self._preamble = PREAMBLE
        self._is_torn = False
        self._unanswered = 0
        self._failure: Exception | None = None

    async def __aenter__(self) -> StreamConnection:
        return self

    async def __aexit__(self, *_: object) -> None:
        responses = [queued.data for queued in self._queue if queued.data[0] == StreamFrameKind.RESPONSE]
        self._queue.clear()
        for request in self._requests.values():
            request.done.set()
        if not self._is_torn:
            with trio.move_on_after(GOODBYE_S, shield=True), suppress(*STREAM_ERRORS):
                await self._write(
                    b"".join([*responses, encode(StreamFrameKind.GOODBYE, 0, self.why.encode(errors="replace"))])
                )
        with trio.move_on_after(GOODBYE_S, shield=True):
            await self._stream.aclose()

    async def greet(self, greeting: Greeting) -> None:
        """Send this end's greeting. *Errors*: ``STREAM_ERRORS``."""
        await self._write(encode(StreamFrameKind.HELLO, 0, json.dumps(greeting._asdict()).encode()))

    async def read_greeting(self) -> Greeting:
        """Wait for the other end's greeting. *Errors*: ``STREAM_ERRORS``."""
        frame = await self._read()
        with suppress(JSONError):
            match parse_json(frame.payload):
                case {"node": str(node), "to": str(to), "heartbeat_s": int() | float() as heartbeat_s}:
                    if frame.kind == StreamFrameKind.HELLO:
                        return Greeting(node, to, max(heartbeat_s, MIN_HEARTBEAT_S))
        raise SotbusError("the other end sent an invalid greeting")

    async def run(self, handle: Callable[[int, bytes], object], heartbeat_s: float, dead_after_s: float) -> None:
        """Carry frames until the connection ends, and raise the reason: one of ``STREAM_ERRORS``.

        :param handle: called with each request's number and payload; it must lead to one call of :meth:`respond`.
        :param heartbeat_s: write a heartbeat after this long without writing.
        :param dead_after_s: end the connection after this long without reading.
        """
        with self._scope:
            async with trio.open_nursery() as tasks:
                tasks.start_soon(self._write_frames, heartbeat_s)
                try:
                    while True:
                        self._take(await self._read(dead_after_s), handle)
                except STREAM_ERRORS as error:
                    self.end(error)
        assert self._failure is not None
        raise self._failure

    def end(self, failure: Exception) -> None:
        """Make :meth:`run` raise ``failure``, unless it is already ending."""
        if self._failure is None:
            self._failure, self.why = failure, str(failure)
            self._scope.cancel()

    async def request(self, peer: str, payload: bytes, deadline_s: float) -> bytes:
        """Send a request and return its response. *Errors*: NotSentError, OutcomeUnknownError."""
        number = next(self._numbers)
        request = self._requests[number] = self._put(encode(StreamFrameKind.REQUEST, number, payload))
        try:
            with trio.move_on_after(deadline_s):
                await request.done.wait()
        finally:
            del self._requests[number]
            if not request.is_sent and request in self._queue:
                self._queue.remove(request)
        if request.response is not None:
            return request.response
        if request.done.is_set():
            problem = f"the link to {peer} was lost ({self.why})"
        else:
            problem = f"{peer} did not answer within {seconds(deadline_s)}"
        if request.is_sent:
            raise OutcomeUnknownError(f"{problem}; the outcome is unknown")
        raise NotSentError(f"{problem}; nothing was sent")

    def respond(self, number: int, payload: bytes) -> None:
        """Queue the response to a peer's request. It is dropped if the connection has ended."""
        self._put(encode(StreamFrameKind.RESPONSE, number, payload))

    def _put(self, data: bytes) -> _Queued:
        self._queue.append(queued := _Queued(data))
        self._queued.set()
        return queued

    def _take(self, frame: StreamFrame, handle: Callable[[int, bytes], object]) -> None:
        if frame.kind == StreamFrameKind.REQUEST:
            self._unanswered += 1
            if self._unanswered > MAX_UNANSWERED:
                raise SotbusError("the other end sends requests without reading the responses")
            handle(frame.number, frame.payload)
        elif frame.kind == StreamFrameKind.RESPONSE and (request := self._requests.get(frame.number)) is not None:
            request.response = frame.payload
            request.done.set()

    async def _read(self, dead_after_s: float = float("inf")) -> StreamFrame:
        try:
            while (frame := self._decoder.next()) is None:
                with trio.fail_after(dead_after_s):
                    data = await self._stream.receive_some()
                if not data:
                    raise SotbusError("the connection was closed")
                self._decoder.feed(data)
        except trio.TooSlowError:
            raise SotbusError(f"no heartbeat for {seconds(dead_after_s)}") from None
        except ValueError as error:
            raise SotbusError(f"the stream is corrupt ({error}); does another program write to it?") from None
        if frame.kind == StreamFrameKind.GOODBYE:
            raise SotbusError(f"closed by the other end: {frame.payload.decode(errors='replace')[:MAX_REASON]}")
        return frame

    async def _write_frames(self, heartbeat_s: float) -> None:
        # The reader reports a broken stream: it sees the peer's last frames and its reason for closing.
        with suppress(*STREAM_ERRORS):
            while True:
                if not self._queue:
                    self._queued = trio.Event()
                    with trio.move_on_after(heartbeat_s):
                        await self._queued.wait()
                await trio.lowlevel.checkpoint_if_cancelled()
                batch, self._queue = self._queue, deque()
                for queued in batch:
                    queued.is_sent = True
                    self._unanswered -= queued.data[0] == StreamFrameKind.RESPONSE
                await self._write(b"".join(queued.data for queued in batch) or encode(StreamFrameKind.HEARTBEAT))

    async def _write(self, data: bytes) -> None:
        data, self._preamble, self._is_torn = self._preamble + data, b"", True
        await self._stream.send_all(data)
        self._is_torn = False
