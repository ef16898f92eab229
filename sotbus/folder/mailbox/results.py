"""The results of a service's handler whose replies are not filed yet (docs/adr/0025-services.md).

Each is one file in a folder beside the mailbox's cursor, and is named after its request's line. A request that has such
a file is done, whatever the record of :mod:`sotbus.folder.mailbox.served` says. A torn file does not count.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.folder.folder import make_folders, refresh_folder, sync_folder, write_whole
from sotbus.machine import system

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder


class StoredResult(NamedTuple):
    """The outcome of one request.

    :param re: the request's ID.
    :param asker: its sender's name, and ``node`` that sender's node.
    :param at: when it was finished, in seconds since the epoch.
    :param text: the reply, or None to send none.
    :param report: the message for the service's owner about a request that was given up, or ``""``.
    :param is_awaited: whether the reply makes ``report`` unnecessary, once it is filed.
    """

    re: str
    asker: str
    node: str
    at: float
    text: str | None
    error: bool = False
    report: str = ""
    is_awaited: bool = False


class ResultFolder:
    """The stored results of one mailbox. All methods block. *Errors*: OSError."""

    def __init__(self, folder: Folder, key: str) -> None:
        self._files = folder.files
        name = os.path.basename(folder.inbox(key)).removesuffix(".jsonl")
        self.path = f"{folder.state}/sotbus-results-{name}"

    def list_times(self) -> dict[str, float]:
        """Return when each result was stored, by its name, in seconds since the epoch."""
        refresh_folder(self.path)
        times = {}
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            for entry in entries:
                if entry.name.startswith("."):  # NFS keeps a removed file that is open as .nfsNUMBER
                    continue
                with suppress(FileNotFoundError):
                    times[entry.name] = entry.stat().st_mtime
        return times

    def read(self, name: str) -> StoredResult | None:
        """Return a result, or None if it is missing or torn."""
        try:
            with open(self._files.open(f"{self.path}/{name}"), "rb") as file:
                return StoredResult(**json.load(file))
        except (FileNotFoundError, ValueError, TypeError):
            return None

    def write(self, name: str, result: StoredResult) -> None:
        """Store a result. *Durability*: it outlasts this process, and after :meth:`sync` a power loss too."""
        path = f"{self.path}/{name}"
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        try:
            fd = self._files.open(path, flags)
        except FileNotFoundError:
            make_folders(self.path)
            fd = self._files.open(path, flags)
        try:
            write_whole(fd, json.dumps(result._asdict()).encode())
        finally:
            os.close(fd)  # on NFS this sends it to the server

    def sync(self, name: str) -> None:
        fd = self._files.open(f"{self.path}/{name}", os.O_WRONLY)
        try:
            system.sync_file(fd)
        finally:
            os.close(fd)
        sync_folder(self.path)
        sync_folder(os.path.dirname(self.path))

    def remove(self, name: str) -> None:
        with suppress(FileNotFoundError):
            os.unlink(f"{self.path}/{name}")
