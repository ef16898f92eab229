"""The file or descriptor that the node's log is written to."""

from __future__ import annotations

import os
import select

from sotbus.errors import FolderError

STDERR = 2
LINE_FEED = 0x0A


class Sink:
    """The log's destination: a file descriptor, or a file that can be reopened after log rotation.

    *Errors* of the constructor: :class:`FolderError` where the file cannot be opened.
    """

    def __init__(self, path: str | None = None, fd: int = STDERR) -> None:
        self._path = path
        self._torn = False
        if path is None:
            self._fd = fd
            return
        try:
            self._fd = _opened(path)
        except OSError as error:
            raise FolderError(
                f"cannot open the log file {path}: {error.strerror}", hint="choose another file with --log"
            ) from error

    @property
    def is_terminal(self) -> bool:
        try:
            return os.isatty(self._fd)
        except OSError:
            return False

    def write(self, data: bytes) -> None:
        """Write whole lines. *Errors*: OSError; if part of a line was written, the next write begins a new line."""
        view = memoryview(b"\n" + data if self._torn else data)
        while view:
            try:
                written = os.write(self._fd, view)
            except BlockingIOError:  # a terminal or pipe that somebody else made non-blocking
                select.select([], [self._fd], [])
                continue
            self._torn = view[written - 1] != LINE_FEED
            view = view[written:]

    def reopen(self) -> None:
        """Reopen the log file by its path. *Errors*: OSError, in which case the old file stays in use."""
        if self._path is not None:
            fd = _opened(self._path)
            os.close(self._fd)
            self._fd, self._torn = fd, False

    def close(self) -> None:
        if self._path is not None:
            os.close(self._fd)


def _opened(path: str) -> int:
    """Open the log file for appending; a new one is 0600. A FIFO without a reader is an error. *Errors*: OSError."""
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY | os.O_NONBLOCK, 0o600)
