"""Makes one request to an MCP server that is started for it."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from subprocess import DEVNULL, PIPE, Popen, TimeoutExpired
from threading import Event, Thread
from typing import IO, Any

CLIENT = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "sotbus-hermes", "version": "1"}}

POLL_S = 0.1
START_S = 20.0
"""How long the server may take to start. It bounds its requests itself, and ``ask`` may wait for long."""

EXIT_S = 5.0
"""How long the server may take after its response, when it marks the mail as read."""


class McpError(Exception):
    """The server gave no result."""


def request(
    command: Sequence[str],
    method: str,
    params: Mapping[str, object],
    *,
    cwd: str | None = None,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> dict[str, Any]:
    """Return the request's result. The server has exited by then. *Errors*: McpError."""
    try:
        server = Popen(command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, cwd=cwd)
    except OSError as error:
        raise McpError(f"sotbus cannot be started: {error.strerror}") from error
    response: dict[str, Any] = {}
    started, answered = Event(), Event()

    def converse() -> None:
        assert server.stdin is not None
        assert server.stdout is not None
        with suppress(OSError, ValueError, TypeError), server.stdin, server.stdout:
            _write(server.stdin, id=1, method="initialize", params=CLIENT)
            _read(server.stdout)
            started.set()
            _write(server.stdin, method="notifications/initialized")
            _write(server.stdin, id=2, method=method, params=params)
            response.update(_read(server.stdout))
        answered.set()

    Thread(target=converse, name="sotbus-mcp", daemon=True).start()
    deadline = time.monotonic() + START_S
    try:
        while not answered.wait(POLL_S):
            if is_cancelled():
                server.kill()  # first, since the mail in a response that has been written by then counts as read
                answered.wait(EXIT_S)
                if not response:
                    raise McpError("the call was interrupted, but may have taken effect")
            if not started.is_set() and time.monotonic() > deadline:
                raise McpError(f"sotbus did not start within {START_S:g}s; run 'sotbus doctor'")
        with suppress(TimeoutExpired):
            server.wait(EXIT_S)
    finally:
        server.kill()
        server.wait()
    if not isinstance(result := response.get("result"), dict):
        raise McpError(str(response.get("error", "sotbus exited without a response; run 'sotbus doctor'")))
    return result


def _write(stream: IO[bytes], **message: object) -> None:
    stream.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")
    stream.flush()


def _read(stream: IO[bytes]) -> Any:
    """The next response; notifications are skipped."""
    while "id" not in (message := json.loads(stream.readline())):
        pass
    return message
