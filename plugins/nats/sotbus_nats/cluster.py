"""Keeps a node connected to one of the servers, with a current certificate."""

from __future__ import annotations

import logging
import math
import os
import random
from typing import TYPE_CHECKING, Protocol

import trio

from sotbus.api import BadRequest, SotbusError, run_in_thread
from sotbus_nats.connection import ServerConnection, is_no_responder
from sotbus_nats.credentials import RENEW, Certificate, read_certificate, tls_context
from sotbus_nats.dialer import Dialer
from sotbus_nats.subjects import Subjects

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from nats.aio.msg import Msg

    from sotbus_nats.settings import NatsSettings

log = logging.getLogger("sotbus.nats")

RETRY_MIN_S = 0.1
"""The wait after no server could be used. It doubles up to ``dead_after_s``."""

READ_EVERY_S = 30.0
"""How often the certificate files are read while the node is connected. They are also read before each connection."""

READ_S = 2.0
"""How long the files are waited for; their mount may hang."""

GRACE_S = 1.0
"""How long a request waits for a connection at the start, and just after one was lost."""


TWIN_S = 0.5
"""How long a new connection waits for another node with its identity to answer. It waits only if a server still has a
subscription of that identity, such as a frozen server that this node has left."""

MOVE_S = 3.0
"""How long a server that has announced its shutdown is still used if no other is found. By default it closes its
connections after 10 s, and a send that begins now may take 5 s."""

OVERLAP_S = 1.0
"""How long both servers pass on requests, so that the whole cluster learns of the new subscription before the old one
ends. A server silently drops a request from another server if its subscriber has just left."""

FINISH_S = 20.0
"""How long open requests may keep the old connection; longer than any deadline of the node."""

NOT_SERVING = "this node is not connected to NATS yet"
SHUTTING_DOWN = "it is shutting down"


class User(Protocol):
    """The receiver of a :class:`Cluster`'s events. Only ``finish`` blocks."""

    def foreign(self) -> str:
        """The address of another node, for the check of a server's permissions."""

    def connected(self, connection: ServerConnection) -> None: ...

    def beat(self, connection: ServerConnection) -> None: ...

    def receive(self, connection: ServerConnection, sender: str, request_id: str | None, message: Msg) -> None:
        """A request, or the response to ``request_id``. :param sender: its token."""

    async def finish(self, connection: ServerConnection) -> None:
        """Wait until every request that was sent or received through a connection has ended."""

    def disconnected(self, connection: ServerConnection) -> None:
        """The node has no connection now. This one is still open if the node is stopping."""


