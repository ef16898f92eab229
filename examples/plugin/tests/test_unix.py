import os
import socket
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
import trio
from sotbus_flag.unix import Settings, UnixTransport

from sotbus.api import BoxFacts, Peer
from sotbus.testing import Ends, TransportContract


class Cuttable(UnixTransport):
    async def connect(self, peer: Peer) -> trio.SocketStream:
        self.stream = await super().connect(peer)
        return self.stream


class TestUnix(TransportContract):
    @pytest.fixture
    def path(self) -> Iterator[str]:
        with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # a socket's path must be short
            yield f"{folder}/link.sock"

    @pytest.fixture
    def ends(self, path: str) -> Ends:
        dials, listens = Settings(reconnect_min_s=0.05), Settings(listen=path)
        near = BoxFacts("near", "ann", None, "", dials, (Peer("ann", "far", address=f"unix:{path}"),))
        far = BoxFacts("far", "ann", None, "", listens, (Peer("ann", "near", via="unix"),))
        dialler = Cuttable(near)

        @asynccontextmanager
        async def outage() -> AsyncIterator[None]:
            os.rename(path, f"{path}.away")
            dialler.stream.socket.shutdown(socket.SHUT_RDWR)
            yield
            os.rename(f"{path}.away", path)

        return Ends(dialler, UnixTransport(far), near.name, far.name, near, outage=outage)
