"""One connection to a node's socket, which sends requests and reads responses (docs/protocol.md).

Each connection starts with a ``hello`` request, which names the client and its protocol version.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import time
from typing import TYPE_CHECKING, Any

from sotbus.errors import FILE_HINT, BadRequest, Busy, NeedsNode, Refused, SotbusError, TooLarge
from sotbus.machine.runtime_folder import check_private_folder, check_socket_path, peer_credentials
from sotbus.machine.text import bounded
from sotbus.package import __version__
from sotbus.wire import message, sot_comm_errors, subcodes
from sotbus.wire.compact_json import encode_json
from sotbus.wire.frame_lines import (
    MAX_FRAME_BYTES,
    MAX_REQUEST_BYTES,
    MAX_RESPONSE_BYTES,
    FrameLines,
    LineError,
    blob_bytes,
)
from sotbus.wire.response import FILE_FAILED, read_response

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.wire.fields import R, Request
    from sotbus.wire.response import Response

RESPONSE_WAIT_S = 5.0
"""How long a sender waits for the response, as the sot-comm specification requires."""

FEDERATED_WAIT_S = 20.0
"""How long a client waits for the response to a request that may involve other nodes, in seconds.

It is longer than the 15 s that the node itself allows for such a request.
"""

PROTOCOL_MISMATCH = "protocol_mismatch"
"""The error code with which a daemon rejects the protocol version in a client's opening ``hello``.

Some daemons of sot-comm send this error and then serve the following request anyway.
"""

HELLO_ID, FIRST_ID = 0, 1

READ_BYTES = 1 << 16

NO_SIGNAL = getattr(socket, "MSG_NOSIGNAL", 0)
"""The flag that suppresses SIGPIPE, which would kill a program that has restored the signal's default action."""

CONNECT_PAUSE_S = 0.01
"""The pause between attempts to connect while the daemon's listen backlog is full, in seconds.

On a Unix socket, poll(2) cannot wait for room in the backlog.
"""

UNKNOWN = "the outcome is unknown: the node may have carried out the request"

NOTHING_SENT = "nothing was sent"

RESTART_HINT = "run 'sotbus node restart', or restart 'sotbus serve' if you started the node that way"


class NoDaemonError(NeedsNode):
    """No daemon can be reached; nothing was sent."""


class NoResponse(Refused):
    """The daemon did not respond to a request.

    If the whole request was sent, the daemon may have carried it out, and ``outcome_unknown`` is true.
    """


class ProtocolMismatch(Refused):
    """The daemon rejected the client's protocol version, and did not respond to the request."""


