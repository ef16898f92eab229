"""Keeps a node connected to one of the servers, with a current certificate."""

from __future__ import annotations

import logging
import math
import random
from typing import TYPE_CHECKING, Protocol

import trio

from sotbus.api import BadRequest, SotbusError, run_in_thread
from sotbus_nats.connection import ServerConnection, is_no_responder
from sotbus_nats.credentials import RENEW, Certificate, read_certificate, tls_context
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

NOT_SERVING = "this node is not connected to NATS yet"


class User(Protocol):
    """What a :class:`Cluster` reports to. No method blocks."""

    def foreign(self) -> str:
        """The address of another node, for the check of a server's permissions."""

    def connected(self, connection: ServerConnection) -> None: ...

    def beat(self, connection: ServerConnection) -> None: ...

    def receive(self, connection: ServerConnection, sender: str, request_id: str | None, message: Msg) -> None:
        """A request, or the response to ``request_id``. :param sender: its token."""

    def disconnected(self, connection: ServerConnection) -> None:
        """The connection is still open if the node is stopping."""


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
        self._grace_until = trio.current_time() + GRACE_S
        try:
            while True:
                for server in servers:
                    if await self._try(server) > self.settings.dead_after_s:
                        wait_s = RETRY_MIN_S
                if self.why != self._logged:
                    self._logged = self.why
                    log.warning(self.why, extra={"event": "nats not connected"})
                await trio.sleep(wait_s * random.uniform(0.5, 1))
                wait_s = min(2 * wait_s, self.settings.dead_after_s)
        finally:
            self._grace_until, self.why = 0.0, NOT_SERVING

    async def _try(self, server: str) -> float:
        """Use a server for as long as it works; returns for how many seconds that was."""
        await self._refresh()
        if invalid := self.certificate.invalid():
            self.why = f"{invalid}; {RENEW}"
            return 0.0
        connection = ServerConnection(server, self.settings, self.subjects, self._receive)
        self._since = math.inf
        self._failures[connection.server] = await connection.run(self._context, self._user.foreign(), self._serve)
        reasons: dict[str, list[str]] = {}
        for name, why in self._failures.items():
            reasons.setdefault(why, []).append(name)
        self.why = "; ".join(f"NATS server {', '.join(sorted(names))}: {why}" for why, names in reasons.items())
        return max(0.0, trio.current_time() - self._since)

    async def _serve(self, connection: ServerConnection) -> None:
        """*Errors*: Lost, which is how it ends."""
        await connection.subscribe(self.subjects.responses)
        self._alone = trio.Event()
        self._look_for_twin(connection)
        await connection.ping()
        with trio.move_on_after(TWIN_S):
            await self._alone.wait()
        await connection.subscribe(self.subjects.requests)
        self.connection, self.why, self._logged, self._since = connection, "", "", trio.current_time()
        self.connects += 1
        self._failures.clear()
        self._next.set()
        self._next = trio.Event()
        log.info("connected", extra={"event": "nats connected", "address": connection.server})
        try:
            self._user.connected(connection)
            await self._keep(connection)
        finally:
            self.connection = None
            self.why = f"NATS server {connection.server}: {connection.why or 'the connection was closed'}"
            self._grace_until = trio.current_time() + GRACE_S
            self._user.disconnected(connection)

    async def _keep(self, connection: ServerConnection) -> None:
        read_at = trio.current_time()
        while True:
            self._look_for_twin(connection)
            await trio.sleep(self.settings.heartbeat_s)
            await connection.ping()
            self._user.beat(connection)
            if trio.current_time() - read_at >= READ_EVERY_S or self.certificate.invalid():
                read_at = trio.current_time()
                await self._refresh()
            if invalid := self.certificate.invalid():
                connection.close(invalid)

    def _look_for_twin(self, connection: ServerConnection) -> None:
        """Two nodes with one identity would both file each message. A connection does not get its own messages."""
        own = self.subjects.own
        connection.publish(self.subjects.request_to(own), reply=self.subjects.response_from(own, "twin"))

    def _receive(self, connection: ServerConnection, message: Msg) -> None:
        sender, request_id = self.subjects.split(message.subject)
        if sender != self.subjects.own:
            self._user.receive(connection, sender, request_id, message)
        elif request_id is None:
            connection.publish(self.subjects.response_to(sender, "twin"))
        elif is_no_responder(message):
            self._alone.set()
        else:
            connection.close("another node with this identity is connected; stop it, or give each its own certificate")
