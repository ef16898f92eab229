"""The end of a waiting command that nobody listens to any more."""

from __future__ import annotations

import os
import threading
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.errors import EX_FAILED, NotJoined
from sotbus.machine.daemon_thread import start_daemon_thread

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.client.session.foreground import Foreground

READER_S = 0.2
"""Seconds between two checks that the command's output still has a reader."""

AGENT_S = 1.0
"""Seconds between two checks that its agent is present. Each reads a file, which may be on a network mount."""


@contextmanager
def exit_if_orphaned(foreground: Foreground | None) -> Iterator[None]:
    """Exit at once if, during this block, nobody reads the output any more or the agent goes.

    There is no other sign that Ctrl-C has ended an ssh without a terminal, or that the caller was killed. The node
    withdraws the questions of a process that has exited.

    :param foreground: None for a command that does not act for its session.

    *Errors*: NoThread.
    """
    is_over = threading.Event()

    def watch_output() -> None:
        try:
            while not is_over.wait(READER_S):
                output.check_reader()
        except BrokenPipeError:
            os._exit(EX_FAILED)

    def watch_agent(agent: Foreground) -> None:
        try:
            while not is_over.wait(AGENT_S):
                agent.check_present()
        except NotJoined as error:
            with suppress(OSError):
                os.write(2, f"sotbus: {error}\n".encode())  # the main thread may hold the lock of sys.stderr
            os._exit(EX_FAILED)

    try:
        start_daemon_thread(watch_output, "sotbus reader")
        if foreground is not None and foreground.is_below_agent:
            start_daemon_thread(lambda: watch_agent(foreground), "sotbus agent")
        yield
    finally:
        is_over.set()
