"""A TCP relay on loopback, through which a link can be cut or stalled."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

UP, DOWN = "up", "down"
"""The directions: from the end that dials, and to it."""


class Relay:
    """Listens at ``address``. ``connections`` counts those that were relayed, ``held`` the chunks that had to wait."""

    def __init__(self, target: str) -> None:
        self._target = ("127.0.0.1", int(target.rpartition(":")[2]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.address = f"tcp://127.0.0.1:{self.port}"
        self.connections = self.held = 0
        self._flowing = {UP: threading.Event(), DOWN: threading.Event()}
        self._lock = threading.Lock()
        self._sockets: set[socket.socket] = set()
        self.restore()
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> bool:
        """End the connections with what is held, and refuse new ones; returns whether there were any."""
        with self._lock:
            self._is_cut = True
            _shut(*self._sockets)
            return bool(self._sockets)

    def stall(self, *directions: str) -> None:
        """Hold all bytes that travel in these directions."""
        for direction in directions:
            self._flowing[direction].clear()

    def restore(self) -> None:
        self._is_cut = False
        for flowing in self._flowing.values():
            flowing.set()

    def close(self) -> None:
        self.restore()
        self.cut()
        _shut(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        with near, socket.socket() as far:
            with self._lock:
                if self._is_cut or far.connect_ex(self._target):
                    return
                self._sockets |= {near, far}
                self.connections += 1
            back = threading.Thread(target=self._copy, args=(far, near, self._flowing[DOWN]), daemon=True)
            back.start()
            self._copy(near, far, self._flowing[UP])
            back.join()
            with self._lock:
                self._sockets -= {near, far}

    def _copy(self, source: socket.socket, sink: socket.socket, flowing: threading.Event) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(1 << 16):
                if not flowing.is_set():
                    self.held += 1
                    flowing.wait()
                sink.sendall(chunk)
        flowing.wait()  # the end of the connection is held too
        _shut(source, sink)


def _shut(*sockets: socket.socket) -> None:
    for one in sockets:
        with suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)
