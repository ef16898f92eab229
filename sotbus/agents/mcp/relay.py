"""A small process between an MCP client and the server, which runs the server only while it is used.

``python -IS relay.py REST_S COMMAND...``. It is a script that imports only the standard library, and all of that at
its start, so it needs little memory and outlives an upgrade.

The server is ``COMMAND --relayed``, and may be of a later release. Their contract (docs/adr/0030-mcp-relay.md):

- The server reads the client's messages from standard input, and exits at their end.
- It writes an empty line to ``RESPONSES_FD`` once it has started, and then its messages.
- For each message, the relay writes a byte to ``RECEIPTS_FD`` once it has written that message to the client.
"""

from __future__ import annotations

import json
import os
import re
import select
import signal
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    JsonObject = dict[str, Any]

RESPONSES_FD, RECEIPTS_FD = 3, 4

REST_S = 120.0
"""Seconds without a call after which the server is stopped."""

START_S = 120.0
"""Maximum seconds that the server may take to start."""

EXIT_S = 10
"""Seconds after the end of its input at which the server is killed."""

RESTART_S = 5.0
"""Minimum seconds between a server's start and a restart that only renews a subscription."""

MAX_REQUEST_BYTES = 8 << 20
"""Maximum length of a line of input. The longest message fits, even if JSON escapes all of it."""

MAX_BACKLOG_BYTES = 1 << 20
"""The client's input is not read while more than this waits to be passed on."""

READ_BYTES = 1 << 16

PARSE_ERROR = -32700
INVALID_REQUEST = -32600
INTERNAL_ERROR = -32603
SUBSCRIPTION_ID = "io.modelcontextprotocol/subscriptionId"

REPLAYED = ("initialize", "resources/subscribe", "tools/list")
"""The requests that are repeated to each new server, in this order. None of them changes mail."""

REPLAY_ID = "sotbus-relay:"
"""The start of a repeated request's ID. Its method follows."""

NOT_BEGUN = "sotbus's MCP server could not start, so nothing was done. Try again, or run 'sotbus doctor'"
INTERRUPTED = (
    "sotbus's MCP server ended during this call, which may have taken effect and was not repeated. "
    "The next call starts the server again"
)
NOT_JSON = (
    "Parse error: the line is not valid JSON, is nested too deeply, or has too long a number; nothing was done. "
    "In a string, escape control characters such as a tab"
)
NOT_AN_OBJECT = "Invalid request: send one JSON object in each line; nothing was done"
TOO_LONG = (
    f"sotbus mcp: a request is longer than {MAX_REQUEST_BYTES} bytes\n"
    "hint: for a file, send its location as HOST:PATH, and let the recipient fetch it with scp or rsync"
)

STRING = rb'"(?:[^"\\]++|\\.)*+"'
TOKEN = rb'"id"\s*+:\s*+(-?\d{1,18}|%s)(?=\s*+[,}])|%s?|[][{}]' % (STRING, STRING)
"""The key ``id`` with its value, any other string, or a bracket."""


def parse(line: bytes) -> JsonObject:
    """Return the JSON object in a line, or an empty one."""
    try:
        return as_object(json.loads(line.decode("utf-8", "replace")))
    except (ValueError, RecursionError):
        return {}


def refuse(line: bytes) -> bytes:
    """Return the error response to a line that holds no JSON object, or ``b""`` for any other line or a blank one."""
    if not line.strip():
        return b""
    try:
        value = json.loads(line.decode("utf-8", "replace"))
    except (ValueError, RecursionError):
        return encode(id=find_id(line), error={"code": PARSE_ERROR, "message": NOT_JSON})
    if isinstance(value, dict):
        return b""
    return encode(id=None, error={"code": INVALID_REQUEST, "message": NOT_AN_OBJECT})


def find_id(line: bytes) -> object:
    """Return the ID of a request that cannot be parsed, or None. Without it, the client would go on waiting."""
    depth = 0
    for token in re.finditer(TOKEN, line):
        if token[0] in (b"{", b"["):
            depth += 1
        elif token[0] in (b"}", b"]"):
            depth -= 1
        elif depth == 1 and token[1]:
            return parse(b'{"id": %s}' % token[1]).get("id")
    return None


def as_object(value: object) -> JsonObject:
    return value if isinstance(value, dict) else {}


def encode(**fields: object) -> bytes:
    return json.dumps({**fields, "jsonrpc": "2.0"}).encode() + b"\n"


def id_key(request_id: object) -> str | None:
    """Return the key of a request's ID, or None for an invalid one. As in the SDK, ``1`` and ``"1"`` are the same."""
    return str(request_id) if type(request_id) in (int, str) else None


