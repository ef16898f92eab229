"""What a test makes go wrong inside a node's own process, by its environment (``sotbus_command.py``)."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any


def begin() -> None:
    if "TEST_LOOK_S" in os.environ:
        from sotbus.node.sockets import listener

        listener.LOOK_S = float(os.environ["TEST_LOOK_S"])
    if "TEST_QUIET_S" in os.environ:
        from sotbus.core.send import waiters
        from sotbus.supervision.expect import turn_ends

        turn_ends.QUIET_S = waiters.LOOK_EVERY_S = float(os.environ["TEST_QUIET_S"])
        turn_ends.TICK_S = turn_ends.IDLE_TICK_S = turn_ends.QUIET_S / 4
    if "TEST_HANGS" in os.environ:
        hang_while_there(os.environ["TEST_HANGS"])
    if "TEST_NO_THREADS" in os.environ:
        refuse_threads_while_there(os.environ["TEST_NO_THREADS"])


def hang_while_there(flag: str) -> None:
    """While the file ``flag`` is there, nothing below the path in it can be opened, as on a mount whose server is away;
    ``<flag>.met`` is there once somebody has tried."""
    real = os.open

    def slow(path: Any, *arguments: Any, **more: Any) -> int:
        while os.path.exists(flag) and os.fsdecode(path).startswith(Path(flag).read_text()):
            Path(f"{flag}.met").touch()
            time.sleep(0.02)
        return real(path, *arguments, **more)

    os.open = slow


def refuse_threads_while_there(path: str) -> None:
    """Trio gets no thread for as long as a file is there; a real shortage would hit the test's own processes too."""
    import trio._threads

    real = trio.lowlevel.start_thread_soon

    def start(*arguments: Any) -> None:
        if os.path.exists(path):
            raise RuntimeError("can't start new thread")
        real(*arguments)

    for module in (trio._threads, trio.lowlevel):
        setattr(module, "start_thread_soon", start)  # noqa: B010
