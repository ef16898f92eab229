"""Writes whole frames to one client, one at a time."""

from __future__ import annotations

import math
import threading
from typing import TYPE_CHECKING, Any

import trio

from sotbus.wire.frames import FrameError

if TYPE_CHECKING:
    from sotbus.node.sockets.unix_stream import UnixStream
    from sotbus.wire.frames import Frame


class Response:
    """The response to one request, which is written once: from another thread, or by the request's task.

    :meth:`FrameWriter.respond_now` has ``begun`` to write it; once it is ``closed``, only the task may.
    """

    __slots__ = ("begun", "closed", "request")

    def __init__(self, request: Frame) -> None:
        self.request = request
        self.begun = self.closed = False

    def encoded(self, payload: dict[str, Any]) -> bytes:
        try:
            return self.request.response(payload)
        except FrameError as error:
            return self.request.refuse(str(error), "too_large")


class FrameWriter:
    """The writing end of a connection. A task first acquires ``room``, and :meth:`write` releases it.

    ``torn`` says that a frame was cut off, so that the connection has to end; ``writes_since`` is when the write of a
    task began, by trio's clock.
    """

    def __init__(self, stream: UnixStream) -> None:
        self.room = trio.Semaphore(1)  # cheaper than a Lock, which notes its task
        self.torn = False
        self.writes_since = math.inf
        self._stream = stream
        self._mutex = threading.Lock()  # held for one copy into the socket's buffer at most, never while one waits
        self._task_writes = False
        self._rest = b""

    @property
    def has_rest(self) -> bool:
        """Whether :meth:`respond_now` has left part of a frame for :meth:`write`."""
        return bool(self._rest)

    async def write(self, data: bytes) -> None:
        """Write one whole frame, or none for ``b""``, after what :meth:`respond_now` has left.

        *Errors*: as of :meth:`UnixStream.send_all`.
        *Cancellation*: as in the case of an error, part of the frame may be written, and nothing follows it.
        """
        try:
            if self.torn or not (data or self._rest):
                return
            self.writes_since = trio.current_time()
            with self._mutex:
                self._task_writes = True
                data, self._rest = self._rest + data, b""
            await self._stream.send_all(data)
            self._task_writes = False
        except BaseException:
            self.torn = True
            raise
        finally:
            self.writes_since = math.inf
            self.room.release()

    def respond_now(self, response: Response, payload: dict[str, Any]) -> None:
        """From any thread: write a response as far as the socket takes it at once.

        Nothing is written while a task writes, or after a frame that was cut off. The request's task does it then.
        """
        data = response.encoded(payload)
        with self._mutex:
            if not (response.begun or response.closed or self._task_writes or self._rest):
                sent = self._stream.send_now(data)
                response.begun = sent > 0
                self._rest = data[sent:] if sent else b""

    def close(self, response: Response) -> bool:
        """Leave a response to the request's task; returns whether :meth:`respond_now` has begun it.

        No thread uses the socket for it after that, so that the socket may be closed.
        """
        with self._mutex:
            response.closed = True
            return response.begun
