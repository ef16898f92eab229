"""Runs sotbus's hooks below the SDK's engine.

sotbus identifies a call by the harness above it, but the SDK's hooks run in the engine's parent, and the engine loads
no ``hooks.json``. So it is started through a script that first forks ``worker.py``, which stays its child.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shlex
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from sotbus_antigravity.harness import VARIABLE

LAUNCHER = """\
#!/bin/sh
{variable}= {worker} $$ {command} </dev/null >/dev/null 2>&1 &
exec {engine} "$@"
"""

MAX_LINE_BYTES = 1 << 20
"""More than the worker's longest reply."""

Result = tuple[int | None, str, str]
"""A hook's exit status, output and errors."""

NOT_RUN: Result = (None, "", "")


class Runner:
    """An async context manager. ``launcher`` is the program to start in place of the engine.

    *Errors*: OSError on entry, if the temporary folder cannot hold a socket and a program.
    """

    def __init__(self, engine: str, command: Sequence[str]) -> None:
        self._engine, self._command = engine, command
        self._numbers = itertools.count()
        self._results: dict[int, asyncio.Future[Result]] = {}
        self._connected = asyncio.Event()
        self._writer: asyncio.StreamWriter | None = None

    async def __aenter__(self) -> Runner:
        with ExitStack() as stack:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="sotbus-"))
            self.launcher, socket = f"{folder}/engine", f"{folder}/socket"
            self._write_launcher(socket)
            self._server = await asyncio.start_unix_server(self._accept, socket, limit=MAX_LINE_BYTES)
            self._folder = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        self._folder.close()
        if self._writer is not None:
            self._writer.close()
            self._reading.cancel()
            await asyncio.wait([self._reading])

    async def run(self, event: str, hook_input: Mapping[str, object]) -> Result:
        """Run ``sotbus hook EVENT``. *Cancellation* kills it."""
        await self._connected.wait()
        number = next(self._numbers)
        if not self._send({"number": number, "event": event, "input": hook_input}):
            return NOT_RUN
        self._results[number] = asyncio.get_running_loop().create_future()
        try:
            return await self._results[number]
        except asyncio.CancelledError:
            self._send({"number": number})
            raise
        finally:
            del self._results[number]

    def _write_launcher(self, socket: str) -> None:
        worker = shlex.join([sys.executable, "-IS", str(Path(__file__).with_name("worker.py")), socket])
        words = {"worker": worker, "command": shlex.join(self._command), "engine": shlex.quote(self._engine)}
        Path(self.launcher).write_bytes(os.fsencode(LAUNCHER.format(variable=VARIABLE, **words)))
        os.chmod(self.launcher, 0o700)
        if not os.access(self.launcher, os.X_OK):
            raise PermissionError(f"programs cannot run in {tempfile.gettempdir()}; set TMPDIR")

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._writer is not None:  # an SDK program that the agent runs inherits the launcher
            writer.close()
            return
        self._writer, self._reading = writer, asyncio.create_task(self._read(reader, writer))
        self._connected.set()

    def _send(self, request: Mapping[str, object]) -> bool:
        if self._writer is None or self._writer.is_closing():
            return False
        self._writer.write(json.dumps(request).encode() + b"\n")
        return True

    async def _read(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, ValueError):
            async for line in reader:
                number, status, output, errors = json.loads(line)
                self._resolve(number, (status, output, errors))
        writer.close()
        for number in self._results:
            self._resolve(number, NOT_RUN)

    def _resolve(self, number: int, result: Result) -> None:
        if number in self._results and not self._results[number].done():
            self._results[number].set_result(result)
