"""The lines of the wire in a byte stream, read alike by client and node (docs/protocol.md)."""

from __future__ import annotations

PROTOCOLS = (3, 4)
"""The protocol versions of a hello. Ship of Tools 0.7 sends 4; the mail operations are the same in both."""

MAX_FRAME_BYTES = 1 << 20
"""Longest frame, 1 MiB. It is not specified whether the line feed counts: it does in what is sent, and does
not in what is received."""

MAX_BLOB_BYTES = 1 << 26
"""Most raw bytes after a frame, 64 MiB; the sot-comm specification sets no bound."""


class LineError(ValueError):
    """A line is not a frame, so that nothing after it can be read either."""


class FrameLines:
    """Splits a byte stream into lines, without the raw bytes that follow some of them. No I/O.

    Feed what came, then take lines with :meth:`next` until it returns None; after each, :meth:`skip` its raw bytes.
    """

    __slots__ = ("_buffer", "_searched", "_skip", "max_bytes")

    def __init__(self, max_bytes: int = MAX_FRAME_BYTES) -> None:
        self.max_bytes = max_bytes
        self._buffer = bytearray()
        self._searched = 0
        self._skip = 0

    @property
    def unfinished(self) -> bool:
        """Whether only part of a line or its raw bytes has come."""
        return bool(self._buffer or self._skip)

    def feed(self, data: bytes) -> None:
        """Take a piece of any size; no more than one piece and one line is ever held."""
        if self._skip:
            passed = min(self._skip, len(data))
            self._skip -= passed
            data = data[passed:]
        self._buffer += data

    def next(self) -> bytes | None:
        """The next whole line without its line feed, or None. *Errors*: :class:`LineError` for one that is too long."""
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
        """Skip the next ``count`` bytes, also those that are still to come."""
        here = min(count, len(self._buffer))
        del self._buffer[:here]
        self._skip = count - here


def blob_bytes(payload: object) -> int:
    """How many raw bytes follow a frame with this payload. *Errors*: :class:`LineError` for an invalid length."""
    blob = payload.get("blob") if isinstance(payload, dict) else None
    if not isinstance(blob, dict) or "len" not in blob:
        return 0
    size = blob["len"]
    if type(size) is not int or not 0 <= size <= MAX_BLOB_BYTES:
        raise LineError(f"blob.len must be an integer from 0 to {MAX_BLOB_BYTES}")
    return size