class LineReader:
    """A reader of whole lines from a descriptor. ``partial`` is the start of the next line."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.partial = bytearray()
        self.has_ended = False

    def read(self) -> list[bytes]:
        """Read once, and return the lines that are complete now, with their newlines."""
        try:
            data = os.read(self.fd, READ_BYTES)
        except BlockingIOError:
            return []
        except OSError:
            data = b""
        self.has_ended = not data
        self.partial += data
        if b"\n" not in data:
            return []
        *lines, self.partial = self.partial.split(b"\n")
        return [bytes(line) + b"\n" for line in lines]


class ClientMessage:
    """A request or notification from the client."""

    def __init__(self, line: bytes) -> None:
        fields = parse(line)
        self.line = line
        self.method = fields.get("method")
        self.params = as_object(fields.get("params"))
        self.id = fields.get("id")
        self.key = id_key(self.id)
        self.is_message = "method" in fields
        self.is_request = self.is_message and "id" in fields
        is_cancellation = self.method == "notifications/cancelled"
        self.cancelled_key = id_key(self.params.get("requestId")) if is_cancellation else None


class McpSession:
    """The state of the client's session, which outlasts each server. It does no I/O."""

    def __init__(self) -> None:
        self.to_client = bytearray()
        self.queued: list[ClientMessage] = []  # no server has seen these
        self.used_at = time.monotonic()
        self._open: dict[str, ClientMessage] = {}
        self._replayed: dict[str, JsonObject] = {}  # the parameters, by method
        self._listens: dict[str, ClientMessage] = {}  # those that name no resource, and so need no server
        self._tools_hash = 0
        self._is_probed = False

    @property
    def is_subscribed(self) -> bool:
        return "resources/subscribe" in self._replayed

    @property
    def is_busy(self) -> bool:
        return bool(self.queued or self._open or self.to_client or self.is_subscribed)

    @property
    def needs_new_server(self) -> bool:
        """Whether the server has taken a probe that the client then gave up. The SDK would refuse ``initialize``."""
        return self._is_probed and any(message.method == "initialize" for message in self.queued)

    def from_client(self, line: bytes, *, is_resting: bool) -> None:
        """Queue a line for the server, unless no server is needed for it."""
        message = ClientMessage(line)
        if not message.is_message:
            self.to_client += refuse(line)
            return
        if message.cancelled_key is not None:
            self._forget(message.cancelled_key)
        elif message.method == "initialize":
            self._forget_probes()
        if is_resting and not self.queued:
            if not message.is_request:
                return
            if message.method == "ping" and "initialize" in self._replayed:
                self.to_client += encode(id=message.id, result={})
                return
        self.queued.append(message)

    def _forget(self, key: str | None) -> None:
        if key is not None:
            self.queued = [message for message in self.queued if message.key != key]
            self._listens.pop(key, None)
            if self._open.pop(key, None):
                self.used_at = time.monotonic()

    def _forget_probes(self) -> None:
        """Forget ``server/discover``, which a client gives up for ``initialize`` if the server starts slowly.

        A late response would make Codex kill the server.
        """
        for message in [*self.queued, *self._open.values()]:
            if message.method == "server/discover":
                self._forget(message.key)

    def replay(self) -> bytes:
        """Return the lines that bring a new server to the session's state."""
        lines = b""
        for method in REPLAYED:
            if method in self._replayed:
                lines += encode(id=REPLAY_ID + method, method=method, params=self._replayed[method])
                if method == "initialize":
                    lines += encode(method="notifications/initialized")
        return lines

    def hand_over(self) -> bytes:
        """Return the queued lines, whose requests are open from now on."""
        messages, self.queued = self.queued, []
        for message in messages:
            self._is_probed |= message.method == "server/discover"
            if message.key is not None:
                self._open[message.key] = message
        return b"".join(message.line for message in messages)

    def from_server(self, line: bytes) -> None:
        """Pass a line on to the client, unless it answers a repeated request."""
        fields = parse(line)
        key = id_key(fields.get("id")) or ""
        if key.startswith(REPLAY_ID):
            self._compare_tools(as_object(fields.get("result")))
            return
        self.to_client += line
        if fields.get("method") == "notifications/subscriptions/acknowledged":
            self._note_listen(as_object(fields.get("params")))
        elif "method" not in fields:
            self._note_response(id_key(fields.get("id")), fields.get("result"))

    def _note_response(self, key: str | None, result: JsonObject | None) -> None:
        if key is None or key not in self._open:
            return
        request = self._open.pop(key)
        if request.method != "ping":
            self.used_at = time.monotonic()
        if result is None:
            return
        if request.method in REPLAYED:
            self._replayed[request.method] = request.params
        if request.method == "resources/unsubscribe":
            self._replayed.pop("resources/subscribe", None)
        elif request.method == "tools/list":
            self._tools_hash = hash_tools(result)

    def _note_listen(self, params: JsonObject) -> None:
        """Take over a subscription that names no resource. Claude Code keeps one open for the whole session."""
        key = id_key(as_object(params.get("_meta")).get(SUBSCRIPTION_ID))
        names_resources = as_object(params.get("notifications")).get("resourceSubscriptions")
        if key is not None and key in self._open and not names_resources:
            self._listens[key] = self._open.pop(key)

    def _compare_tools(self, result: JsonObject) -> None:
        """Tell the client if a new server has other tools than those that it knows, as after an upgrade."""
        if "tools" not in result or hash_tools(result) == self._tools_hash:
            return
        self._tools_hash = hash_tools(result)
        method = "notifications/tools/list_changed"
        if "initialize" in self._replayed:
            self.to_client += encode(method=method)
        for listen in [*self._listens.values(), *self._open.values()]:
            if as_object(listen.params.get("notifications")).get("toolsListChanged"):
                self.to_client += encode(method=method, params={"_meta": {SUBSCRIPTION_ID: listen.id}})

    def server_ended(self) -> None:
        """Fail the open requests. They are never repeated, because a message may have been sent."""
        self._fail(list(self._open.values()), INTERRUPTED)
        self._open.clear()
        self._is_probed = False

    def start_failed(self) -> None:
        self._fail(self.queued, NOT_BEGUN)
        self.queued = []

    def _fail(self, messages: list[ClientMessage], text: str) -> None:
        for message in messages:
            if message.key is not None:
                self.to_client += encode(id=message.id, error={"code": INTERNAL_ERROR, "message": text})


