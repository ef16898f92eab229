"""The link protocol. Each frame is one ZeroMQ message part: a header of ten bytes, then the body.

    byte 0      protocol version, 1
    byte 1      kind
    bytes 2-9   number, big-endian: pairs a request with its answer and a ping with its pong; a BYE's reason; else 0
    then        the body, which only requests and answers have

The dialler's first frame is HELLO and the listener's is WELCOME; nothing else is sent before them. After that either
side may send a REQUEST, which gets one ANSWER, REFUSED (too many requests in progress; this one was not read) or LOST
(there will be no answer). PING is answered by PONG. BYE, the last frame, says why its sender closes the connection. The
version byte, HELLO and BYE are the same in every version, so that two versions can report a mismatch.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import NamedTuple

VERSION = 1

MAX_BODY_BYTES = (1 << 20) + (64 << 10)
"""Maximum size of a body: the largest sot-comm frame, plus room for an operation's envelope."""

_HEADER = struct.Struct("!BBQ")

MAX_FRAME_BYTES = _HEADER.size + MAX_BODY_BYTES


class FrameKind(IntEnum):
    """The type of a frame: byte 1 of its header."""

    HELLO = 1
    WELCOME = 2
    REQUEST = 3
    ANSWER = 4
    REFUSED = 5
    LOST = 6
    PING = 7
    PONG = 8
    BYE = 9


_KINDS = frozenset(FrameKind)

BODIES = frozenset([FrameKind.REQUEST, FrameKind.ANSWER])
"""The frame kinds that have a body. A BYE from another protocol version may have one too."""


class Reason(IntEnum):
    """The reason for closing a connection, sent as the number of a BYE frame."""

    STOPPING = 1
    REPLACED = 2
    REMOVED = 3
    VERSION = 4
    MALFORMED = 5
    SILENT = 6

    @property
    def words(self) -> str:
        """The reason as text for the user of the node that receives the BYE frame."""
        return _WORDS[self]


_WORDS = {
    Reason.STOPPING: "its node is stopping",
    Reason.REPLACED: "a newer connection with this node's key replaced this one (does another box use the same key?)",
    Reason.REMOVED: "this node's key was removed from its peers file",
    Reason.VERSION: f"incompatible link protocol (this node uses version {VERSION})",
    Reason.MALFORMED: "it could not parse a frame from this node",
    Reason.SILENT: "it timed out waiting for this node",
}


class LinkFrame(NamedTuple):
    """A decoded frame."""

    kind: FrameKind
    number: int
    body: bytes


class MalformedError(Exception):
    """The bytes are not a valid frame. The error's text never quotes them."""


class OtherVersionError(MalformedError):
    """A frame of another version of the protocol."""


def encode(kind: FrameKind, number: int = 0, body: bytes = b"") -> bytes:
    """Encode a frame."""
    return _HEADER.pack(VERSION, kind, number) + body


def decode(data: bytes) -> LinkFrame:
    """Decode a frame. *Errors*: MalformedError, OtherVersionError."""
    if len(data) < _HEADER.size:
        raise MalformedError(f"a truncated frame of {len(data)} bytes")
    if len(data) > MAX_FRAME_BYTES:
        raise MalformedError(f"an oversized frame of {len(data)} bytes (limit: {MAX_FRAME_BYTES})")
    version, kind, number = _HEADER.unpack_from(data)
    body = data[_HEADER.size :]
    if kind == FrameKind.BYE:
        return LinkFrame(FrameKind.BYE, number, body)
    if version != VERSION:
        raise OtherVersionError(f"a frame of version {version}")
    if kind not in _KINDS:
        raise MalformedError(f"a frame of unknown kind {kind}")
    if body and kind not in BODIES:
        raise MalformedError(f"a {FrameKind(kind).name} frame with a body")
    return LinkFrame(FrameKind(kind), number, body)


def reason_words(number: int) -> str:
    """Describe the reason code of a received BYE."""
    try:
        return Reason(number).words
    except ValueError:
        return f"unknown reason code {number}"
