"""A daemon's socket as a test tells it: each connection is dealt with by a script."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from pathlib import Path

Script = Callable[["FakeDaemon", socket.socket], None]


class FakeDaemon:
    """Listens in a thread and lets a script deal with each connection; ``got`` is what the connections sent."""

    def __init__(self, path: Path, script: Script) -> None:
        self.path = path
        self.got: list[bytes] = []
        self.over = threading.Event()
        self.closed = threading.Event()
        self._script = script
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.bind(str(path))
        self._socket.listen()
        self._thread = threading.Thread(target=self._serve, name="fake-daemon")
        self._thread.start()

    def _serve(self) -> None:
        while True:
            try:
                conn, _ = self._socket.accept()
            except OSError:
                return
            with conn:
                conn.settimeout(10)
                self.got.append(b"")
                try:
                    self._script(self, conn)
                except OSError:
                    pass
            self.closed.set()

    def read(self, conn: socket.socket, lines: int = 2) -> None:
        """Read until that many lines have come."""
        while self.got[-1].count(b"\n") < lines and (data := conn.recv(65536)):
            self.got[-1] += data

    def close(self) -> None:
        self.over.set()
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        self._thread.join(10)
        assert not self._thread.is_alive()


def answering(data: bytes) -> Script:
    """Read both requests, write this, and wait for the client to go."""

    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        conn.sendall(data)
        conn.recv(1)

    return script


def only_protocol_4(fake, conn):
    """Accept only a hello with protocol 4, and then file one message. Close after any other hello."""
    fake.read(conn, 1)
    hello = b'{"v":1,"id":0,"kind":"res","op":"hello","payload":%s}\n'
    if b'"protocol":4' not in fake.got[-1]:
        fake.read(conn)
        conn.sendall(hello % b'{"error":"protocol 4 here","code":"protocol_mismatch"}')
        return
    conn.sendall(hello % b'{"protocol":4}')
    fake.read(conn)
    conn.sendall(b'{"v":1,"id":1,"kind":"res","op":"comm.file","payload":{"ok":true}}\n')


def accepted_filings(fake):
    """Count the messages that followed a hello with protocol 4."""
    return sum(got.count(b'"op":"comm.file"') for got in fake.got if b'"protocol":4' in got)