def hash_tools(result: JsonObject) -> int:
    return hash(json.dumps(result.get("tools"), sort_keys=True))


class ServerProcess:
    """One run of the server, which is killed at ``deadline`` if it is then still starting or exiting.

    *Errors*: OSError if it cannot be started.
    """

    def __init__(self, command: list[str]) -> None:
        requests, self.requests_fd = os.pipe()
        responses_fd, responses = os.pipe()
        receipts, self._receipts_fd = os.pipe()
        # Its standard output is standard error, so that a plugin's print cannot corrupt the protocol.
        streams = {0: requests, 1: 2, RESPONSES_FD: responses, RECEIPTS_FD: receipts}
        actions = [(os.POSIX_SPAWN_DUP2, fd, number) for number, fd in streams.items()]
        try:
            self._pid = os.posix_spawn(command[0], [*command, "--relayed"], os.environ, file_actions=actions)
        except OSError:
            close_all(self.requests_fd, responses_fd, self._receipts_fd)
            raise
        finally:
            close_all(requests, responses, receipts)
        os.set_blocking(self.requests_fd, False)
        self.responses = LineReader(responses_fd)
        self.unsent = bytearray()
        self.receipts_due = 0
        self.is_ready = False
        self.is_dismissed = False  # its output is ignored
        self.deadline: float | None = time.monotonic() + START_S

    @property
    def takes_requests(self) -> bool:
        return self.requests_fd >= 0

    def send(self) -> None:
        try:
            del self.unsent[: os.write(self.requests_fd, self.unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self.end_input()

    def send_receipts(self) -> None:
        try:
            os.write(self._receipts_fd, b"." * self.receipts_due)
        except OSError:
            self.end_input()
        self.receipts_due = 0

    def end_input(self) -> None:
        """Make the server exit, after it has written the responses that it has."""
        if self.takes_requests:
            os.close(self.requests_fd)
            self.requests_fd = -1
            self.unsent.clear()
            self.deadline = time.monotonic() + EXIT_S

    def dismiss(self) -> None:
        """Make the server exit. It gets no more receipts, so the mail in any further response stays unread."""
        self.end_input()
        if not self.is_dismissed:
            os.close(self._receipts_fd)
            self.is_dismissed = True
            self.receipts_due = 0

    def reap(self) -> int:
        """Kill the server unless it has exited, and return its exit status."""
        self.dismiss()
        os.close(self.responses.fd)
        os.kill(self._pid, signal.SIGKILL)
        return os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])


def close_all(*fds: int) -> None:
    for fd in fds:
        os.close(fd)


