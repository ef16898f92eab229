"""A small file in the comm folder's ``state/`` that remembers what a hook did last."""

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
"""Texts that are written in place are padded to one length, so that concurrent hooks leave no mixture."""


class Tick:
    """One such file. Nothing here raises: a hook goes on without it."""

    __slots__ = ("_folder", "_path")

    def __init__(self, folder: Folder, name: str) -> None:
        self._folder = folder.state
        self._path = f"{folder.state}/{name}.tick"

    def read(self) -> str:
        """Its text, ``""`` where it is missing or cannot be read."""
        try:
            with open(self._path, encoding="utf-8") as file:
                return file.read(MAX_CHARACTERS).strip()
        except (OSError, UnicodeDecodeError):
            return ""

    def write(self, text: str) -> bool:
        """Put a text in place of the one before; answers whether that worked."""
        try:
            make_folders(self._folder)
            replace_file(self._path, f"{text}\n".encode())
        except OSError:
            return False
        return True

    def overwrite(self, text: str) -> None:
        """Write a short text in place. Replacing a file makes ext4 start a write to the disk, which takes longer."""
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


def remove_old(folder: str, beginnings: tuple[str, ...], before_s: float) -> None:
    """Remove the files of sessions that ended without an event: those last written before a time. Best effort.

    :param beginnings: of the files' names.
    """
    try:
        with os.scandir(folder) as found:
            for one in found:
                if one.name.startswith(beginnings) and one.stat(follow_symlinks=False).st_mtime < before_s:
                    remove_quietly(one.path)
    except OSError:
        return


def note_event(folder: Folder, harness: str, event: str) -> None:
    """Remember the last event of a harness, for ``sotbus hooks status``."""
    Tick(folder, f"last-{harness}").overwrite(f"{event} at {stamp(time.time())}")


def last_event(folder: Folder, harness: str) -> str:
    """The last event of a harness and when it was, ``""`` where there was none."""
    return Tick(folder, f"last-{harness}").read()
