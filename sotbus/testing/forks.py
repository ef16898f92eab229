"""A second process for a test: a fork that runs one function and exchanges values over pipes."""

from __future__ import annotations

import json
import os
import select
import signal
import time
import warnings
from collections.abc import Callable
from types import TracebackType
from typing import Any

from sotbus.machine.processes import stat_fields

ANSWER_S = 30.0
"""Seconds to wait for a value from the other process. It is long, because only a failing test reaches it."""

TIMES = 5
"""Number of consecutive checks that must find a process asleep before it counts as blocked.

One check is not enough, because a process also sleeps briefly when it starts a thread.
"""


class JsonChannel:
    """One end of a two-way channel between processes. Each value is sent as one line of JSON."""

    def __init__(self, read_fd: int, write_fd: int) -> None:
        self._read_fd = read_fd
        self._write_fd = write_fd
        self._pending = b""

    def send(self, value: object) -> None:
        os.write(self._write_fd, json.dumps(value).encode() + b"\n")

    def receive(self, within_s: float = ANSWER_S) -> Any:
        """Return the next value. *Errors*: TimeoutError; EOFError if the other process has exited."""
        deadline = time.monotonic() + within_s
        while b"\n" not in self._pending:
            ready, _, _ = select.select([self._read_fd], [], [], max(0.0, deadline - time.monotonic()))
            if not ready:
                raise TimeoutError(f"the other process sent nothing for {within_s:g}s")
            more = os.read(self._read_fd, 65536)
            if not more:
                raise EOFError("the other process exited")
            self._pending += more
        line, _, self._pending = self._pending.partition(b"\n")
        return json.loads(line)

    def has_more(self) -> bool:
        """Return whether data or end-of-file is waiting to be received."""
        return b"\n" in self._pending or bool(select.select([self._read_fd], [], [], 0)[0])

    def close(self) -> None:
        os.close(self._read_fd)
        os.close(self._write_fd)


class Fork(JsonChannel):
    """A child process that runs ``work`` with its end of the channel. Leaving the ``with`` block kills it."""

    def __init__(self, work: Callable[[JsonChannel], object]) -> None:
        to_child = os.pipe()
        to_parent = os.pipe()
        with warnings.catch_warnings():
            # Python 3.12 warns about forking with threads. The child takes none of their locks and ends with _exit.
            warnings.simplefilter("ignore", DeprecationWarning)
            self.pid = os.fork()
        if self.pid == 0:
            status = 1
            try:
                os.close(to_child[1])
                os.close(to_parent[0])
                signal.signal(signal.SIGINT, signal.default_int_handler)
                line = JsonChannel(to_child[0], to_parent[1])
                try:
                    work(line)
                    status = 0
                except BaseException as error:
                    line.send({"raised": f"{type(error).__name__}: {error}"})
            finally:
                os._exit(status)
        os.close(to_child[0])
        os.close(to_parent[1])
        super().__init__(to_parent[0], to_child[1])
        self._waited = False

    def __enter__(self) -> Fork:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()
        self.close()

    def kill(self) -> None:
        """Kill the child with SIGKILL and wait for it."""
        if not self._waited:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
            self._waited = True

    def interrupt(self) -> None:
        """Raise KeyboardInterrupt in the child's main thread."""
        os.kill(self.pid, signal.SIGINT)

    def until_asleep(self) -> None:
        """Wait until the child process is blocked: several checks in a row find its main thread asleep in the kernel.

        Return at once if its state cannot be read.
        """
        seen = 0
        deadline = time.monotonic() + ANSWER_S
        while time.monotonic() < deadline:
            try:
                state = (stat_fields(self.pid) or ["X"])[0]
            except OSError:
                return
            seen = seen + 1 if state in "SD" else 0
            if seen == TIMES:
                return
            time.sleep(0.001)
        raise TimeoutError("the other process never blocked")