class NodeConnection:
    """A non-blocking connection to the Unix socket of a daemon that runs as this user.

    ``ended`` is empty while responses can still arrive, and afterwards says why they cannot. ``has_unread`` is true if
    the daemon closed the connection without reading everything that was sent. ``version`` is the daemon's version of
    sotbus once it has accepted the greeting, and stays empty for another program.

    :param hello: the greeting frame to send before the first request.
    :param deadline: a ``time.monotonic`` value. If there is no connection by then, ``ended`` is set and nothing is
        raised.

    *Errors*: :class:`NoDaemonError` if nobody listens at ``path``, or if the socket is not private to this user.
    """

    def __init__(self, path: str, hello: bytes, deadline: float) -> None:
        self.path = path
        self.hello = hello
        self.ended = ""
        self.has_unread = False
        self.version = ""
        self._is_accepted = False
        self._lines = FrameLines(MAX_RESPONSE_BYTES)
        self._refusal: Response | None = None
        try:
            folder = os.path.realpath(os.path.dirname(path))
            real = os.path.join(folder, os.path.basename(path))
            os.stat(real)
            check_private_folder(folder)
            check_socket_path(real)
            self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self._connect(real, deadline)
        except SotbusError as error:
            self.close()
            raise NoDaemonError(f"refusing to connect to unix:{path}: {error}", hint=error.hint) from error
        except OSError as error:
            self.close()
            why = error.strerror or str(error)
            raise NoDaemonError(
                f"cannot connect to the node at unix:{path} ({why})", hint="run 'sotbus serve' to start the node"
            ) from error

    def _connect(self, path: str, deadline: float) -> None:
        self.sock.setblocking(False)
        while (failure := self.sock.connect_ex(path)) == errno.EAGAIN:
            if time.monotonic() >= deadline:
                self.ended = "it is not accepting connections"
                return
            time.sleep(CONNECT_PAUSE_S)
        if failure:
            raise OSError(failure, os.strerror(failure))
        peer = peer_credentials(self.sock)
        if not peer.is_this_user:
            raise SotbusError(f"the socket belongs to another user (uid {peer.uid})")

    def close(self) -> None:
        if hasattr(self, "sock"):
            self.sock.close()

    __del__ = close  # a cancelled task abandons the thread that connects

    def exchange(self, request: Request[R], frame: bytes, deadline: float) -> R:
        """Send an encoded request, wait for the response, and return its result.

        The socket is read while the request is written, so that neither end blocks on a full buffer.

        *Errors*: Refused, :class:`NoResponse`.
        """
        unsent, writable, poll = memoryview(self.hello + frame), True, select.poll()
        while not self.ended and (left_s := deadline - time.monotonic()) > 0:
            poll.register(self.sock, select.POLLIN | (select.POLLOUT if unsent and writable else 0))
            poll.poll(left_s * 1000 + 1)
            if unsent and writable:
                try:
                    unsent = unsent[self.sock.send(unsent, NO_SIGNAL) :]
                except OSError as error:  # what the daemon wrote before it closed can still be read
                    writable = isinstance(error, BlockingIOError)
            for number, op, payload in self.receive():
                if (number, op) == (FIRST_ID, request.op):
                    return self.result(request, payload)
        raise self.failure(request, written=not unsent)

    def greet(self, deadline: float) -> bool:
        """Send the ``hello`` greeting without a request, and return whether the daemon accepts it by the deadline."""
        poll = select.poll()
        poll.register(self.sock, select.POLLIN)
        try:
            self.sock.sendall(self.hello, NO_SIGNAL)  # the greeting fits into the empty socket buffer
        except OSError:
            return False
        while not (self._is_accepted or self._refusal or self.ended) and (left_s := deadline - time.monotonic()) > 0:
            poll.poll(left_s * 1000 + 1)
            self.receive()
        return self._is_accepted

    def check_admitted(self) -> None:
        """Check that the daemon has not refused the greeting, except for its protocol version. *Errors*: Refused."""
        if (refusal := self._refusal) is not None and refusal.code != PROTOCOL_MISMATCH:
            raise Refused(f"hello refused: {refusal.error}", refusal.code or FILE_FAILED, hint=NOTHING_SENT)

    def was_ignored(self, error: Refused) -> bool:
        """Check whether this connection's only request has failed without effect, because the node is going away."""
        return is_stopping(error) or (isinstance(error, NoResponse) and self.has_unread)

    def why_not_greeted(self) -> str:
        """Return the reason why :meth:`greet` failed."""
        return str(self._refusal.error) if self._refusal else f"the node did not answer: {self.ended or 'timed out'}"

    def receive(self) -> list[tuple[int, object, object]]:
        """Return the ID, operation and payload of each response that has arrived, without blocking."""
        found: list[tuple[int, object, object]] = []
        try:
            data = self.sock.recv(READ_BYTES)
        except BlockingIOError:
            return found
        except OSError as error:
            data, self.has_unread = b"", error.errno == errno.ECONNRESET
        if not data:
            self.ended = "it closed the connection"
        self._lines.feed(data)
        try:
            while not self.ended and (line := self._lines.next()) is not None:
                frame = message.parse(line)
                if frame is None:
                    raise LineError("not a JSON object")
                number, op, payload = frame.get("id"), frame.get("op"), frame.get("payload")
                self._lines.skip(blob_bytes(payload))
                if frame.get("kind") != "res" or type(number) is not int:  # true and 1.0 equal 1 too
                    continue
                if (number, op) != (HELLO_ID, "hello"):
                    found.append((number, op, payload))
                elif isinstance(payload, dict) and payload.get("error") is not None:
                    self._refusal = read_response(payload, "the daemon")
                    self.ended = "" if self._refusal.code == PROTOCOL_MISMATCH else "it refused the hello"
                elif isinstance(payload, dict):
                    self._is_accepted = True
                    self.version = str(payload.get("app_version")).partition("sotbus ")[2]
        except LineError as error:
            self.ended = f"it sent an invalid response: {error}"
        return found

    def result(self, request: Request[R], payload: object) -> R:
        """Return the result in a response's payload. *Errors*: Refused, with the daemon's own text and code."""
        response = read_response(payload, "the daemon")
        if response.error is None:
            try:
                return request.result.read(response.payload)
            except ValueError as invalid:
                text = f"the daemon sent an invalid response: {invalid}"
                raise _error(Refused, request, text, hint=self._version_hint(), unknown=True) from None
        is_unsupported = response.code == "unknown_op" or "unknown_field" in response.payload
        hint = response.hint
        if is_unsupported and not response.raised_by:
            hint = self._version_hint() or hint
        unknown = response.outcome_unknown
        if not self.version and response.code == FILE_FAILED:
            unknown |= sot_comm_errors.is_outcome_unknown(response.error)
        error = _error(Refused, request, response.error, response.code, hint, unknown=unknown)
        for name in ("candidates", "nodes"):
            if isinstance(listed := response.payload.get(name), list):
                setattr(error, name, tuple(map(str, listed)))
        for name in ("subcode", "raised_by", "unknown_field"):
            value = response.payload.get(name)
            setattr(error, name, value if isinstance(value, str) else "")
        if not self.version and sot_comm_errors.is_unknown_op(response.error):
            error.subcode = subcodes.UNKNOWN_OP
        error.retry_after_s = response.retry_after_s
        error.unattested = response.payload.get("unattested") is True
        error.no_session = response.payload.get("no_session") is True
        raise error

    def _version_hint(self) -> str:
        """Return both versions and the remedy if the node is of another release, for a request that it cannot serve."""
        problem = version_problem(self.version)
        return f"{problem}; {RESTART_HINT}" if problem else ""

    def failure(self, request: Request[Any], *, written: bool) -> Refused:
        """Build the error for a request that got no response. ``written`` says whether the whole request was sent."""
        if self._refusal is not None:
            code, text = self._refusal.code, f"hello refused: {self._refusal.error}"
            if code == PROTOCOL_MISMATCH:
                return _error(ProtocolMismatch, request, text, code, unknown=written)
            return _error(Refused, request, text, code, NOTHING_SENT, unknown=False)
        why = f": {self.ended}" if self.ended else ""
        return _error(NoResponse, request, f"the daemon did not answer at unix:{self.path}{why}", unknown=written)


