"""The TCP listener for HTTP. Unless a token is configured, it accepts only this user's processes."""

from __future__ import annotations

import errno
import os
import socket
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING

import trio

from sotbus.errors import ConfigError
from sotbus.machine import system
from sotbus.machine.runtime_folder import PeerProcess
from sotbus.machine.threads import run_in_thread
from sotbus.node.http.stream import HttpStream
from sotbus.node.sockets.listener import SHORTAGE_PAUSE_S, SHORTAGES

if TYPE_CHECKING:
    from collections.abc import Callable

BACKLOG = 128


class TcpListener(trio.abc.Listener[HttpStream]):
    """A TCP listener that can restrict connections to this user's processes.

    :param is_open: accept connections from anyone, because requests are authenticated by token.
    :param on_refused: called with the uid (-1 if unknown) of each rejected client.
    """

    def __init__(
        self, address: tuple[str, int], *, is_open: bool, on_refused: Callable[[int], object] = lambda _uid: None
    ) -> None:
        """Bind the address and listen. *Errors*: ConfigError if that fails."""
        self.address = address
        self._is_open = is_open
        self._on_refused = on_refused
        family = socket.AF_INET6 if ip_address(address[0]).version == 6 else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_STREAM)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind(address)
            sock.listen(BACKLOG)
        except OSError as error:
            sock.close()
            raise ConfigError(
                f"cannot listen on {address[0]} port {address[1]}: {error.strerror}",
                hint="change [http] listen in the config",
            ) from error
        self._socket = trio.socket.from_stdlib_socket(sock)
        self._thread = trio.CapacityLimiter(1)

    async def accept(self) -> HttpStream:
        """Wait for the next permitted connection.

        *Errors*: OSError from accept(2). A lack of descriptors or memory is retried instead.
        """
        while True:
            try:
                accepted, _ = await self._socket.accept()
            except OSError as error:
                if error.errno not in SHORTAGES and error.errno != errno.ECONNABORTED:
                    raise
                await trio.sleep(SHORTAGE_PAUSE_S)
                continue
            sock = socket.socket(fileno=accepted.detach())
            with suppress(OSError):  # macOS refuses this if the client has reset the connection
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # send small responses without delay
            try:
                uid = -1 if self._is_open else await run_in_thread(partial(system.tcp_peer_uid, sock), self._thread)
            except BaseException:
                sock.close()
                raise
            if self._is_open or uid == os.geteuid():
                return HttpStream(sock, PeerProcess(0, uid, -1))
            sock.close()
            self._on_refused(uid)

    async def aclose(self) -> None:
        """Stop listening."""
        self._socket.close()
        await trio.lowlevel.checkpoint()
