"""The deferral of Ctrl-C while a handler runs in the main thread, where KeyboardInterrupt would cut it short."""

from __future__ import annotations

import signal
import threading
import types
from contextlib import closing
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from collections.abc import Coroutine, Generator

T = TypeVar("T")

STOP_S = 5.0
"""Seconds that a service's running handlers get to return, once it is asked to stop."""


class DeferredInterrupt:
    """A context manager that holds back a first Ctrl-C until its block ends, or for ``STOP_S``.

    It does nothing outside the main thread, or if the program has its own handler, which may be an emergency stop.
    """

    def __enter__(self) -> None:
        self._timer: threading.Timer | None = None
        self._previous = signal.getsignal(signal.SIGINT)
        self._is_active = threading.current_thread() is threading.main_thread() and _only_interrupts(self._previous)
        if self._is_active:
            signal.signal(signal.SIGINT, self._defer)

    def _defer(self, *_: object) -> None:
        signal.signal(signal.SIGINT, self._previous)
        self._timer = threading.Timer(STOP_S, signal.pthread_kill, (threading.get_ident(), signal.SIGINT))
        self._timer.daemon = True
        self._timer.start()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._is_active and signal.getsignal(signal.SIGINT) == self._defer:
            signal.signal(signal.SIGINT, self._previous)
        if self._timer is not None:
            self._timer.cancel()
            if kind is not KeyboardInterrupt:
                signal.raise_signal(signal.SIGINT)


def _only_interrupts(handler: object) -> bool:
    """Check whether a signal handler is Python's or trio's."""
    return handler is signal.default_int_handler or str(getattr(handler, "__module__", "")).startswith("trio.")


@types.coroutine
def defer_interrupts(coroutine: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
    """Await a trio coroutine, with each of its steps in a :class:`DeferredInterrupt`.

    The caller must be protected from KeyboardInterrupt, so that trio delivers a deferred one to its main task.
    """
    outcome = None
    with closing(coroutine):
        while True:
            with DeferredInterrupt():
                try:
                    request = coroutine.send(outcome)
                except StopIteration as stop:
                    result: T = stop.value
                    return result
            outcome = yield request
