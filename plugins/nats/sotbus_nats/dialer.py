"""TCP connections to a server whose name may be slow to look up, and may have addresses that do not work."""

from __future__ import annotations

import socket
from itertools import count
from typing import Any

import trio

from sotbus_nats.settings import split_server

LOOKUP_S = 60.0
"""How long a lookup may take. The resolver usually waits 5 s for each dead name server, for each search domain."""

NEXT_ADDRESS_S = 0.25
"""How long an address has to itself before the next one is tried too (RFC 8305, 5)."""


class Dialer:
    """The dialer for one entry of ``servers``.

    It begins with the address that it used least recently, so that one which greets but is unusable hides no other.

    :param wait_s: how long each address may take to accept the connection and send its greeting.
    """

    def __init__(self, server: str, wait_s: float) -> None:
        host, self._port = split_server(server)
        self.server = f"tls://{host}:{self._port}"
        self._host = host.strip("[]")
        self._wait_s = wait_s
        self._turns = count(1)
        self._used: dict[object, int] = {}

    async def dial(self) -> socket.socket:
        """Return a socket to the first address that speaks; a frozen server still accepts connections.

        *Errors*: OSError, that of the last address if there are several.
        """
        addresses = await self._look_up()
        self._used = {address: self._used.get(address, 0) for *_, address in addresses}
        addresses.sort(key=lambda found: self._used[found[-1]])
        opened: list[socket.socket] = []
        errors: list[OSError] = []

        async def attempt(family: int, protocol: int, address: Any, failed: trio.Event) -> None:
            try:
                with trio.socket.socket(family, socket.SOCK_STREAM, protocol) as candidate:
                    with trio.fail_after(self._wait_s):
                        await candidate.connect(address)
                        await trio.lowlevel.wait_readable(candidate)
                    if not opened:
                        opened.append(socket.socket(family, socket.SOCK_STREAM, protocol, candidate.detach()))
                        self._used[address] = next(self._turns)
                        nursery.cancel_scope.cancel()
            except (OSError, trio.TooSlowError) as error:
                errors.append(error if isinstance(error, OSError) else TimeoutError())
                failed.set()

        try:
            async with trio.open_nursery() as nursery:
                for family, _, protocol, _, address in addresses:
                    failed = trio.Event()
                    nursery.start_soon(attempt, family, protocol, address, failed)
                    with trio.move_on_after(NEXT_ADDRESS_S):
                        await failed.wait()
        except BaseException:
            for unused in opened:
                unused.close()
            raise
        if not opened:
            raise errors[-1]
        return opened[0]

    async def _look_up(self) -> list[Any]:
        why = "no name server answered"
        try:
            with trio.move_on_after(LOOKUP_S):
                return await trio.socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            why = error.strerror or str(error)
        except ValueError:  # an empty or overlong label
            why = "it is not a valid host name"
        raise OSError(f"its name cannot be looked up ({why}); check the name in servers, and this box's DNS")
