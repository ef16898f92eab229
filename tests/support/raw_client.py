"""A client that writes raw bytes to a node. Child processes import it, so it does not import pytest."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

from support.world import WAIT_S

HELLO = (
    b'{"v":1,"id":0,"kind":"req","op":"hello","payload":{"client_id":"sot-comm","last_seen_revision":0,"protocol":3,'
    b'"app_version":"comm","host":"vm","os_user":"uid:%d","role":"cli","name":"projA-vm"}}\n' % os.geteuid()
)
"""The hello that every client sends."""

FILE = (
    b'{"v":1,"id":1,"kind":"req","op":"comm.file",'
    b'"payload":{"from":"projA-vm","to":"far","text":"/slash msg","broadcast":false}}\n'
)
"""A request as a sot-comm client sends it."""


def request(number: int, op: str, payload: Any) -> bytes:
    """A request's frame."""
    return json.dumps({"v": 1, "id": number, "kind": "req", "op": op, "payload": payload}).encode() + b"\n"


class Wire:
    """One connection to a node's socket, byte for byte."""

    def __init__(self, path: str) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(WAIT_S)
        try:
            self.sock.connect(path)
        except OSError:
            self.sock.close()
            raise
        self._file = self.sock.makefile("rb")

    def __enter__(self) -> Wire:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._file.close()
        self.sock.close()

    def say(self, data: bytes) -> None:
        self.sock.sendall(data)

    def hear(self) -> dict[str, Any] | None:
        """The next frame; None at the connection's end."""
        try:
            line = self._file.readline()
        except ConnectionResetError:
            return None
        return json.loads(line) if line else None

    def greet(self) -> Wire:
        """Say hello, and hear that it was taken."""
        self.say(HELLO)
        heard = self.hear()
        assert heard is not None
        assert "error" not in heard["payload"], heard
        return self

    def ask_later(self, op: str, payload: Any, number: int = 1) -> None:
        """A request whose answer is heard later."""
        self.say(request(number, op, payload))

    def ask(self, op: str, payload: Any, number: int = 1) -> Any:
        """The payload that answers a request."""
        self.say(request(number, op, payload))
        heard = self.hear()
        assert heard is not None
        assert (heard["id"], heard["kind"], heard["op"]) == (number, "res", op)
        return heard["payload"]
