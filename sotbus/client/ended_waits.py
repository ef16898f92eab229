"""The end of a wait in a program that goes on running, which its node must learn (docs/adr/0028-questions.md).

The node may be down. So the program first leaves a note in the state folder, which a node reads before it delivers any
question. A note is an empty folder with the wait's ID as its name: making one needs no file descriptor, which may be
just what the program has run out of. It needs no sync either, since no asker outlasts a power loss.
"""

from __future__ import annotations

import math
import os
import re
import threading
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.client.connection import RESPONSE_WAIT_S
from sotbus.client.session.autostart import make_node_client
from sotbus.client.state_folder import find_state_folder
from sotbus.errors import BadRequest, NoThread, SotbusError
from sotbus.folder.folder import PRIVATE_FOLDER
from sotbus.machine.daemon_thread import start_daemon_thread
from sotbus.machine.threads import run_in_thread
from sotbus.wire.sending import EndWaitsRequest

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable

    from sotbus.client.session.client import Client

FOLDER = "ended-waits"

WAIT_ID = re.compile(r"[0-9a-f]{32}")

RETRY_S = 0.5
"""Seconds between attempts to report an end that could be neither stored nor told."""


def check_wait_id(wait_id: str) -> None:
    """Check the form of a wait's ID. *Errors*: BadRequest."""
    if not WAIT_ID.fullmatch(wait_id):
        raise BadRequest("a wait's ID must be 32 hexadecimal digits; nothing was done")


def list_notes(state: str) -> list[str]:
    """Return the IDs of the waits whose ends are noted in a state folder. Errors are ignored."""
    with suppress(OSError):
        return list(filter(WAIT_ID.fullmatch, os.listdir(f"{state}/{FOLDER}")))
    return []


def remove_notes(state: str, wait_ids: Iterable[str]) -> None:
    """Remove notes. Errors are ignored."""
    for wait_id in wait_ids:
        with suppress(OSError):
            os.rmdir(f"{state}/{FOLDER}/{wait_id}")


@dataclass
class AskerWait:
    """One call of ``ask`` or ``gather``. Its questions carry ``id``.

    The caller sets ``is_settled`` if none of them needs a withdrawal any more.
    """

    id: str = field(default_factory=lambda: os.urandom(16).hex())
    is_settled: bool = False


class WaitEnder:
    """The reporter of one program's ended waits.

    :param open_client: returns a client of the program's session. It may block, and any thread may call it.
    """

    def __init__(self, open_client: Callable[[], Client]) -> None:
        self._open_client = open_client
        self._ended: list[str] = []
        self._reporting = trio.Lock()
        self._threads = trio.CapacityLimiter(math.inf)  # a report that hangs must not keep the next from its note
        self._mutex = threading.Lock()
        self._unreported: list[str] = []

    @asynccontextmanager
    async def waiting(self) -> AsyncIterator[AskerWait]:
        """Have the node withdraw the questions of the block, however it ends.

        *Cancellation*: is reported at once, even while a send goes on. That takes at most 5 s.
        """
        wait = AskerWait()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._end_when_cancelled, wait)
                try:
                    yield wait
                except SotbusError as error:
                    wait.is_settled = not error.outcome_unknown  # any error after a send has that
                    raise
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:  # callers expect the error itself
            failures = [failure for failure in group.exceptions if not isinstance(failure, trio.Cancelled)]
            first = (failures or group.exceptions)[0]
            raise first from first.__cause__

    async def _end_when_cancelled(self, wait: AskerWait) -> None:
        try:
            await trio.sleep_forever()
        finally:
            if not wait.is_settled:
                await self._end(wait.id)

    async def _end(self, wait_id: str) -> None:
        """Report the end of a wait. Those that end together share a request."""
        self._ended.append(wait_id)
        with trio.CancelScope(shield=True):
            async with self._reporting:
                wait_ids = self._ended
                self._ended = []
                if not wait_ids:
                    return
                with trio.move_on_after(RESPONSE_WAIT_S / 2), suppress(NoThread):
                    await run_in_thread(partial(self._report_or_keep, wait_ids), self._threads)

    def _report_or_keep(self, wait_ids: list[str]) -> None:
        """Report the end of some waits. If that fails, a daemon thread goes on trying, even after the bus is closed."""
        if self._report(wait_ids):
            return
        with self._mutex:
            if not self._unreported:
                start_daemon_thread(self._keep_reporting, "sotbus waits")
            self._unreported += wait_ids

    def _keep_reporting(self) -> None:
        while True:
            time.sleep(RETRY_S)
            with self._mutex:
                wait_ids = self._unreported[:]
            if not self._report(wait_ids):
                continue
            with self._mutex:
                del self._unreported[: len(wait_ids)]
                if not self._unreported:
                    return

    def _report(self, wait_ids: list[str]) -> bool:
        """Note the end of some waits, and tell the node. Return whether either has succeeded."""
        is_reported = False
        with suppress(SotbusError, OSError):
            client = self._open_client()
            is_reported = _leave_notes(find_state_folder(client)[0], wait_ids)
            make_node_client(client).call(EndWaitsRequest(wait_ids))
            is_reported = True
        return is_reported


def _leave_notes(state: str, wait_ids: list[str]) -> bool:
    folder = f"{state}/{FOLDER}"
    try:
        for path in (folder, *(f"{folder}/{wait_id}" for wait_id in wait_ids)):
            with suppress(FileExistsError):
                os.mkdir(path, PRIVATE_FOLDER)
    except OSError:
        return False
    return True
