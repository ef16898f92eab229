"""Threads without trio: for the node's log, and for commands that a hung file system must not block."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from sotbus.errors import NoThread

if TYPE_CHECKING:
    from collections.abc import Callable


def start_daemon_thread(work: Callable[[], object], name: str) -> threading.Thread:
    """Run ``work``, which must not raise, in a thread that does not keep the process alive.

    *Errors*: :class:`NoThread`: no thread could be started, and ``work`` is never called.
    """
    thread = threading.Thread(target=work, name=name, daemon=True)
    try:
        thread.start()
    except (RuntimeError, MemoryError) as error:
        raise no_thread(error) from error
    return thread


def no_thread(error: Exception) -> NoThread:
    """Convert the error from a failed thread start to :class:`NoThread`."""
    return NoThread(
        f"cannot start a thread ({error or type(error).__name__}); nothing was done",
        hint="raise the process limit (ulimit -u, TasksMax= in the unit, or the container's pids.max)",
    )
