"""The TCP address where a node serves HTTP. Without a token it is for this user's processes alone."""

from __future__ import annotations

import errno
import os
import socket
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING

import trio

from sotbus.errors import ConfigError
from sotbus.machine.runtime_folder import PeerProcess
from sotbus.machine.tcp_owner import owner_of
from sotbus.node.http.stream import HttpStream
from sotbus.node.sockets.unix_listener import SHORTAGE_PAUSE_S, SHORTAGES
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

BACKLOG = 128


class TcpListener(trio.abc.Listener[HttpStream]):
    """Accepts connections.

    :param is_open: whether every client may connect, since each has to show a token.
    :param on_refused: called with the uid of another user whose connection was closed, -1 where it is not known.
    """

    def __init__(
        self, address: tuple[str, int], *, is_open: bool, on_refused: Callable[[int], object] = lambda _uid: None
    ) -> None:
        """*Errors*: ConfigError where nobody can listen there."""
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
        """The next connection that is allowed.

        *Errors*: OSError, as accept(2), but no shortage.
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
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # responses are small, and somebody waits
            try:
                uid = -1 if self._is_open else await run_in_thread(partial(owner_of, sock), self._thread)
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
