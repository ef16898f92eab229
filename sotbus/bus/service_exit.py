"""The rule for which exceptions of a handler count as a death of the service, and which as a request to stop."""

from __future__ import annotations

import inspect
import signal
import traceback
from itertools import pairwise
from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from types import FrameType

STOPS = (Exception, trio.Cancelled, KeyboardInterrupt, GeneratorExit)
"""The exceptions that are never a death."""


def is_death(error: BaseException) -> bool:
    """Check whether an exception ends the program although nobody has asked it to stop, as argparse's does."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_death, error.exceptions))
    if isinstance(error, STOPS):
        return False
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    return not any(_is_signal_handler(frame, caller) for caller, frame in pairwise(frames))


def follows_exit_of_task(cancelled: BaseException) -> bool:
    """Check whether a cancellation is due to an exit from an asyncio task, such as one that a handler has started.

    Such an exit bypasses the handler: it ends the loop, and ``asyncio.run`` then cancels all tasks. Its status does not
    matter, since argparse exits with 0 after ``--help``.
    """
    error = cancelled.__context__
    if not isinstance(error, SystemExit):
        return False
    flags = [frame.f_code.co_flags for frame, _ in traceback.walk_tb(error.__traceback__)]
    return any(flag & inspect.CO_COROUTINE for flag in flags) and is_death(error)


def _is_signal_handler(frame: FrameType, caller: FrameType) -> bool:
    """Check whether a frame runs a signal handler.

    Python passes the interrupted frame to a handler, which identifies it even if it has uninstalled itself. One that
    has deleted its arguments is found among the installed handlers.
    """
    for value in frame.f_locals.values():
        arguments = value if type(value) is tuple else (value,)
        if any(argument is caller for argument in arguments):
            return True
    handlers = map(signal.getsignal, signal.valid_signals())
    return any(getattr(handler, "__code__", None) is frame.f_code for handler in handlers)