class Cluster:
    """The servers, as one node uses them. *Errors*: BadRequest if its certificate files cannot be used.

    ``connection`` is the one in use. Without one, ``why`` says why; ``fault`` says what is wrong with the files.
    """

    def __init__(self, settings: NatsSettings, user: User) -> None:
        self.settings = settings
        self._user = user
        self.certificate = read_certificate(settings)
        self.subjects = Subjects(settings.subject_prefix, self.certificate.identity.address)
        self.connection: ServerConnection | None = None
        self.why = NOT_SERVING
        self.fault = ""
        self.connects = 0
        self._context = tls_context(settings)
        self._failures: dict[str, str] = {}
        self._next = trio.Event()
        self._alone = trio.Event()
        self._grace_until = 0.0
        self._since = math.inf
        self._logged = ""
        self._thread = trio.CapacityLimiter(1)
        self._subscribed = 0
        self._mark = os.urandom(8)  # while the node moves, each of its connections hears the other

    @property
    def is_moving(self) -> bool:
        """Whether the node takes requests from two servers, so that each may arrive twice."""
        return self._subscribed > 1

    def read_files(self) -> Callable[[], None]:
        """Read the certificate files, in a thread; returns a function that uses them. *Errors*: BadRequest."""
        certificate, context = read_certificate(self.settings), tls_context(self.settings)
        if certificate.identity != self.certificate.identity:
            raise BadRequest(
                f"the certificate {certificate.path} now has another identity, {certificate.identity.address}",
                hint="restart the node to rename it",
            )
        return lambda: self._use_files(certificate, context)

    def _use_files(self, certificate: Certificate, context: ssl.SSLContext) -> None:
        if certificate != self.certificate:
            log.info("the next connection uses the new certificate", extra={"event": "certificate renewed"})
        self.certificate, self._context, self.fault = certificate, context, ""

    async def _refresh(self) -> None:
        """Files that cannot be used, perhaps because they are being replaced, leave the old ones in force."""
        try:
            with trio.move_on_after(READ_S):
                (await run_in_thread(self.read_files, self._thread))()
        except SotbusError as error:
            self.fault = "; ".join(filter(None, (str(error), error.hint)))

    async def connected(self, wait_s: float = GRACE_S) -> ServerConnection | None:
        """The connection in use. Only one that is likely to come at once is waited for."""
        if self.connection is None or not self.connection.is_open:
            left_s = GRACE_S if self.connection is not None else self._grace_until - trio.current_time()
            with trio.move_on_after(max(0, min(left_s, wait_s))):
                await self._next.wait()
        return self.connection if self.connection is not None and self.connection.is_open else None

    async def run(self) -> None:
        """Use one server after another until cancelled."""
        servers, wait_s = random.sample(self.settings.servers, len(self.settings.servers)), RETRY_MIN_S
        dialers = [Dialer(server, self.settings.response_s) for server in servers]
        self._grace_until = trio.current_time() + GRACE_S
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    for dialer in dialers:
                        if await self._try(dialer, nursery):
                            wait_s = RETRY_MIN_S
                    if self.why != self._logged:
                        self._logged = self.why
                        log.warning(self.why, extra={"event": "nats not connected"})
                    await trio.sleep(wait_s * random.uniform(0.5, 1))
                    wait_s = min(2 * wait_s, self.settings.dead_after_s)
        finally:
            self._grace_until, self.why = 0.0, NOT_SERVING

    async def _try(self, dialer: Dialer, nursery: trio.Nursery) -> bool:
        """Use a server until it fails or announces its shutdown. Return whether the next may be tried without delay.

        After an announcement, the connection goes on in ``nursery`` beside the next one.
        """
        await self._refresh()
        if invalid := self.certificate.invalid():
            self.why = f"{invalid}; {RENEW}"
            return False
        connection, over = ServerConnection(dialer, self.settings, self.subjects, self._receive), trio.Event()

        async def run() -> None:
            why = await connection.run(self._context, self._user.foreign(), lambda _: self._serve(connection, over))
            if not over.is_set():
                self._note_failure(connection, why)
                over.set()

        self._since = math.inf
        nursery.start_soon(run)
        await over.wait()
        return connection.lame_duck.is_set() or trio.current_time() - self._since > self.settings.dead_after_s

    def _note_failure(self, connection: ServerConnection, why: str) -> None:
        self._failures[connection.server] = why
        reasons: dict[str, list[str]] = {}
        for name, reason in self._failures.items():
            reasons.setdefault(reason, []).append(name)
        if self.connection is None:
            self.why = "; ".join(f"NATS server {', '.join(sorted(names))}: {why}" for why, names in reasons.items())

    async def _serve(self, connection: ServerConnection, leaving: trio.Event) -> None:
        """Serve through a connection until its server shuts down. *Errors*: Lost.

        :param leaving: set when another connection is needed to take over.
        """
        await connection.subscribe(self.subjects.responses)
        self._alone = trio.Event()
        self._look_for_twin(connection)
        await connection.ping()
        with trio.move_on_after(TWIN_S):
            await self._alone.wait()
        self._subscribed += 1
        try:
            await connection.subscribe(self.subjects.requests)
            await self._use(connection, leaving)
        finally:
            self._subscribed -= 1

    async def _use(self, connection: ServerConnection, leaving: trio.Event) -> None:
        self.connection, self.why, self._logged, self._since = connection, "", "", trio.current_time()
        self.connects += 1
        self._failures.clear()
        self._next.set()
        self._next = successor = trio.Event()
        log.info("connected", extra={"event": "nats connected", "address": connection.server})
        try:
            self._user.connected(connection)
            await self._keep(connection)
            leaving.set()
            await self._leave(connection, successor)
        finally:
            if not self._stop_using(connection, connection.why or "the connection was closed"):
                self._user.disconnected(connection)

    def _stop_using(self, connection: ServerConnection, why: str) -> bool:
        """Send no new request through a connection. Return whether another has taken over."""
        if self.connection is connection:
            self.connection, self.why = None, f"NATS server {connection.server}: {why}"
            self._grace_until = trio.current_time() + GRACE_S
        return self.connection is not None

    async def _leave(self, connection: ServerConnection, successor: trio.Event) -> None:
        """Leave a server that is shutting down, without losing a request or a response. *Errors*: Lost."""
        log.info("the server is shutting down", extra={"event": "nats lame duck", "address": connection.server})
        with trio.move_on_after(MOVE_S):
            await successor.wait()
        if self._stop_using(connection, SHUTTING_DOWN):
            await trio.sleep(OVERLAP_S)
        await connection.unsubscribe(self.subjects.requests)
        with trio.move_on_after(FINISH_S):
            await self._user.finish(connection)
        await connection.ping()
        connection.close(SHUTTING_DOWN)  # without a farewell, which would make the peers' open requests unknown

    async def _keep(self, connection: ServerConnection) -> None:
        """Check the server and the certificate until the server announces its shutdown. *Errors*: Lost."""
        read_at = trio.current_time()
        while True:
            self._look_for_twin(connection)
            with trio.move_on_after(self.settings.heartbeat_s):
                await connection.lame_duck.wait()
                return
            await connection.ping()
            self._user.beat(connection)
            if trio.current_time() - read_at >= READ_EVERY_S or self.certificate.invalid():
                read_at = trio.current_time()
                await self._refresh()
            if invalid := self.certificate.invalid():
                connection.close(invalid)

    def _look_for_twin(self, connection: ServerConnection) -> None:
        """Two nodes with one identity would both file each message. Ask whether there is another."""
        own = self.subjects.own
        connection.publish(self.subjects.request_to(own), self._mark, self.subjects.response_from(own, "twin"))

    def _receive(self, connection: ServerConnection, message: Msg) -> None:
        sender, request_id = self.subjects.split(message.subject)
        if sender != self.subjects.own:
            self._user.receive(connection, sender, request_id, message)
        elif message.data == self._mark:
            return
        elif request_id is None:
            connection.publish(self.subjects.response_to(sender, "twin"), self._mark)
        elif is_no_responder(message):
            self._alone.set()
        else:
            connection.close("another node with this identity is connected; stop it, or give each its own certificate")