class McpRelay:
    """The loop that moves lines between the client and the server, and starts and stops the server."""

    def __init__(self, command: list[str], rest_s: float) -> None:
        self._command = command
        self._rest_s = rest_s
        self._session = McpSession()
        self._input = LineReader(0)
        self._server: ServerProcess | None = None
        self._started_at = 0.0
        self._has_served = False
        self._status = 0

    def run(self) -> int:
        """Relay until the client's input has ended and the server has exited. Return the exit status."""
        self._start()
        while self._server or self._session.queued or not self._input.has_ended:
            self._transfer()
            self._advance()
        while self._session.to_client and select.select([], [1], [], EXIT_S)[1]:
            self._write_client()
        return self._status

    def _next_deadline(self) -> float | None:
        """Return the time at which the server is to be started, rested or killed, if any."""
        if self._server is None:
            return self._started_at + RESTART_S if self._session.is_subscribed else None
        if self._server.deadline is not None or self._session.is_busy:
            return self._server.deadline
        return self._session.used_at + self._rest_s

    def _transfer(self) -> None:
        """Wait until a descriptor is ready or the next deadline, and read and write what can be."""
        server, session = self._server, self._session
        readers, writers = [], []
        backlog = len(session.to_client) + sum(len(message.line) for message in session.queued)
        if server is not None:
            readers.append(server.responses.fd)
            backlog += len(server.unsent)
            if server.unsent:
                writers.append(server.requests_fd)
        if backlog < MAX_BACKLOG_BYTES and not self._input.has_ended:
            readers.append(0)
        if session.to_client:
            writers.append(1)
        deadline = self._next_deadline()
        timeout_s = None if deadline is None else max(0, deadline - time.monotonic())
        readable, writable, _ = select.select(readers, writers, [], timeout_s)
        if 0 in readable:
            self._read_client()
        if server is not None and server.requests_fd in writable:
            server.send()
        if server is not None and server.responses.fd in readable:
            self._read_server(server)
        if 1 in writable:
            self._write_client()

    def _read_client(self) -> None:
        lines = self._input.read()
        if self._input.has_ended:
            lines.append(bytes(self._input.partial) + b"\n")
        if max(map(len, [*lines, self._input.partial])) > MAX_REQUEST_BYTES:  # such a line may never end
            self._give_up(TOO_LONG)
            return
        is_resting = self._server is None or not self._server.takes_requests
        for line in lines:
            self._session.from_client(line, is_resting=is_resting)

    def _read_server(self, server: ServerProcess) -> None:
        for line in server.responses.read():
            if server.is_dismissed or self._session.needs_new_server:
                return
            if server.is_ready:
                self._session.from_server(line)
                server.receipts_due += 1
            else:
                server.is_ready = self._has_served = True
                server.deadline = None
                server.unsent += self._session.replay()

    def _write_client(self) -> None:
        """Write no more than cannot block. Standard output is not made non-blocking, since others may share it."""
        output = self._session.to_client
        try:
            del output[: os.write(1, output[: select.PIPE_BUF])]
        except BlockingIOError:
            pass
        except OSError:  # the client has gone
            output.clear()
            self._session.queued.clear()
            self._input.has_ended = True
            if self._server is not None:
                self._server.dismiss()

    def _advance(self) -> None:
        """Start, feed, rest or reap the server, as the session's state and the time require."""
        server, session = self._server, self._session
        deadline = self._next_deadline()
        is_due = deadline is not None and time.monotonic() >= deadline
        if server is not None and (server.responses.has_ended or (is_due and server.deadline is not None)):
            self._reap(server)
            server, is_due = None, False
        if server is None:
            if session.queued or (is_due and not self._input.has_ended):
                self._start()
            return
        if server.receipts_due and not session.to_client:
            server.send_receipts()
        if not (server.is_ready and server.takes_requests):
            return
        if is_due or session.needs_new_server:
            server.dismiss()
            return
        server.unsent += session.hand_over()
        if self._input.has_ended and not server.unsent:
            server.end_input()

    def _start(self) -> None:
        self._started_at = self._session.used_at = time.monotonic()
        try:
            self._server = ServerProcess(self._command)
        except OSError as error:
            warn(f"sotbus mcp: cannot run {self._command[0]}: {error.strerror}")
            self._start_failed()

    def _reap(self, server: ServerProcess) -> None:
        self._server = None
        status = server.reap()
        if status < 0:
            warn(f"sotbus mcp: the server was ended by signal {-status}")
        self._session.server_ended()
        if not server.is_ready:
            self._start_failed()

    def _start_failed(self) -> None:
        """Fail the waiting requests. Exit if no server has ever run, so that the client reports the failure."""
        self._session.start_failed()
        if not self._has_served:
            self._give_up("sotbus mcp: the server could not start")

    def _give_up(self, reason: str) -> None:
        warn(reason)
        self._input.has_ended = True
        self._status = 1


def warn(text: str) -> None:
    try:
        os.write(2, f"{text}\n".encode(errors="replace"))
    except OSError:
        pass


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if the client ignores it, the server could not be waited for
    sys.exit(McpRelay(sys.argv[2:], float(sys.argv[1])).run())
