"""Client connections to a node's sockets: their protocol (docs/protocol.md), their timeouts and their maximum number.

All clients are this user's processes. Without the limits, a program that leaks connections or sends very slowly could
lock out other clients, or make the node use unbounded memory.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.kept import enter
from sotbus.links.links import WRITE_WAIT_S
from sotbus.machine.namespaces import is_in_container
from sotbus.machine.text import quoted, seconds
from sotbus.machine.ticks import tick
from sotbus.node.handlers.table import OPERATIONS
from sotbus.package import __version__
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.state.standstill import Standstill, elapsed_s
from sotbus.state.values import ANSWER_S, LINK_S, Caller, CallerKind
from sotbus.wire.frame_lines import MAX_FRAME_BYTES, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, PROTOCOLS
from sotbus.wire.frames import VERSION, Decoder, Frame, FrameError, SocketFrameKind, encode
from sotbus.wire.kinds import Role
from sotbus.wire.operations import FileRequest, SendRequest, WaitRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.machine.process_watch import CallingProcess
    from sotbus.node.handlers.table import NodeService
    from sotbus.node.sockets.listener import AgentListening, Listening, UnixListener, UnixStream
    from sotbus.state.log.log import EventLog


READ_BYTES = 1 << 16

MAX_IN_FLIGHT = 16
"""Maximum number of concurrent requests on one connection. At the limit, reading pauses until a request is answered."""

HELLO_S = 10.0
"""Seconds that a new client has to send its first request, which must be ``hello``."""

FRAME_S = 30.0
"""Seconds that a client may take to finish sending a frame, or to read a frame that the node is writing."""

SILENCE_S = 90.0
"""Seconds without a frame after which a client that has sent ``ping`` counts as gone. sot-comm pings every 30 s."""

HANG_UP_S = 1.0
"""Seconds between checks that the client of a long-polling request is still connected.

Reading cannot detect the disconnect if the client has already shut down its writing side (shutdown(2)).
"""

MAIL = frozenset([FileRequest.op, SendRequest.op])

MAX_CONNECTIONS = 512
"""Maximum number of open connections, not counting those that wait for a reply or for new mail.

