"""The start lock and the size-limited log of a node that a command has started in the background.

:mod:`sotbus.client.session.autostart` is the code that starts such a node.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import suppress

from sotbus.client.session.autostart import LOG_BYTES, open_log
from sotbus.state.log.log import STDERR, Sink
from sotbus.state.process import Notifier


class StartLock(Notifier):
    """The lock that keeps two commands from starting a node at once, as seen by the node that is being started.

    The starting command locks a file and passes it to the node as standard input. The node moves the file to another
    descriptor, so that its child processes do not inherit the lock. When the node is ready, it tells the command by
    truncating the file to zero bytes.

    :param on_ready: called then too, and after each reload. An OSError is ignored.
    """

    def __init__(self, on_ready: Callable[[], None]) -> None:
        super().__init__({})
        self._on_ready = on_ready
        self._lock = os.dup(0)
        with open(os.devnull, "rb") as null:
            os.dup2(null.fileno(), 0)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the mask is inherited from whoever started the node

    async def tell(self, state: Callable[..., bool], *_words: str) -> None:
        if state == self.ready:
            with suppress(OSError):
                os.ftruncate(self._lock, 0)
            with suppress(OSError):
                self._on_ready()

    def note_failure(self) -> None:
        """Record in the lock file that the node failed, which delays the next automatic start.

        A lock file that is not empty means failure. So the file is extended to one byte if the node has already emptied
        it to report that it was ready.
        """
        with suppress(OSError):
            os.ftruncate(self._lock, max(1, os.fstat(self._lock).st_size))


class RotatingLog(Sink):
    """A log on standard error, which is the file at ``path``. It is rotated when it reaches ``LOG_BYTES``."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self._file = path

    def write(self, data: bytes) -> None:
        if os.fstat(STDERR).st_size >= LOG_BYTES:
            self.reopen()
        super().write(data)

    def reopen(self) -> None:
        fd = open_log(self._file)
        os.dup2(fd, STDERR)
        os.close(fd)
