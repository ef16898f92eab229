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

from sotbus.api import DialError
from sotbus_ssh import progress

FOLDER = os.path.dirname(os.path.abspath(__file__))

ASKPASS, PROXY_SHELL = os.path.join(FOLDER, "askpass.sh"), os.path.join(FOLDER, "proxy", "shell")

ERROR_BYTES = 1 << 20
"""How much of ssh's error output is kept to explain a failure. Each login logs about 15 KB."""

EXIT_S = 0.5
"""Seconds that ssh gets to pass on its last input and exit, before it is killed."""

STATUS_S = 3.0
"""Seconds to wait for the exit status after ssh has closed its output."""

Explain = Callable[[int | None, str], Exception]


def environment(*, use_masters: bool = True) -> dict[str, str]:
    """Return the environment in which no ssh can prompt, and in which that of a jump host logs its progress.

    :param use_masters: whether the ssh of a jump host may use a control master.
    """
    return {
        "DISPLAY": "none",  # before OpenSSH 8.4, SSH_ASKPASS is used only if it is set
        **os.environ,
        "SSH_ASKPASS": ASKPASS,
        "SSH_ASKPASS_REQUIRE": "force",
        "SHELL": PROXY_SHELL,
        "SOTBUS_SSH_SHELL": os.environ.get("SHELL", ""),
        "SOTBUS_SSH_NO_MASTER": "" if use_masters else "1",
    }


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
        :param use_masters: see :func:`environment`.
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
                raise DialError("ssh is not on the node's PATH", hint="install it, then run 'sotbus setup'") from None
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
        raise self._explain(self._process.returncode, self._log())

    async def _receive(self, max_bytes: int | None) -> bytes | bytearray:
        while self._master_s < math.inf:
            with trio.move_on_after(self._master_s):
                data = await self._stdio.receive_some(max_bytes)
                self._master_s = math.inf
                return data
            if progress.waits_for_master(log := self._log()):
                raise self._explain(None, log)
        return await self._stdio.receive_some(max_bytes)

    def _log(self) -> str:
        fd = self._errors.fileno()
        return os.pread(fd, ERROR_BYTES, max(0, os.fstat(fd).st_size - ERROR_BYTES)).decode(errors="replace")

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
