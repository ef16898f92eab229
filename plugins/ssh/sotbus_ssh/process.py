"""An ssh process, used as a byte stream."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import IO

import trio

from sotbus.api import DialError

ASKPASS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "askpass.sh")

ERROR_BYTES = 1 << 14
"""How much of the end of ssh's error output is kept to explain a failure."""

EXIT_S = 0.5
"""Seconds that ssh gets to pass on its last input and exit, before it is killed."""

STATUS_S = 3.0
"""Seconds to wait for the exit status after ssh has closed its output."""

Explain = Callable[[int | None, str], Exception]


def environment() -> dict[str, str]:
    """Return the environment in which neither ssh nor the ssh of a jump host can prompt."""
    # Before OpenSSH 8.4, SSH_ASKPASS is used only if DISPLAY is set.
    return {"DISPLAY": "none", **os.environ, "SSH_ASKPASS": ASKPASS, "SSH_ASKPASS_REQUIRE": "force"}


class SshStream(trio.abc.Stream):
    """The standard input and output of a running ssh. When its output ends, reading raises the reason."""

    def __init__(self, process: trio.Process, errors: IO[bytes], explain: Explain) -> None:
        assert process.stdio is not None
        self._process, self._stdio, self._errors, self._explain = process, process.stdio, errors, explain

    @classmethod
    async def open(cls, command: Sequence[str], explain: Explain) -> SshStream:
        """Start ssh without a terminal. *Errors*: DialError, OSError.

        :param explain: takes the exit status and the end of the error output, and returns the error to raise.
        """
        errors = tempfile.TemporaryFile()  # noqa: SIM115  (unlike a pipe, it needs no task that reads it)
        try:
            process = await trio.lowlevel.open_process(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=environment(),
                start_new_session=True,
            )
        except BaseException as error:
            errors.close()
            if isinstance(error, FileNotFoundError):
                raise DialError("ssh is not on the node's PATH", hint="install it, then run 'sotbus setup'") from None
            raise
        return cls(process, errors, explain)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stdio.send_all(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await self._stdio.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if data := await self._stdio.receive_some(max_bytes):
            return bytes(data)
        with trio.move_on_after(STATUS_S):
            await self._process.wait()
        fd = self._errors.fileno()
        errors = os.pread(fd, ERROR_BYTES, max(0, os.fstat(fd).st_size - ERROR_BYTES))
        raise self._explain(self._process.returncode, errors.decode(errors="replace").replace("\r", ""))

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
