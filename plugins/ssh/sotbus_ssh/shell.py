"""A running ssh whose remote command is ``sh``, which reads one command after another from its standard input."""

from __future__ import annotations

import math
import os
import secrets
import selectors
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress

from sotbus.api import DialError
from sotbus_ssh import client, progress

POLL_S = 0.25
"""Seconds between checks whether ssh has exited. A control master may hold its output open after that."""

FRAME = (
    "printf %s {marker}; "
    '{{ sotbus_end=$( ({script}\n) </dev/null 2>&1 >&3 3>&-; echo "{marker}$?"); }} 3>&1; '
    'printf %s {marker} "$sotbus_end" {marker}\n'
)
"""A command that prints the output, the error output and the status of a script, each between two markers.

The standard error of ssh cannot carry the error output, because the log of ssh is mixed into it.
"""

MARKERS = 4


class NoAnswerError(Exception):
    """The shell will not answer: ssh has ended, or it waits for a control master in vain."""


class Shell:
    """An ssh process without a terminal, in its own process group. The owner must call :meth:`close`."""

    def __init__(self, command: Sequence[str], *, use_masters: bool) -> None:
        """Start ssh. *Errors*: DialError."""
        try:
            self._errors = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115  (unlike a pipe, it needs no reader)
        except OSError as error:
            raise DialError(f"cannot create a temporary file for ssh: {error.strerror}") from error
        try:
            self._process = subprocess.Popen(
                command,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._errors,
                env=client.environment(use_masters=use_masters),
                start_new_session=True,
            )
        except OSError as error:
            self._errors.close()
            if isinstance(error, FileNotFoundError):
                raise client.not_installed() from None
            raise DialError(f"cannot run ssh: {error.strerror}") from error
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._input, self._output = self._process.stdin, self._process.stdout
        os.set_blocking(self._input.fileno(), False)

    @property
    def status(self) -> int | None:
        """The exit status of ssh, or None if it still runs."""
        return self._process.poll()

    def log(self) -> str:
        return client.read_log(self._errors)

    def run(self, script: str, timeout_s: float, master_s: float = math.inf) -> tuple[int, bytes, bytes]:
        """Run a script in a subshell. Return its status, its output and its error output.

        *Errors*: NoAnswerError, TimeoutError. After either, the shell can only be closed.

        :param master_s: give up if a control master has not answered after this many seconds.
        """
        if self._input.closed:
            raise NoAnswerError
        marker = secrets.token_hex(16)
        request = os.fsencode(FRAME.format(marker=marker, script=script))
        _, output, errors, status, _ = self._exchange(request, marker.encode(), timeout_s, master_s)
        return int(status), output, errors

    def _exchange(self, request: bytes, marker: bytes, timeout_s: float, master_s: float) -> list[bytes]:
        """Send a request, and return the answer split at the markers. Banners come before the first."""
        began, answer, markers, searched = time.monotonic(), bytearray(), 0, 0
        with selectors.DefaultSelector() as selector:
            selector.register(self._input, selectors.EVENT_WRITE)
            selector.register(self._output, selectors.EVENT_READ)
            while True:
                has_ended, left_s = self.status is not None, began + timeout_s - time.monotonic()
                ready = [key.fileobj for key, _ in selector.select(max(0.0, min(POLL_S, left_s)))]
                if self._input in ready and not (request := self._send(request)):
                    selector.unregister(self._input)
                if self._output in ready:
                    answer += self._receive()
                    while (found := answer.find(marker, searched)) >= 0:
                        markers, searched = markers + 1, found + len(marker)
                    if markers >= MARKERS:
                        return bytes(answer).split(marker, MARKERS)
                    searched = max(searched, len(answer) - len(marker))
                elif has_ended or (time.monotonic() - began > master_s and progress.waits_for_master(self.log())):
                    raise NoAnswerError
                if left_s <= 0:
                    raise TimeoutError

    def _send(self, data: bytes) -> bytes:
        """Write without blocking, and return the rest."""
        try:
            return data[self._input.write(data) or 0 :]
        except BrokenPipeError:
            return b""

    def _receive(self) -> bytes:
        if data := self._output.read(1 << 16):
            return data
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(client.STATUS_S)
        raise NoAnswerError

    def close(self) -> None:
        """End and reap ssh, and end the programs that it started for jump hosts. Further calls do nothing."""
        if self._input.closed:
            return
        try:
            self._input.close()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(client.EXIT_S)
        finally:
            with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group that has only zombies
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._output.close()
            self._errors.close()
