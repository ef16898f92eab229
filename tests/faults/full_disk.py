"""A small file system that a test fills and frees."""

from __future__ import annotations

import errno
import os
from io import FileIO
from pathlib import Path


class FullDisk:
    """A small file system, and a file that fills the rest of it."""

    def __init__(self, mount: Path) -> None:
        self.mount = mount
        self.filler = mount / "filler"

    def fill(self, leave: int) -> None:
        """Write until nothing more goes in, then give ``leave`` bytes back."""
        with open(self.filler, "ab", buffering=0) as file:
            while self._write_all_there_is(file):
                os.fsync(file.fileno())  # gives back what was only reserved, and what was removed not long ago
            file.truncate(file.tell() - leave)
            os.fsync(file.fileno())

    def _write_all_there_is(self, file: FileIO) -> int:
        """Write to the end of the room, in ever smaller pieces; how many bytes that was."""
        before = file.tell()
        for size in (1 << 16, 1 << 12, 1 << 10):
            try:
                while True:
                    file.write(bytes(size))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
        return file.tell() - before

    def free(self) -> None:
        self.filler.unlink()
