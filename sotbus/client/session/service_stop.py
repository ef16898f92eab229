"""The note that a registered service's program has stopped serving, although its process goes on.

The node knows only the process that holds the name, which need not be a Python program. So a program whose ``serve``
ends leaves a note beside the mailbox. The service is down for as long as that program runs and nobody serves again.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.folder.folder import remove_quietly, replace_file
from sotbus.machine.files import read_whole
from sotbus.machine.processes import ProcessId, start_ticks

if TYPE_CHECKING:
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.folder.folder import Folder


def note_path(folder: Folder, key: str) -> str:
    return f"{folder.root}/{key}.stopped"


def record(box: SessionMailbox) -> None:
    """Note that this process no longer serves a mailbox, if it still holds the name. Errors are ignored."""
    client = box.client
    pid = os.getpid()
    with suppress(OSError):
        if box.is_ours():
            process = client.session.identify(pid, start_ticks(pid, client.box.proc) or "0")
            replace_file(note_path(client.folder, box.key), json.dumps(process).encode(), syncs=False)


def clear(folder: Folder, key: str) -> None:
    """Remove a service's note, if it has one. Errors are ignored."""
    remove_quietly(note_path(folder, key))


def read(folder: Folder, key: str) -> ProcessId | None:
    """Return the process that has stopped serving, or None if there is no valid note."""
    try:
        return ProcessId(*json.loads(read_whole(note_path(folder, key))))
    except (OSError, ValueError, TypeError):
        return None
