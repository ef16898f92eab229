"""The clock that all hosts of a comm folder share: that of its file server."""

from __future__ import annotations

import math
import os
import time
from typing import TYPE_CHECKING

from sotbus.folder.folder import make_folders, write_whole
from sotbus.machine import system

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder

VALID_S = 60.0
"""Seconds after which the clock is read again."""


class FolderClock:
    """The date by which the deadlines in a folder's mailboxes are given. A state folder has only one host."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._read_at = -math.inf
        self._date = 0.0

    @property
    def is_due(self) -> bool:
        """Whether :meth:`now` will block on the file system."""
        return self._folder.own_manager is None and system.elapsed_s() - self._read_at > VALID_S

    def now(self) -> float:
        """Return the seconds since the epoch. *Errors*: OSError."""
        if self._folder.own_manager is not None:
            return time.time()
        if self.is_due:
            self._read()
        return self._date + system.elapsed_s() - self._read_at

    def _read(self) -> None:
        make_folders(self._folder.state)
        fd = self._folder.files.open(f"{self._folder.state}/sotbus-clock", os.O_WRONLY | os.O_CREAT)
        try:
            write_whole(fd, b"\n")
            system.sync_file(fd)  # until then, a network file system may report the client's time
            self._date = os.fstat(fd).st_mtime
            self._read_at = system.elapsed_s()
        finally:
            os.close(fd)