An ordinary command needs only one connection, briefly.
"""

LOOK_S = 10.0
"""Interval between checks for connections that are past their deadline, in seconds."""


class Connection:
    """One client's connection, which reads request frames and writes the responses.

    - ``hello``: the payload of the client's first request. ``name`` and ``is_link`` are taken from it.
    - ``is_link``: whether the client is another box's daemon. The node offers it mail over this connection.
    - ``carrier``: set if the client is ``sotbus bridge --transport``; the plugin's method that takes over the stream.
    - ``is_watcher``: whether the client holds the connection open to wait for a reply or for new mail.
    - ``why_closed``: why the node has closed the connection, if it has.
    - ``opened_at``, ``active_at``: the times of the accept and of the last frame, on trio's clock.

    :param wire: the server that answers the requests.
    :param process: the client's process if it connected to ``agent.sock``, otherwise None.
    """

    def __init__(
        self,
        stream: UnixStream,
        wire: SocketServer,
        process: CallingProcess | None = None,
    ) -> None:
        self.process = process
        self.hello: Mapping[str, Any] = {}
        self.name = "a client"
        self.is_link = False
        self.carrier: Callable[[trio.abc.Stream], Awaitable[None]] | None = None
        self._now = trio.lowlevel.current_clock().current_time
        self.opened_at = self.active_at = self._now()
        self.scope = trio.CancelScope()
        self.is_watcher = False
        self.why_closed = ""
        self._has_pinged = False
        self._heard_at = self.opened_at
        self._stream = stream
        self._wire = wire
        self._decoder = Decoder(MAX_FRAME_BYTES if process is None else MAX_REQUEST_BYTES)
        self._max_response_bytes = MAX_FRAME_BYTES if process is None else MAX_RESPONSE_BYTES
        self._version = VERSION  # the node's own requests and events repeat the v of the hello
        self._write_turn = trio.Semaphore(1)
        self._torn = False  # a frame was cut off, so the client would misread any further one
        self._writes_since = math.inf
        self._request_slots = trio.Semaphore(MAX_IN_FLIGHT)
        self._asked: dict[int, tuple[str, trio.Event, list[dict[str, Any]]]] = {}
        self._next_id = 0
        self._over = False
        self._read_all = trio.Event()
        self._waited_s = 0.0
        self._waits_since = math.inf

    async def run(self) -> None:
        """Serve until the client disconnects, sends a bad frame or times out, or the node stops."""
        try:
            with self.scope:
                async with trio.open_nursery() as tasks:
                    with trio.move_on_after(HELLO_S) as greeting:
                        await self._serve(greeting, tasks)
        finally:
            self._wire.left(self)

    async def _serve(self, greeting: trio.CancelScope, tasks: trio.Nursery) -> None:
        """Read frames until the end of the stream or a protocol error, and start a task for each request.

        :param greeting: the cancel scope that limits the time until the client's ``hello`` request.
        :param tasks: the nursery that runs the requests, which may outlast the reading.
        """
        while data := await self._read():
            since = elapsed_s() - self._wire.standstill.age_s()
            try:
                frames, framing_error = self._decoder.feed(data), ""
            except FrameError as error:
                frames, framing_error = error.frames, str(error)
            for frame in frames:
                self.active_at = self._heard_at = self._now()
                self._waited_s = 0.0
                if not self.hello:
                    if not await self._greet(frame):
                        return
                    greeting.deadline = math.inf
                    if self.is_link:
                        tasks.start_soon(self._wire.service.links.daemons.save)
                elif frame.kind == SocketFrameKind.RESPONSE:
                    self._take_response(frame)
                elif frame.kind == SocketFrameKind.REQUEST and frame.op == "ping":
                    self._has_pinged = True
                    await self._send(frame.response({"ok": True}))
                elif frame.kind == SocketFrameKind.REQUEST:
                    await enter(self._request_slots)
                    tasks.start_soon(self._respond, frame, since)
            if framing_error:
                self._wire.malformed += 1
                self.why_closed = f"it sent an invalid {framing_error}"
                event = {"error": framing_error, "code": "bad_frame"}
                await self._send(encode(0, SocketFrameKind.EVENT, "error", event, self._version))
                return
        self._read_all.set()

    async def _read(self) -> bytes:
        """Wait for data and return it, or ``b""`` at the end of the stream."""
        if self._decoder.unfinished:
            self._waits_since = self._now()
        try:
            return await self._stream.receive_some(READ_BYTES)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            return b""
        finally:
            self._waited_s += max(0.0, self._now() - self._waits_since)
            self._waits_since = math.inf

    async def _greet(self, frame: Frame) -> bool:
        """Answer the client's first frame, which must be a ``hello`` request. Return whether to read more."""
        plugin = frame.payload.get("transport") if self.process is None else None
        if frame.kind != SocketFrameKind.REQUEST or frame.op != "hello":
            refusal = ("the first request on a connection must be a hello", "hello_required")
        elif (protocol := frame.payload.get("protocol")) not in PROTOCOLS:
            known = " and ".join(map(str, PROTOCOLS))
            refusal = (f"unsupported protocol version; this node accepts {known}", "protocol_mismatch")
        elif plugin is not None and is_in_container(self._stream.peer.pid):  # it could name any peer of the plugin
            refusal = ("a process in a container or sandbox cannot carry a link; run sotbus on the host", "op_denied")
        elif plugin is not None:
            self.carrier = getattr(self._wire.service.links.deliveries.get(str(plugin)), "accept", None)
            if self.carrier is not None:
                await self._send(frame.response(self._wire.hello_response(int(protocol))))
                return False
            refusal = (f"the node has no transport plugin {quoted(plugin)}", "unknown_op")
        else:
            self.hello, self._version = frame.payload, frame.version
            name = frame.payload.get("name")
            self.name = name if isinstance(name, str) and name else self.name
            self.is_link = self.process is None and frame.payload.get("role") == Role.LINK
            named = frame.payload.get("conversation")
            if self.process is not None and isinstance(named, str):
                self.process.conversation = named
            pin = frame.payload.get("pin")
            if self.process is not None and isinstance(pin, str):
                self.process.pin = pin
            await self._send(frame.response(self._wire.hello_response(int(protocol))))
            self._wire.joined(self)
            return True
        await self._send(frame.refuse(*refusal))
        return False

    async def _respond(self, frame: Frame, since: float) -> None:
        """Perform a request and write its response. The request then stops counting towards ``MAX_IN_FLIGHT``.

        :param since: the earliest time at which the request may have been sent, on the clock :func:`elapsed_s`.
        """
        wire, op = self._wire, frame.op
        wire.service.under_way += 1
        kind, bound_s = (
            (CallerKind.DAEMON, LINK_S)
            if self.is_link
            else (CallerKind.SESSION if self.process is None else CallerKind.AGENT, ANSWER_S)
        )
        if op == WaitRequest.op:
            self.is_watcher = True
        try:
            if op in MAIL and self._stream.has_gone():
                return  # the client counts the message as FAILED
            wire.requests[op if op in OPERATIONS and kind in OPERATIONS[op].callers else "unknown"] += 1
            caller = Caller(kind, self.name, bound_s, bound_s, self.process, disconnected=self.disconnected)
            caller.pid, caller.host = self._stream.peer.pid, str(self.hello.get("host", ""))
            caller.as_person = kind == CallerKind.AGENT and self.hello.get("as_person") is True
            if caller.as_person:
                caller.answers_to = str(self.hello.get("answers_to", ""))
            payload = await wire.service.respond(op, frame.payload, caller, elapsed_s() - since)
            try:
                response = frame.response(payload, self._max_response_bytes)
            except FrameError as error:
                response = frame.refuse(str(error), "too_large")
            await self._send(response)
        finally:
            self._request_slots.release()
            wire.service.under_way -= 1

    async def _send(self, data: bytes) -> None:
        """Write one whole frame, unless the client has gone. *Cancellation*: see :meth:`_write`."""
        await enter(self._write_turn)
        await self._write(data)

    async def _write(self, data: bytes) -> None:
        """Write one whole frame, and release the write lock ``_write_turn``, which the caller must have acquired.

        *Cancellation*: the frame may be partly written. The connection is then closed, because the client would misread
        the next frame.
        """
        self._writes_since = self._now()
        try:
            if not self._torn:
                await self._stream.send_all(data)
                self.active_at = self._now()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            self._torn = True
        except BaseException:
            self._torn = True
            self.scope.cancel()
            raise
        finally:
            self._writes_since = math.inf
            self._write_turn.release()

    async def ask(self, op: str, payload: dict[str, Any], bound_s: float) -> dict[str, Any]:
        """Send a request to the connected client, and return its response.

        The node uses this to offer mail to another box's daemon that has connected as a client. Such a daemon is
        another program's.

        :param bound_s: the timeout for writing the request and getting the response, in seconds. It does not include up
            to ``WRITE_WAIT_S`` of waiting for earlier frames to be written.

        *Errors*: NotSentError, OutcomeUnknownError.

        *Cancellation*: see :meth:`_write`; the request may have been performed.
        """
        self._next_id += 1
        number, over, responses = self._next_id, trio.Event(), list[dict[str, Any]]()
        data = encode(number, SocketFrameKind.REQUEST, op, payload, self._version)
        with trio.move_on_after(WRITE_WAIT_S) as waiting:
            await enter(self._write_turn)
        if waiting.cancelled_caught:
            raise NotSentError(f"{self.name} is not reading from its connection; nothing was sent")
        if self._torn or self._over:
            self._write_turn.release()
            raise NotSentError(f"the connection to {self.name} is closing; nothing was sent")
        self._asked[number] = (op, over, responses)
        try:
            with trio.fail_after(bound_s):
                await self._write(data)
                await over.wait()
        except trio.TooSlowError:
            raise OutcomeUnknownError(f"{self.name} did not answer within {seconds(bound_s)}") from None
        finally:
            del self._asked[number]
        if not responses:
            raise OutcomeUnknownError(f"{self.name} disconnected before responding")
        return responses[0]

    def _take_response(self, frame: Frame) -> None:
        op, over, responses = self._asked.get(frame.id, ("", None, []))
        if over is not None and frame.op == op:  # ignore a late or mismatched response
            responses.append(dict(frame.payload))
            over.set()

    async def disconnected(self) -> None:
        """Wait until the client has closed the connection.

        A client that has only shut down its writing side counts as connected, since it can still get responses.
        """
        self.is_watcher = True
        while not self._stream.has_gone():
            with trio.move_on_after(HANG_UP_S):
                await (trio.sleep_forever() if self._read_all.is_set() else self._read_all.wait())

    def gone(self) -> None:
        """Mark the client as disconnected, and wake the tasks that wait for its responses."""
        self._over = True
        for _, over, _ in self._asked.values():
            over.set()

    @property
    def is_idle(self) -> bool:
        """Whether no request is in progress on this connection. A partly received frame does not count as a request."""
        return self._request_slots.value == MAX_IN_FLIGHT and not self._asked

    def overdue(self, now: float) -> str:
        """Return a description of the timeout that the client has exceeded, or ``""`` if it has exceeded none.

        :param now: the current time on trio's clock.
        """
        if now - self._writes_since > FRAME_S:
            return f"the client has not read any data for {FRAME_S:g}s"
        if self._waited_s + now - self._waits_since > FRAME_S:
            return f"the client left a frame incomplete for {FRAME_S:g}s"
        if self._has_pinged and now - self._heard_at > SILENCE_S:
            return f"the client has sent nothing for {SILENCE_S:g}s"
        return ""


