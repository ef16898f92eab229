"""The engine's child that runs hooks for ``runner.py``: ``python worker.py SOCKET ENGINE_PID SOTBUS_COMMAND...``.

A request is a line of JSON; one without an event kills the hook with that number. When the connection or the engine
ends, it kills its hooks and exits.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

CHECK_S = 1.0
"""How often it checks that the engine is alive."""

KEPT_BYTES = 1 << 15
"""How much of a hook's output is passed on."""


class CommandWorker:
    def __init__(self, connection: socket.socket, engine: int, command: Sequence[str]) -> None:
        self._connection, self._engine, self._command = connection, engine, command
        self._hooks: dict[int, subprocess.Popen[bytes]] = {}
        self._sending = threading.Lock()

    def serve(self) -> None:
        try:
            for request in self._requests():
                if "event" in request:
                    self._start(request["number"], request["event"], request["input"])
                else:
                    self._kill(request["number"])
        finally:
            for number in list(self._hooks):
                self._kill(number)

    def _requests(self) -> Iterator[Any]:
        self._connection.settimeout(CHECK_S)
        rest = b""
        while True:
            try:
                data = self._connection.recv(1 << 16)
            except TimeoutError:
                data = None
            if data == b"" or os.getppid() != self._engine:
                return
            *lines, rest = (rest + (data or b"")).split(b"\n")
            yield from map(json.loads, lines)

    def _start(self, number: int, event: str, hook_input: object) -> None:
        words, pipe = [*self._command, "hook", event, "--harness", "antigravity"], subprocess.PIPE
        try:
            self._hooks[number] = subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True)
        except OSError:
            self._reply(number, None)
        else:
            threading.Thread(target=self._finish, args=(number, json.dumps(hook_input).encode()), daemon=True).start()

    def _finish(self, number: int, data: bytes) -> None:
        output, errors = self._hooks[number].communicate(data)
        self._reply(number, self._hooks.pop(number).returncode, output, errors)

    def _kill(self, number: int) -> None:
        with suppress(KeyError, OSError):
            os.killpg(self._hooks[number].pid, signal.SIGKILL)

    def _reply(self, number: int, status: int | None, output: bytes = b"", errors: bytes = b"") -> None:
        texts = (data[-KEPT_BYTES:].decode(errors="replace") for data in (output, errors))
        with self._sending, suppress(OSError):
            self._connection.sendall(json.dumps([number, status, *texts]).encode() + b"\n")


def main(path: str, engine: str, *command: str) -> None:
    for number in (signal.SIGHUP, signal.SIGTERM):  # sent to the program's whole group, which the hooks have left
        signal.signal(number, lambda *_: sys.exit())
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        CommandWorker(connection, int(engine), command).serve()


if __name__ == "__main__":
    main(*sys.argv[1:])
