"""One connection to one server, from the handshake and the check of its permissions until it is lost.

It never reconnects and buffers nothing for later: a request that waited for a new connection could be delivered after
its sender was told that it failed.
"""

from __future__ import annotations

import logging
import ssl
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, TypeVar

import nats.errors
import trio
from nats.aio.client import Client

from sotbus_nats.guest_loop import GuestLoop
from sotbus_nats.subjects import Subjects

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Awaitable, Callable, Coroutine

    from nats.aio.msg import Msg
    from nats.aio.subscription import Subscription

    from sotbus_nats.dialer import Dialer
    from sotbus_nats.settings import NatsSettings

log = logging.getLogger("sotbus.nats")

T = TypeVar("T")

FLUSH_S = 0.25
"""How long a connection that is closed in order waits for the server to take its last messages."""

REGENERATE = "reload the servers with the output of 'sotbus config server'"


class Lost(Exception):
    """The connection could not be made, or has ended. The text says why."""


def is_no_responder(message: Msg) -> bool:
    """Whether a response is the server's notice that it had nobody to give the request to."""
    return message.headers is not None and message.headers.get("Status") == "503"


class OrderedClient(Client):
    """nats-py writes a ping ahead of the commands that it has buffered, so the pong would not confirm them.

    A drained subscription would then be forgotten before the server has ended it, and lose the requests in between.
    """

    async def _send_ping(self, future: asyncio.Future[Any] | None = None) -> None:
        if self.pending_data_size:
            await self._flush_pending(force_flush=True)
        await super()._send_ping(future)


