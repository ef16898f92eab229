"""The pause of a service, during which it begins no request (docs/adr/0025-services.md).

It belongs to the service's name, so it outlasts a restart. A named program has it in its registry entry, and a
registered service as a file beside its mailbox. Every reader checks it before it hands out a message.
"""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING

from sotbus.client.session.record import RecordReader, own_record_path
from sotbus.client.session.states import PauseReason
from sotbus.errors import FolderError, RegistryUnreadable
from sotbus.folder.folder import sync_folder
from sotbus.folder.registry.registry import RegistryFile
from sotbus.machine.files import error_reason, is_there

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.folder.folder import Folder
    from sotbus.folder.registry.entry import Entry


def _mark_path(folder: Folder, key: str) -> str:
    return f"{folder.root}/{key}.paused"


def is_registered_paused(folder: Folder, key: str) -> bool:
    """Check whether a registered service is paused. *Errors*: FolderError."""
    path = _mark_path(folder, key)
    try:
        return is_there(path)
    except OSError as error:
        raise FolderError(f"cannot read {path}: {error_reason(error)}") from error


def set_registered(folder: Folder, key: str, *, is_paused: bool) -> None:
    """Pause or resume a registered service. *Durability*: synced when this returns. *Errors*: OSError."""
    path = _mark_path(folder, key)
    if is_paused:
        os.close(folder.files.open(path, os.O_WRONLY | os.O_CREAT))
    elif is_there(path):
        os.unlink(path)
    else:
        return
    sync_folder(folder.root)


def set_program(client: Client, handle: str, *, is_paused: bool) -> None:
    """Pause or resume a named program. *Durability*: synced when this returns. *Errors*: SotbusError, OSError."""

    def change(entry: Entry) -> bool:
        if entry.is_paused == is_paused:
            return False
        entry.is_paused = is_paused
        return True

    if client.registry.edit(handle, change, client.settings.lock_wait_s):
        sync_folder(client.folder.root)


class ProgramPause:
    """The pause of the program that reads through a bus. Any thread may check it.

    A program without a name acts for its session, and is paused with that. An agent's pause only stops its wakes.
    """

    def __init__(self, client: Client, handle: str) -> None:
        self._client = client
        self._handle = handle
        self._registry = RegistryFile(client)
        self._record = RecordReader(client.folder.files, own_record_path(client))
        self._mutex = threading.Lock()
        self._is_paused = False

    def is_paused(self) -> bool:
        """Check whether the program is paused now. While the registry is unreadable, the last answer stands."""
        if not self._client.bus_name:
            record = None if self._client.session.harness else self._record.read()
            return record is not None and record.budget.paused == PauseReason.MANUAL
        with self._mutex:
            if self._registry.changed():
                self._read_entry()
            return self._is_paused

    def _read_entry(self) -> None:
        try:
            entry = self._client.registry.find(self._handle)
        except RegistryUnreadable:
            self._registry.forget()
        else:
            self._is_paused = entry is not None and entry.is_paused
