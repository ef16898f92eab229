"""The base class of transports that link nodes over a byte stream (docs/write-a-plugin.md)."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

import trio

from sotbus.config.peers import Peer
from sotbus.errors import SotbusError
from sotbus.machine.text import bounded, duration, seconds
from sotbus.plugin.error_text import error_hint
from sotbus.plugin.stream_connection import STREAM_ERRORS, Greeting, StreamConnection
from sotbus.plugin.stream_settings import StreamSettings
from sotbus.protocols import THEN, BoxFacts, DialError, Inbound, NotSentError

GOOD_AFTER_S = 60.0
"""A connection that lasted this many seconds resets the delay before redialling."""


class StreamWay(StrEnum):
    """Whether this node has dialled a stream, or accepted it."""

    DIALLED = "dialled"
    ACCEPTED = "accepted"


@dataclass(eq=False)
class _Link:
    """The state of the link to one peer. It has two connections if both ends dial."""

    peer: Peer
    connections: dict[str, StreamConnection] = field(default_factory=dict)
    why: str = ""
    hint: str = ""
    up_since: float = math.inf
    next_dial: float | None = None
    dialling: trio.CancelScope = field(default_factory=trio.CancelScope)


class StreamTransport:
    """A :class:`Transport` over any reliable byte stream: it adds framing, request numbers, heartbeats and redialling.

    A subclass implements :meth:`connect`. The other end of that stream must reach :meth:`accept` in the peer's node,
    through ``sotbus bridge --transport PLUGIN`` or through the subclass's own :meth:`listen`.

    This class neither encrypts nor authenticates. A subclass that has proved who opened a stream passes that name to
    :meth:`accept`. Otherwise whoever can open a stream may claim to be any of ``box.peers``.

    :param box: as passed to ``sotbus_delivery``. If its ``settings`` are :class:`StreamSettings`, they set the timing.
    """

    def __init__(self, box: BoxFacts) -> None:
        self.box = box
        self._timing = box.settings if isinstance(box.settings, StreamSettings) else StreamSettings()
        self._links = {peer.name: _Link(peer) for peer in box.peers}
        self._inbound: Inbound
        self._tasks: trio.Nursery | None = None
        self._server_report: dict[str, str] = {}

    async def connect(self, peer: Peer) -> trio.abc.Stream:
        """Open a stream to ``peer.address``. It is called again whenever the stream fails or ends.

        The other end gets the rights of ``peer``, so raise if it proves to be another node.

        *Errors*: OSError or SotbusError, also from the stream's methods; ``sotbus peers`` shows their text.
        :class:`DialError` also sets the delay before the next call.
        """
        raise NotImplementedError

    async def listen(self) -> None:
        """Pass each incoming stream to :meth:`accept`, until cancelled. The default does nothing."""

    async def wait_to_redial(self, peer: Peer, failure: Exception, delay_s: float) -> None:
        """Wait before the next call of :meth:`connect`. A subclass may return early if the cause has gone."""
        await trio.sleep(delay_s)

    def report_server(self, server: str, failure: Exception | str | None = None) -> None:
        """Report the state of the server that all streams pass through, such as a broker. It holds until the next call.

        :param server: the server's name for users, without a password.
        :param failure: why the server cannot be used, or None if it works. ``sotbus doctor`` reports it as a fault,
            and it becomes the reason of each link that is down.
        """
        if failure is None:
            self._server_report = {"server": server}
        else:
            self._server_report = {"fault": f"cannot use {server}: {str(failure) or type(failure).__name__}"}

    async def accept(self, stream: trio.abc.Stream, peer: str | None = None) -> None:
        """Serve a stream that a peer has opened, and close it when the connection ends.

        :param peer: the name ``USER.HOST`` of the node that has authenticated. It is refused if it calls itself
            anything else. With None, the name in its greeting is believed.
        """
        async with StreamConnection(stream) as connection:
            try:
                with trio.fail_after(self._timing.connect_s) as timeout:
                    greeting = await connection.read_greeting()
                    link = next((link for link in self._links.values() if link.peer.is_called(greeting.node)), None)
                    if peer is not None and peer.lower() != greeting.node.lower():  # first: a stranger learns no name
                        connection.why = f"the login is that of {bounded(peer)}, not of {bounded(greeting.node)}"
                    elif greeting.to.lower() != self.box.name.lower():
                        connection.why = f"it is {self.box.name}, not {bounded(greeting.to)}; run 'sotbus link' again"
                    elif link is None:
                        connection.why = f"it has no such link with {bounded(greeting.node)}; run 'sotbus link' again"
                    elif self._tasks is not None:
                        await connection.greet(self._greeting(link.peer.name))
                        timeout.deadline = math.inf
                        await self._carry(link, StreamWay.ACCEPTED, connection, greeting)
            except (*STREAM_ERRORS, trio.TooSlowError):
                pass  # the end that dials reports the failure, and tries again

    def reaches(self, node: str) -> bool:
        return node in self._links

    def is_up(self, node: str) -> bool:
        """Return whether a connection to the node has been established and has not ended."""
        return node in self._links and bool(self._links[node].connections)

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        await trio.lowlevel.checkpoint_if_cancelled()
        if (link := self._links.get(node)) is None:
            raise NotSentError(f"no link to {node}; nothing was sent")
        if not link.connections:
            why = self._why_down(link) or "waiting for it to connect"
            raise NotSentError(f"{node} is not connected: {why}; nothing was sent", hint=link.hint)
        return await [*link.connections.values()][-1].request(node, request, deadline_s)

    async def serve(self, inbound: Inbound) -> None:
        try:
            async with trio.open_nursery() as tasks:
                self._inbound, self._tasks = inbound, tasks
                for link in self._links.values():
                    tasks.start_soon(self._keep_dialling, link)
                await self.listen()
                await trio.sleep_forever()
        finally:
            self._tasks = None
            for link in self._links.values():
                self._disconnect(link, "the node stopped")

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        def commit() -> None:
            self.box, before, self._links = box, self._links, {}
            for peer in box.peers:
                if peer.name in before and before[peer.name].peer.has_same_way(peer):
                    self._links[peer.name] = before.pop(peer.name)
                    self._links[peer.name].peer = peer
                else:
                    self._links[peer.name] = _Link(peer)
                    if self._tasks is not None:
                        self._tasks.start_soon(self._keep_dialling, self._links[peer.name])
            for link in before.values():
                self._disconnect(link, "the link was removed or changed")
                link.dialling.cancel()

        return commit

    def statistics(self) -> dict[str, Any]:
        """Return the state of the server and of each link, for ``sotbus peers``, ``top`` and ``doctor``."""

        def describe(link: _Link) -> dict[str, Any]:
            wait_s, hint = 0.0 if link.next_dial is None else link.next_dial - trio.current_time(), link.hint
            if hint and wait_s > self._timing.reconnect_max_s:
                hint += f"{THEN}run 'sotbus node restart' on {self.box.host}, or wait {duration(wait_s)}"
            return {
                "name": link.peer.name,
                "state": "up" if link.connections else "down",
                "why": link.why if link.connections else self._why_down(link),
                "hint": hint,
            }

        peers = [describe(link) for link in self._links.values()]
        return {"listening": self._tasks is not None, "peers": peers, **self._server_report}

    def _why_down(self, link: _Link) -> str:
        return self._server_report.get("fault", link.why)

    def _greeting(self, to: str) -> Greeting:
        return Greeting(self.box.name, to, self._timing.heartbeat_s)

    async def _keep_dialling(self, link: _Link) -> None:
        if link.peer.address is None or self._links.get(link.peer.name) is not link:
            return
        timing, delay_s = self._timing, self._timing.reconnect_min_s
        with trio.CancelScope() as link.dialling:
            while True:
                link.up_since, link.next_dial, link.why = math.inf, None, link.why or "connecting"
                failure = await self._dial(link)
                link.why, link.hint = str(failure) or type(failure).__name__, error_hint(failure)
                if trio.current_time() - link.up_since >= GOOD_AFTER_S:
                    delay_s = timing.reconnect_min_s
                wait_s = max(delay_s, failure.retry_s if isinstance(failure, DialError) else 0)
                link.next_dial = trio.current_time() + wait_s
                await self.wait_to_redial(link.peer, failure, wait_s)
                delay_s = min(2 * delay_s, timing.reconnect_max_s)

    async def _dial(self, link: _Link) -> Exception:
        """Make one connection and serve it. Return the reason why it failed or ended."""
        deadline = trio.current_time() + self._timing.connect_s
        try:
            with trio.fail_at(deadline):
                stream = await self.connect(link.peer)
            async with StreamConnection(stream) as connection:
                with trio.fail_at(deadline):
                    with suppress(trio.BrokenResourceError):  # reading reports the cause
                        await connection.greet(self._greeting(link.peer.name))
                    greeting = await connection.read_greeting()
                if not link.peer.is_called(greeting.node):
                    connection.why = f"{link.peer.address} answers as {bounded(greeting.node)}, not {link.peer.name}"
                    return SotbusError(connection.why)
                await self._carry(link, StreamWay.DIALLED, connection, greeting)
        except trio.TooSlowError:
            return SotbusError(f"no greeting from {link.peer.address} within {seconds(self._timing.connect_s)}")
        except STREAM_ERRORS as error:
            return error
        return SotbusError("the node stopped")

    async def _carry(self, link: _Link, way: StreamWay, connection: StreamConnection, greeting: Greeting) -> None:
        """Serve a greeted connection until it ends, and report the link's state. *Errors*: ``STREAM_ERRORS``."""
        if self._tasks is None or self._links.get(link.peer.name) is not link:
            return
        name, timing = link.peer.name, self._timing

        async def answer(number: int, request: bytes) -> None:
            connection.respond(number, await self._inbound.answer(name, request))

        def handle(number: int, request: bytes) -> None:
            if self._tasks is not None:  # the answer continues if the connection ends
                self._tasks.start_soon(answer, number, request)

        self._drop(link, way, "it connected again")  # a peer redials only if it has lost the earlier connection
        link.connections[way], link.why, link.hint, link.up_since = connection, "", "", trio.current_time()
        if len(link.connections) == 1:
            self._inbound.up(name)
        try:
            await connection.run(handle, min(timing.heartbeat_s, greeting.heartbeat_s), timing.dead_after_s)
        finally:
            if link.connections.get(way) is connection:
                self._drop(link, way, connection.why)

    def _disconnect(self, link: _Link, why: str) -> None:
        for way in (StreamWay.DIALLED, StreamWay.ACCEPTED):
            self._drop(link, way, why)

    def _drop(self, link: _Link, way: StreamWay, why: str) -> None:
        """End one connection of a link, if it exists. Report the link as down if that was its last."""
        if (connection := link.connections.pop(way, None)) is not None:
            connection.end(SotbusError(why))
            if not link.connections:
                link.why = why
                self._inbound.down(link.peer.name, why)