class SocketServer:
    """The state shared by all connections to the node's sockets.

    :param service: carries out the requests.
    :param host: this box's host name, or ``$SOT_SELF_HOST`` if that is set.
    :param standstill: estimates how long a request may have waited before it was read.

    ``requests`` counts requests by operation, and ``malformed`` the connections that sent a bad frame.
    """

    def __init__(self, service: NodeService, host: str, standstill: Standstill | None = None) -> None:
        self.service = service
        self.standstill = standstill or Standstill()
        self.malformed = 0
        self.requests: Counter[str] = Counter()
        self.connections: set[Connection] = set()
        self._links = service.links
        self._host = host

    def hello_response(self, protocol: int) -> dict[str, Any]:
        """Build the payload of the response to a hello, echoing the client's protocol version."""
        return {
            "session_id": f"sotbus-{self._host}",
            "revision": 0,
            "snapshot_pending": False,
            "host": self._host,
            "protocol": protocol,
            "app_version": f"sotbus {__version__}",
        }

    def joined(self, connection: Connection) -> None:
        """Register a connection whose hello was accepted."""
        self.connections.add(connection)
        if connection.is_link:
            host = connection.hello.get("host")
            self._links.daemons.attach(connection.name, host if isinstance(host, str) else "", connection)

    def left(self, connection: Connection) -> None:
        """Unregister a closed connection."""
        self.connections.discard(connection)
        connection.gone()
        if connection.is_link:
            why = "" if self.service.draining else connection.why_closed or "it closed the connection"
            self._links.daemons.detach(connection.name, connection, why)


