"""An ssh process, used as a byte stream."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import IO

import trio

from sotbus_ssh import progress
from sotbus_ssh.client import ERROR_BYTES, EXIT_S, STATUS_S, environment, not_installed, read_log

Explain = Callable[[int | None, str], Exception]


class SshStream(trio.abc.Stream):
    """The standard input and output of a running ssh. When its output ends, reading raises the reason."""

    def __init__(self, process: trio.Process, errors: IO[bytes], explain: Explain, master_s: float) -> None:
        assert process.stdio is not None
        self._process, self._stdio, self._errors, self._explain = process, process.stdio, errors, explain
        self._master_s = master_s

    @classmethod
    async def open(
        cls, command: Sequence[str], explain: Explain, master_s: float = math.inf, *, use_masters: bool = True
    ) -> SshStream:
        """Start ssh without a terminal. *Errors*: DialError, OSError.

        :param explain: takes the exit status, or None if ssh still runs, and the error output. It returns the error
            to raise.
        :param master_s: reading fails if a control master has not answered after this many seconds.
        :param use_masters: see :func:`client.environment`.
        """
        errors = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115  (unlike a pipe, it needs no task that reads it)
        try:
            process = await trio.lowlevel.open_process(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=environment(use_masters=use_masters),
                start_new_session=True,
            )
        except BaseException as error:
            errors.close()
            if isinstance(error, FileNotFoundError):
                raise not_installed() from None
            raise
        return cls(process, errors, explain, master_s)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stdio.send_all(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await self._stdio.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if data := await self._receive(max_bytes):
            if self._errors.tell() > ERROR_BYTES:  # ssh shares this position, and logs for months
                self._errors.truncate(self._errors.seek(0))
            return bytes(data)
        with trio.move_on_after(STATUS_S):
            await self._process.wait()
        raise self._explain(self._process.returncode, read_log(self._errors))

    async def _receive(self, max_bytes: int | None) -> bytes | bytearray:
        while self._master_s < math.inf:
            with trio.move_on_after(self._master_s):
                data = await self._stdio.receive_some(max_bytes)
                self._master_s = math.inf
                return data
            if progress.waits_for_master(log := read_log(self._errors)):
                raise self._explain(None, log)
        return await self._stdio.receive_some(max_bytes)

    async def aclose(self) -> None:
        """End ssh, and the programs that it started for jump hosts."""
        try:
            await self._stdio.aclose()
            with trio.move_on_after(EXIT_S):
                await self._process.wait()
        finally:
            self._errors.close()
            if self._process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(self._process.pid, signal.SIGKILL)
                with trio.CancelScope(shield=True):
                    await self._process.wait()
