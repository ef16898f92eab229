"""Blocking work in trio's worker threads, raising :class:`~sotbus.errors.NoThread` if no thread can be started.

In that case (RLIMIT_NPROC, a cgroup's ``pids.max``, no memory for a stack) ``trio.to_thread.run_sync`` raises
RuntimeError, which cannot be distinguished from an error in the work itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.errors import SotbusError
from sotbus.runtime.daemon_thread import no_thread

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

OLDEST_TRIO = (0, 27)
"""The oldest supported trio, as in pyproject.toml. With 0.25 and 0.26, stopping a node fails with a TypeError."""


def check_trio() -> None:
    """Check that an old trio earlier on the import path does not shadow the installed one. *Errors*: SotbusError."""
    if tuple(int(part) for part in trio.__version__.split(".")[:2]) < OLDEST_TRIO:
        oldest = ".".join(map(str, OLDEST_TRIO))
        raise SotbusError(
            f"trio {trio.__version__} in {trio.__path__[0]} is too old; sotbus needs {oldest} or newer",
            hint=f"remove its folder from PYTHONPATH, or run: pip install 'trio>={oldest}'",
        )


check_trio()  # here, since the node, the API and 'watch' all import this module before they start trio


async def run_in_thread(work: Callable[[], T], limiter: trio.CapacityLimiter, *, abandon_on_cancel: bool = True) -> T:
    """Run ``work`` in a worker thread, and return its result or raise its exception.

    :param limiter: limits the threads for this kind of work. Do not pass trio's default limiter, which is shared.
    :param abandon_on_cancel: whether a cancelled call returns at once and leaves ``work`` running.

    *Errors*: :class:`NoThread` if no thread could be started; ``work`` has not run.
    *Cancellation*: work that is still waiting for a thread never runs. Running work is abandoned, or awaited if
    ``abandon_on_cancel`` is false.
    """
    begun = False

    def run() -> T:
        nonlocal begun
        begun = True
        return work()

    try:
        return await trio.to_thread.run_sync(run, abandon_on_cancel=abandon_on_cancel, limiter=limiter)
    except (RuntimeError, MemoryError) as error:
        if begun:
            raise
        raise no_thread(error) from error


def start_thread(work: Callable[[], object], done: Callable[[], object]) -> None:
    """Run ``work``, which must not raise, in a worker thread, then call ``done`` in that thread.

    No task waits for the result, which makes short work a third cheaper.

    *Errors*: :class:`NoThread`; neither function is then called.
    """
    try:
        trio.lowlevel.start_thread_soon(work, lambda _outcome: done())
    except (RuntimeError, MemoryError) as error:
        raise no_thread(error) from error
