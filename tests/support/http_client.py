"""An HTTP client for tests. Each response is held against the OpenAPI document that the node itself gives out."""

from __future__ import annotations

import http.client
import json
import re
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import jsonschema

from sotbus.node.http import openapi
from support.world import WAIT_S

JSON = "application/json"

DOCUMENT: dict[str, Any] = {}
"""The OpenAPI document, once a node was asked for it."""


@dataclass(frozen=True)
class Answer:
    """A response: its status, its headers by their names in lower case, and what its body is in JSON."""

    status: int
    headers: dict[str, str]
    body: Any

    @property
    def error(self) -> tuple[int, str]:
        """The status and the code of a refusal."""
        return self.status, self.body["error"]


class HttpClient:
    """Asks one listener, over a new connection each time.

    :param at: the path of a Unix socket, or the port of an address on this machine.
    :param token: a service's.
    """

    def __init__(self, at: str | int, token: str = "") -> None:
        self.at = at
        self.token = token

    def connect(self) -> socket.socket:
        """A connection, for what is no HTTP."""
        if isinstance(self.at, int):
            return socket.create_connection(("127.0.0.1", self.at), WAIT_S)
        sock = socket.socket(socket.AF_UNIX)
        sock.settimeout(WAIT_S)
        try:
            sock.connect(self.at)
        except OSError:
            sock.close()
            raise
        return sock

    def get(self, path: str, **headers: str) -> Answer:
        return self.ask("GET", path, None, **headers)

    def post(self, path: str, body: object, **headers: str) -> Answer:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return self.ask("POST", path, data, **{"content-type": JSON, **headers})

    def ask(self, method: str, path: str, body: bytes | None, **headers: str) -> Answer:
        """One request; ``_`` in a header's name is ``-``."""
        found = self.exchange(method, path, body, **headers)
        if not DOCUMENT:
            DOCUMENT.update(json.loads(json.dumps(openapi.document())))
        self.check(method, path, found)
        return found

    def exchange(self, method: str, path: str, body: object = None, **headers: str) -> Answer:
        """The same without a check of what comes back. :param body: bytes, or what is sent in JSON."""
        if body is not None and not isinstance(body, bytes):
            body, headers = json.dumps(body).encode(), {"content-type": JSON, **headers}
        connection = http.client.HTTPConnection("localhost", self.at if isinstance(self.at, int) else None, WAIT_S)
        connection.sock = self.connect()
        given = {name.replace("_", "-"): value for name, value in headers.items()}
        if self.token:
            given.setdefault("authorization", f"Bearer {self.token}")
        try:
            connection.request(method, path, body, given)
            response = connection.getresponse()
            data = response.read()
        finally:
            connection.close()
        found = {name.lower(): value for name, value in response.getheaders()}
        is_json = found.get("content-type") == JSON
        return Answer(response.status, found, json.loads(data) if is_json else data.decode())

    def check(self, method: str, path: str, found: Answer) -> None:
        """Hold a response against the document."""
        operation = self._operation(method, path.partition("?")[0])
        if operation is None:
            assert found.status in (400, 401, 403, 404, 405), found
            return
        assert str(found.status) in operation["responses"], (path, found)
        response = operation["responses"][str(found.status)]
        if found.status >= 400:
            assert found.body["error"] in response["description"].split(", "), (path, found)
        (content,) = response["content"].values()
        if isinstance(found.body, dict):
            jsonschema.validate(found.body, self._resolved(content["schema"]))

    def _operation(self, method: str, path: str) -> dict[str, Any] | None:
        for known, methods in DOCUMENT["paths"].items():
            if re.fullmatch(re.sub(r"{\w+}", "[^/]+", known), path) and method.lower() in methods:
                operation: dict[str, Any] = methods[method.lower()]
                return operation
        return None

    def _resolved(self, schema: dict[str, Any]) -> dict[str, Any]:
        named = schema.get("$ref", "").rpartition("/")[2]
        found: dict[str, Any] = DOCUMENT["components"]["schemas"][named] if named else schema
        return found

    def events(self, after: str = "", query: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
        """The events of the stream, each with its ID, until this is closed."""
        with self.connect() as sock:
            last = f"Last-Event-ID: {after}\r\n" if after else ""
            token = f"Authorization: Bearer {self.token}\r\n"
            sock.sendall(f"GET /v1/events{query} HTTP/1.1\r\nHost: localhost\r\n{token}{last}\r\n".encode())
            with sock.makefile("rb") as file:
                assert b" 200 " in file.readline()
                event = ""
                for line in file:
                    word, _, value = line.decode().strip().partition(": ")
                    if word == "id":
                        event = value
                    elif word == "data":
                        yield event, json.loads(value)
