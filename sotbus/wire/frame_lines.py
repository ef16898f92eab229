"""Line framing of the socket protocol, shared by the client and the node (docs/protocol.md)."""

from __future__ import annotations

PROTOCOLS = (3, 4)
"""The protocol versions that a client may give in its opening ``hello`` request.

Ship of Tools 0.7, another program that uses the protocol, sends 4. The mail operations are the same in both versions.
"""

MAX_FRAME_BYTES = 1 << 20
"""Maximum size of a frame, 1 MiB. The specification does not say whether that includes the line feed, so it is counted
when sending and not when receiving.
"""

MAX_REQUEST_BYTES = 2 << 20
"""Maximum size of a request in sotbus's own protocols. It fits any text of the default size limit, although JSON writes
a control character in six bytes.
"""

MAX_RESPONSE_BYTES = 3 * MAX_REQUEST_BYTES
"""Maximum size of a response on ``agent.sock``. It fits any stored line as a string, whose escapes may double it."""

MAX_BLOB_BYTES = 1 << 26
"""Maximum size of the raw bytes (blob) after a frame, 64 MiB. The sot-comm specification sets no limit."""


class LineError(ValueError):
    """A line is not a valid frame, so the rest of the stream cannot be read either."""


class FrameLines:
    """A splitter that turns the bytes received from a socket into lines, one for each frame. It does no I/O.

    Pass received bytes to :meth:`feed`, then call :meth:`next` until it returns None. A line may announce raw bytes (a
    blob) that follow it; call :meth:`skip` to drop them.
    """

    __slots__ = ("_buffer", "_searched", "_skip", "max_bytes")

    def __init__(self, max_bytes: int = MAX_FRAME_BYTES) -> None:
        self.max_bytes = max_bytes
        self._buffer = bytearray()
        self._searched = 0
        self._skip = 0

    @property
    def unfinished(self) -> bool:
        """Whether a line, or the raw bytes that follow a line, has been received only in part."""
        return bool(self._buffer or self._skip)

    def feed(self, data: bytes) -> None:
        """Add received bytes, in a chunk of any size.

        If the caller takes all lines with :meth:`next` after each chunk, at most one chunk and one line are buffered.
        """
        if self._skip:
            passed = min(self._skip, len(data))
            self._skip -= passed
            data = data[passed:]
        self._buffer += data

    def next(self) -> bytes | None:
        """Return the next line without its line feed, or None if no complete line has arrived yet.

        *Errors*: :class:`LineError` if the line is too long.
        """
        if not self._buffer:
            return None
        end = self._buffer.find(b"\n", self._searched)
        if (len(self._buffer) if end < 0 else end) > self.max_bytes:
            raise LineError(f"longer than {self.max_bytes} bytes")
        if end < 0:
            self._searched = len(self._buffer)
            return None
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        self._searched = 0
        return line

    def skip(self, count: int) -> None:
        """Discard the next ``count`` bytes, including any that have not arrived yet."""
        here = min(count, len(self._buffer))
        del self._buffer[:here]
        self._skip = count - here


def blob_bytes(payload: object) -> int:
    """Return how many raw bytes follow a frame, as announced by its payload's ``blob.len``; 0 if there are none.

    *Errors*: :class:`LineError` if the length is invalid.
    """
    blob = payload.get("blob") if isinstance(payload, dict) else None
    if not isinstance(blob, dict) or "len" not in blob:
        return 0
    size = blob["len"]
    if type(size) is not int or not 0 <= size <= MAX_BLOB_BYTES:
        raise LineError(f"blob.len must be an integer from 0 to {MAX_BLOB_BYTES}")
    return size
