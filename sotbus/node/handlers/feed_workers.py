"""The processes that search this box's mail for the feed, and the pages of their output.

A long search in the node would hold the interpreter's lock and delay sends, and a slow pattern could not be stopped.
"""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.bus.feed.bounded_pattern import CostlyPattern
from sotbus.errors import Busy, SotbusError
from sotbus.machine.files import error_reason
from sotbus.wire.feed import EX_COSTLY_PATTERN, FeedPage

if TYPE_CHECKING:
    from collections.abc import Mapping

COMMAND = (sys.executable, "-P", "-m", "sotbus.cli.feed_worker")

MAX_WORKERS = 16

PAGE_BYTES = 256 * 1024
"""Maximum size of a page's text. Quoting can double it, and a response is limited to 1 MiB."""

PAGE_S = 2.0
"""Seconds after which a page is returned even if it is empty, so that a long search outlasts a link's timeout."""

GATHER_S = 0.05
"""Seconds for which a page waits for more after its first bytes."""

IDLE_S = 15.0
"""Seconds after which a search ends if nobody has asked for its next page."""

AGAIN = "run the command again"


class _Worker:
    """A running search. Cancelling ``lease`` ends it."""

    def __init__(self, process: trio.Process) -> None:
        self.process = process
        self.to_input, self.input = trio.open_memory_channel[bytes](0)
        self.lease = trio.CancelScope(deadline=trio.current_time() + IDLE_S)


class FeedWorkers:
    """The running searches, by their tokens. Trio thread only. *Errors*: SotbusError.

    :param environ: the environment in which a command finds this node and its config.
    """

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self._workers: dict[str, _Worker] = {}

    async def begin(self, query: str, bound_s: float) -> FeedPage:
        """Start a search, and return its first page. ``query`` is one line of JSON."""
        if len(self._workers) >= MAX_WORKERS:
            raise Busy(f"{MAX_WORKERS} searches of its mail are running", hint="end a 'sotbus human feed --follow'")
        try:
            process = await trio.lowlevel.open_process(
                COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self._environ, start_new_session=True
            )
        except OSError as error:
            raise SotbusError(f"cannot start a search of its mail: {error_reason(error)}") from error
        token = os.urandom(16).hex()
        self._workers[token] = _Worker(process)
        trio.lowlevel.spawn_system_task(self._keep, token, query)
        return await self.read(token, bound_s)

    async def _keep(self, token: str, query: str) -> None:
        """Give a worker its query and further input, and end it with its lease or with the node."""
        worker = self._workers[token]
        process = worker.process
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            with worker.lease:
                with suppress(trio.BrokenResourceError):  # the next page says that it has ended
                    await process.stdin.send_all(f"{query}\n".encode())
                    async for piece in worker.input:
                        await process.stdin.send_all(piece)
                await trio.sleep_forever()
        finally:
            del self._workers[token]
            process.kill()
            await trio.aclose_forcefully(process.stdin)
            await trio.aclose_forcefully(process.stdout)
            await process.wait()

    async def write(self, token: str, piece: str, bound_s: float) -> FeedPage:
        """Give a search a piece of the position at which it resumes, and return an empty page."""
        worker = self._renew(token)
        with trio.move_on_after(bound_s / 2):
            await worker.to_input.send(piece.encode(errors="replace"))
            return FeedPage(text="", search=token)
        raise SotbusError("the search of its mail was interrupted", hint=AGAIN)

    def _renew(self, token: str) -> _Worker:
        worker = self._workers.get(token)
        if worker is None:
            raise SotbusError("the search of its mail has ended, as after a restart of its node", hint=AGAIN)
        worker.lease.deadline = trio.current_time() + IDLE_S
        return worker

    async def read(self, token: str, bound_s: float) -> FeedPage:
        """Return the next page of a search."""
        worker = self._renew(token)
        assert worker.process.stdout is not None
        text = bytearray()
        with trio.move_on_after(min(PAGE_S, bound_s / 2)) as wait:
            while len(text) < PAGE_BYTES:
                try:
                    piece = await worker.process.stdout.receive_some(PAGE_BYTES - len(text))
                except (trio.BusyResourceError, trio.ClosedResourceError) as error:
                    raise SotbusError("the search of its mail was interrupted", hint=AGAIN) from error
                if not piece:
                    status = await worker.process.wait()
                    worker.lease.cancel()
                    _check_status(status)
                    return FeedPage(text=text.decode())
                text += piece
                wait.deadline = min(wait.deadline, trio.current_time() + GATHER_S)
        return FeedPage(text=text.decode(), search=token)


def _check_status(status: int) -> None:
    if status == EX_COSTLY_PATTERN:
        raise CostlyPattern
    if status:
        raise SotbusError(f"the search of its mail ended with status {status}", hint="see its node's log")
