"""The frames that two nodes exchange over a byte stream (docs/protocol.md, "Links over a byte stream"). No I/O."""

from __future__ import annotations

import struct
import zlib
from enum import IntEnum
from typing import NamedTuple

from sotbus.wire.link_frames import MAX_BYTES

PREAMBLE = b"\nsotbus-stream 1\n"
"""The first bytes that each end writes. What precedes them, such as the output of a shell profile, is skipped."""

MAX_SKIPPED_BYTES = 1 << 20

HEADER = struct.Struct("!BQII")
"""A frame's kind, request number, payload length and payload CRC-32.

The checksum detects a program that writes into the stream, such as a background job of a shell profile.
"""


class StreamFrameKind(IntEnum):
    HELLO = 1
    REQUEST = 2
    RESPONSE = 3
    HEARTBEAT = 4
    GOODBYE = 5


class StreamFrame(NamedTuple):
    kind: int
    number: int
    payload: bytes


def encode(kind: StreamFrameKind, number: int = 0, payload: bytes = b"") -> bytes:
    """Encode one frame."""
    return HEADER.pack(kind, number, len(payload), zlib.crc32(payload)) + payload


class StreamDecoder:
    """An incremental parser of one direction of a stream."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._has_begun = False

    def feed(self, data: bytes | bytearray) -> None:
        self._buffer += data

    def next(self) -> StreamFrame | None:
        """Return the next frame, or None if it is incomplete. *Errors*: ValueError if the stream is corrupt."""
        buffer = self._buffer
        if not self._has_begun:
            if (start := buffer.find(PREAMBLE)) < 0:
                if len(buffer) > MAX_SKIPPED_BYTES:
                    raise ValueError(f"no greeting in the first {MAX_SKIPPED_BYTES} bytes")
                return None
            del buffer[: start + len(PREAMBLE)]
            self._has_begun = True
        if buffer and not StreamFrameKind.HELLO <= buffer[0] <= StreamFrameKind.GOODBYE:
            raise ValueError(f"unexpected data: {bytes(buffer[:40])!r}")
        if len(buffer) < HEADER.size:
            return None
        kind, number, length, checksum = HEADER.unpack_from(buffer)
        if length > MAX_BYTES:
            raise ValueError(f"a frame of {length} bytes")
        if len(buffer) < (end := HEADER.size + length):
            return None
        payload = bytes(buffer[HEADER.size : end])
        if zlib.crc32(payload) != checksum:
            raise ValueError("a frame with a wrong checksum")
        del buffer[:end]
        return StreamFrame(kind, number, payload)