class Connections:
    """The set of open client connections.

    :param ended: called with each connection that is closed for exceeding a limit, and the reason.
    """

    def __init__(self, ended: Callable[[Connection, str], object], most: int = MAX_CONNECTIONS) -> None:
        self._ended = ended
        self._most = most
        self._open: set[Connection] = set()

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: Connection) -> bool:
        """Add a connection, and return whether there was room for it. If there was not, the caller must close it.

        At the limit, the connection that has been idle longest is closed to make room, if any is idle. Connections from
        other boxes' daemons are closed last, because they are idle while they wait for mail.
        """
        if len(self._open) >= self._most and sum(not other.is_watcher for other in self._open) >= self._most:
            idle = [other for other in self._open if other.is_idle]
            if not idle:
                self._ended(connection, f"too many connections ({len(self._open)}), and none is idle")
                return False
            longest = min(idle, key=lambda other: (other.is_link, other.active_at))
            self._end(longest, f"too many connections ({len(self._open)}); this one was idle longest")
        self._open.add(connection)
        return True

    def discard(self, connection: Connection) -> None:
        """Remove a closed connection."""
        self._open.discard(connection)

    async def run(self) -> None:
        """Periodically close the connections that are past their deadline, until cancelled."""
        while True:
            await tick(LOOK_S)
            now = trio.current_time()
            for connection in tuple(self._open):
                if why := connection.overdue(now):
                    self._end(connection, why)

    def _end(self, connection: Connection, why: str) -> None:
        self._open.discard(connection)
        connection.why_closed = why
        connection.scope.cancel()
        self._ended(connection, why)


