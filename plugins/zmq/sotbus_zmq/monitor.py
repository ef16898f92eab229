"""Interpretation of libzmq's socket monitor events (zmq_socket_monitor(3))."""

from __future__ import annotations

import errno
import struct
from typing import NamedTuple

import zmq

_EVENT = struct.Struct("=HI")

HANDSHAKE_FAILURES = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)
OF_DIALLER = (
    zmq.EVENT_CONNECTED | zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_CLOSED | zmq.EVENT_DISCONNECTED | HANDSHAKE_FAILURES
)
OF_LISTENER = zmq.EVENT_ACCEPTED | zmq.EVENT_ACCEPT_FAILED | zmq.EVENT_DISCONNECTED | HANDSHAKE_FAILURES


class MonitorEvent(NamedTuple):
    """A monitor event: its type, and a value that is a descriptor, an errno or a status, depending on the type."""

    event: int
    value: int


class ZmqFailure(NamedTuple):
    """A connection failure: its category in the statistics, and its description for the user.

    ``cause`` is its name among those that the node gives advice for (docs/plugins.md), or ``""``.
    """

    kind: str
    words: str
    cause: str = ""


NOBODY = ZmqFailure("nobody listens", "connection refused", "refused")
SILENCE = ZmqFailure("unreachable", "no answer from its host", "unreachable")
NO_ANSWER = ZmqFailure("no answer", "the handshake timed out")
WRONG_KEY = ZmqFailure(
    "wrong server key",
    "the handshake failed: its key probably differs from the one in the peers file, or another node has that port",
    "wrong-key",
)
NOT_ON_LIST = ZmqFailure(
    "not on its list", "the handshake failed: this node's key is not in its peers file", "key-refused"
)
NOT_CURVE = ZmqFailure(
    "not a CURVE link", "the handshake failed: the listener is not a sotbus node, or is not encrypted"
)
CLOSED = ZmqFailure("closed", "it closed the connection")


def read(parts: list[zmq.Frame]) -> MonitorEvent:
    """Decode a message from a monitor socket."""
    return MonitorEvent(*_EVENT.unpack(parts[0].bytes))


def dial_failure(event: MonitorEvent, *, connected: bool) -> ZmqFailure | None:
    """Return the dial failure that an event indicates, or None if it indicates none.

    :param connected: whether a TCP connection had been made. If not, any failure is ``NOBODY``: libzmq gives no errno.
    """
    if event.event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
        return NOT_ON_LIST
    if event.event == zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
        return NOT_CURVE
    if event.event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL:  # the value is an errno; EAGAIN means a timeout
        return NO_ANSWER if event.value == errno.EAGAIN else WRONG_KEY
    if event.event == zmq.EVENT_CLOSED and not connected:
        return NOBODY
    if event.event == zmq.EVENT_DISCONNECTED:
        return CLOSED
    return None


def refusal(event: MonitorEvent) -> str | None:
    """Return the statistics category for a monitor event that reports a refused connection; None for other events.

    A connection that was refused for an unknown key also gives None, because the authentication (ZAP) handler reports
    it to the transport.
    """
    if event.event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL:
        return "broken off"
    if event.event == zmq.EVENT_ACCEPT_FAILED:
        return "not accepted"
    if event.event != zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
        return None
    if event.value == zmq.PROTOCOL_ERROR_ZMTP_MECHANISM_MISMATCH:
        return "not a CURVE client"
    if event.value == zmq.PROTOCOL_ERROR_ZMTP_CRYPTOGRAPHIC:
        return "another server's key"
    return "not ZMTP"