def is_stopping(error: SotbusError) -> bool:
    """Check whether this box's node has refused a request because it is stopping."""
    return error.subcode == subcodes.STOPPING and not error.raised_by


def wait_for(request: Request[Any]) -> float:
    """Return the default timeout for a request's response, in seconds."""
    return FEDERATED_WAIT_S if request.may_cross() else RESPONSE_WAIT_S


def encode_request(number: int, request: Request[Any]) -> bytes:
    """Encode a request as a frame for its socket. *Errors*: BadRequest, TooLarge."""
    return encode(number, request.op, request.payload(), MAX_REQUEST_BYTES if request.for_agents else MAX_FRAME_BYTES)


def encode(number: int, op: str, payload: Mapping[str, Any], max_bytes: int = MAX_FRAME_BYTES) -> bytes:
    """Encode a request as a frame. *Errors*: BadRequest, TooLarge."""
    try:
        data = encode_json({"v": 1, "id": number, "kind": "req", "op": op, "payload": payload}).encode() + b"\n"
    except ValueError as error:  # a lone surrogate, NaN
        raise BadRequest("the request is not valid Unicode or JSON; nothing was sent", hint=FILE_HINT) from error
    if len(data) > max_bytes:
        raise TooLarge(
            f"too_large: the request has {len(data)} bytes, but the limit is {max_bytes}; nothing was sent",
            hint=FILE_HINT,
        )
    return data


def version_problem(version: str) -> str:
    """Describe the mismatch if a node's version differs from this process's; otherwise return ``""``."""
    if version in ("", __version__):
        return ""
    return f"the running node is sotbus {bounded(version)}, but {__version__} is installed"


def _error(
    kind: type[Refused], request: Request[Any], text: str, code: str = "", hint: str = "", *, unknown: bool
) -> Refused:
    if unknown and "outcome is unknown" not in text:
        hint = f"{UNKNOWN}; {hint}" if hint else UNKNOWN
    error = kind(text, code or ("internal" if request.for_agents else FILE_FAILED), hint=hint, outcome_unknown=unknown)
    if request.for_agents and code in (Busy.code, "rate_limited"):  # sot-comm has only exit status 1
        error.exit_status = Busy.exit_status
    return error