class Clients:
    """The acceptor of client connections on the node's main socket and its agent socket.

    :param nursery: runs the connections, so that they continue after :meth:`stop`.
    :param on_caller: gets the pid of each client, before its first request is read.
    """

    def __init__(
        self, wire: SocketServer, log: EventLog, nursery: trio.Nursery, on_caller: Callable[[int], Awaitable[None]]
    ) -> None:
        self._on_caller = on_caller
        self._wire = wire
        self._log = log
        self._nursery = nursery
        self._scopes = trio.CancelScope(), trio.CancelScope()
        self.connections = Connections(lambda client, why: log.warning("client ended", client=client.name, reason=why))

    async def start(self, listening: Listening, for_agents: AgentListening) -> None:
        """Start listening on both sockets. *Errors*: see :meth:`Listening.run`."""
        await self._nursery.start(self._accept, listening, self._serve, self._scopes[0])
        await self._nursery.start(self._accept, for_agents, self._serve_agent, self._scopes[1])

    def stop(self) -> None:
        """Stop accepting connections. Open ones continue."""
        for scope in self._scopes:
            scope.cancel()

    async def _accept(
        self,
        listening: Listening,
        serve: Callable[[UnixStream], Awaitable[None]],
        scope: trio.CancelScope,
        *,
        task_status: trio.TaskStatus[None],
    ) -> None:
        async def accept(listener: UnixListener) -> None:
            await trio.serve_listeners(serve, [listener], handler_nursery=self._nursery)

        with scope:
            await listening.run(accept, task_status=task_status)

    async def _serve_agent(self, stream: UnixStream) -> None:
        """Serve a connection on the agent socket, where the client is identified by its process."""
        process = stream.calling_process()
        try:
            await self._serve(stream, process)
        finally:
            process.close()

    async def _serve(self, stream: UnixStream, process: CallingProcess | None = None) -> None:
        """Serve one connection. An error is logged, and closes only this connection."""
        connection = Connection(stream, self._wire, process)
        try:
            async with stream:
                await self._on_caller(stream.peer.pid)
                if self.connections.add(connection):
                    await connection.run()
                if connection.carrier is not None:
                    self.connections.discard(connection)
                    await connection.carrier(stream)
        except Exception as error:
            self._log.exception("client failed", error, client=connection.name)
        finally:
            self.connections.discard(connection)
