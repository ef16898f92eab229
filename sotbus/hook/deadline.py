"""The time limit of a hook. The harness waits for its hooks, so a slow one exits with status 0 to free the turn.

A thread cannot abandon a call into a hung file system, so a second thread ends the process.
"""

from __future__ import annotations

import _thread
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


def end_after(bound_s: float) -> Callable[[], object]:
    """Exit this process after ``bound_s`` seconds, unless the returned function is called first.

    No cleanup runs, which is safe because every write tolerates a killed process. If no thread can be started, there is
    no time limit.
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
