"""Ends a hook that takes too long, with exit status 0: the harness waits for it, and a turn is worth more.

A call into a file system that hangs cannot be given up by the thread that made it, so a second one ends the process.
"""

from __future__ import annotations

import _thread
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


def end_after(bound_s: float) -> Callable[[], object]:
    """End this process after so many seconds, unless the returned function is called before.

    Whatever is under way is left as a killed process leaves it: nothing is half written. Where the system has no thread
    left, there is no deadline.
    """
    done = _thread.allocate_lock()
    done.acquire()

    def wait() -> None:
        if not done.acquire(timeout=bound_s):
            try:
                os.write(2, f"sotbus hook: timed out after {bound_s:g}s; the turn continues\n".encode())
            finally:
                os._exit(0)

    try:
        _thread.start_new_thread(wait, ())
    except RuntimeError:
        pass
    return done.release