class ServerConnection:
    """A connection to a server. ``lame_duck`` is set once the server has announced its shutdown.

    :param receive: called with each message, on trio's thread; it must not block.
    """

    def __init__(
        self,
        dialer: Dialer,
        settings: NatsSettings,
        subjects: Subjects,
        receive: Callable[[ServerConnection, Msg], None],
    ) -> None:
        self.server = dialer.server
        self.lame_duck = trio.Event()
        self._dialer = dialer
        self._settings = settings
        self._subjects = subjects
        self._receive = receive
        self._client = OrderedClient()
        self._loop: GuestLoop
        self._scope = trio.CancelScope()
        self.why = ""
        self._error: BaseException | None = None
        self._admitted = False
        self._denied: list[str] = []
        self._subscriptions: dict[str, Subscription] = {}

    @property
    def is_open(self) -> bool:
        return not self.why and self._client.is_connected

    @property
    def max_payload(self) -> int:
        return self._client.max_payload

    async def run(
        self, context: ssl.SSLContext, foreign: str, use: Callable[[ServerConnection], Awaitable[None]]
    ) -> str:
        """Connect, check the server, and call ``use``. Returns why the connection failed or ended.

        :param foreign: the address of another node, under which the server must not let this one act.
        """
        with ExitStack() as stack:
            try:
                self._loop = GuestLoop(stack.enter_context(await self._dialer.dial()))
            except OSError as error:
                return self._explain(error)
            stack.callback(self._loop.abort)
            async with trio.open_nursery() as nursery:
                driving = trio.CancelScope(shield=True)  # ``use`` may publish while it is cancelled
                nursery.start_soon(self._drive, driving)
                try:
                    with self._scope:
                        await self._call(self._connect(context))
                        await self._check_permissions(foreign)
                        await use(self)
                except Lost:
                    pass
                finally:
                    if self.is_open:
                        with trio.move_on_after(FLUSH_S, shield=True), suppress(Lost):
                            await self.ping()
                    self.close("the connection was closed")
                    driving.cancel()
        return self.why

    def close(self, why: str) -> None:
        self.why = self.why or why
        self._scope.cancel()

    def publish(self, subject: str, data: bytes = b"", reply: str = "", headers: dict[str, str] | None = None) -> None:
        """Hand a message to the socket. On a connection that has ended, it is dropped."""

        async def publish() -> None:
            with suppress(nats.errors.Error):
                await self._client.publish(subject, data, reply, headers)

        if self.is_open:
            self._loop.start(publish())

    async def subscribe(self, subject: str) -> None:
        """*Errors*: Lost, also if the server refuses."""
        self._subscriptions[subject] = await self._call(self._client.subscribe(subject, cb=self._on_message))
        await self.ping()

    async def unsubscribe(self, subject: str) -> None:
        """End a subscription, after receiving every message that the server has given to it. *Errors*: Lost."""
        await self._call(self._subscriptions.pop(subject).drain())  # type: ignore[no-untyped-call]

    async def ping(self) -> None:
        """Wait until the server has handled everything so far. *Errors*: Lost, also if it refused some of it."""
        if await self._refusals():
            raise self._lost(f"it does not permit this node's subjects; check subject_prefix, and {REGENERATE}")

    def _lost(self, why: str) -> Lost:
        self.close(why)
        return Lost(why)

    async def _refusals(self) -> list[str]:
        await self._call(self._client.rtt(self._timeout_s()))  # unlike flush, this fails if nats-py stopped reading
        denied, self._denied = self._denied, []
        return denied

    async def _check_permissions(self, foreign: str) -> None:
        """Senders are known by their subjects, so a server that lets this node pose as another cannot be used."""
        own, other = self._subjects.own, Subjects(self._subjects.prefix, foreign)
        forged = [other.request_to(own), other.response_to(own, "check")]
        for subject in forged:
            self.publish(subject)
        others = [other.request_from(own), other.response_from(own, "check")]
        for subject in others:
            await self._call(self._client.subscribe(subject))
        denied = " ".join(await self._refusals())
        for subject in (*forged, *others):
            if f'"{subject.lower()}"' not in denied:
                act = "publish under another node's name" if subject in forged else "read another node's mail"
                raise self._lost(f"it lets this node {act}, so it is not used; {REGENERATE}")

    async def _connect(self, context: ssl.SSLContext) -> None:
        await self._client.connect(
            self.server,
            tls=context,
            name=self._subjects.own,
            no_echo=True,
            allow_reconnect=False,
            pending_size=0,
            max_reconnect_attempts=1,  # 0 would retry a refused connection for ever
            reconnect_time_wait=0,
            connect_timeout=self._timeout_s(),
            error_cb=self._on_error,
            closed_cb=self._on_closed,
            lame_duck_mode_cb=self._on_lame_duck,
        )
        if not self._client.is_connected:
            raise nats.errors.UnexpectedEOF
        self._admitted = True

    async def _call(self, work: Coroutine[Any, Any, T]) -> T:
        """*Errors*: Lost."""
        try:
            with trio.fail_after(self._settings.response_s):
                return await self._loop.call(work)
        except Exception as error:  # nats-py lets anything through when a server does not speak its protocol
            raise self._lost(self._explain(error)) from None

    async def _drive(self, scope: trio.CancelScope) -> None:
        with scope:
            await self._loop.drive()

    def _timeout_s(self) -> int:
        """For nats-py's own timers, which are longer than that of :meth:`_call`."""
        return int(self._settings.dead_after_s) + 1

    async def _on_message(self, message: Msg) -> None:
        self._receive(self, message)

    async def _on_error(self, error: Exception) -> None:
        if "permissions violation" in str(error):
            self._denied.append(str(error))
        elif self._client.is_connected and isinstance(error, (nats.errors.UnexpectedEOF, OSError)):
            self.close(self._explain(error))
        elif self._client.is_connected:
            log.warning("a message was dropped", exc_info=error)
        else:
            self._error = error

    async def _on_lame_duck(self) -> None:
        self.lame_duck.set()

    async def _on_closed(self) -> None:
        self.close(self._explain(self._client.last_error))

    def _explain(self, error: BaseException | None) -> str:
        if isinstance(error, nats.errors.NoServersError):
            error = self._error
        text = str(error or "").lower()
        if isinstance(error, (trio.TooSlowError, TimeoutError)):
            return "it is not responding"
        if isinstance(error, ssl.SSLCertVerificationError):
            return f"its certificate is not trusted ({error.verify_message}); check ca_file and the name in servers"
        if isinstance(error, nats.errors.SecureConnWantedError):
            return f"it does not offer TLS; {REGENERATE}"
        if isinstance(error, ssl.SSLError) and "alert" in text:
            return (
                f"it rejects this node's certificate ({error.reason}); check its CA, and its intermediates in cert_file"
            )
        if "authorization violation" in text or isinstance(error, nats.errors.AuthorizationError):
            return f"it does not admit this node; add the node to a peers file, and {REGENERATE}"
        if "expecting info" in text or "info message" in text:
            return "it is not a NATS server; check the client port in servers"
        if isinstance(error, ConnectionRefusedError):
            return "connection refused"
        if error is None or isinstance(
            error, (ConnectionError, nats.errors.UnexpectedEOF, nats.errors.ConnectionClosedError)
        ):
            return "it closed the connection" + ("" if self._admitted else "; it may reject this node's certificate")
        return str(error).removeprefix("nats: ") or type(error).__name__
