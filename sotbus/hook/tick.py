"""Small files in the comm folder's ``state/`` that carry state from one hook call to the next."""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import make_folders, open_regular, remove_quietly, replace_file
from sotbus.wire.message import stamp

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder

MAX_CHARACTERS = 4096

SHORT_BYTES = 64
"""Length to which in-place writes are padded, so that concurrent hooks cannot leave a mix of two texts."""


class Tick:
    """The file ``state/NAME.tick``, which holds one short text. No method raises: a hook works without the file."""

    __slots__ = ("_folder", "_path")

    def __init__(self, folder: Folder, name: str) -> None:
        self._folder = folder.state
        self._path = f"{folder.state}/{name}.tick"

    def read(self) -> str:
        """Return the text, or ``""`` if the file is missing or unreadable."""
        try:
            with open(self._path, encoding="utf-8") as file:
                return file.read(MAX_CHARACTERS).strip()
        except (OSError, UnicodeDecodeError):
            return ""

    def write(self, text: str) -> bool:
        """Replace the file atomically, and return whether that succeeded."""
        try:
            make_folders(self._folder)
            replace_file(self._path, f"{text}\n".encode())
        except OSError:
            return False
        return True

    def overwrite(self, text: str) -> None:
        """Write a short text in place. This is faster than :meth:`write`, whose rename makes ext4 write to the disk."""
        try:
            fd = open_regular(self._path, os.O_WRONLY)
            try:
                os.write(fd, f"{text}\n".encode().ljust(max(SHORT_BYTES, os.fstat(fd).st_size), b"\n"))
            finally:
                os.close(fd)
        except OSError:
            self.write(text)

    def remove(self) -> None:
        remove_quietly(self._path)


def remove_old(folder: str, prefixes: tuple[str, ...], before_s: float) -> None:
    """Remove the files with these name prefixes that were last written before ``before_s``. Errors are ignored.

    Such files are left by sessions that ended without an ``end`` event.
    """
    try:
        with os.scandir(folder) as found:
            for entry in found:
                if entry.name.startswith(prefixes) and entry.stat(follow_symlinks=False).st_mtime < before_s:
                    remove_quietly(entry.path)
    except OSError:
        return


def note_event(folder: Folder, harness: str, event: str) -> None:
    """Remember the last event of a harness, for ``sotbus hooks status``."""
    Tick(folder, f"last-{harness}").overwrite(f"{event} at {stamp(time.time())}")


def last_event(folder: Folder, harness: str) -> str:
    """Return a harness's last event and its time, or ``""`` if there was none."""
    return Tick(folder, f"last-{harness}").read()
