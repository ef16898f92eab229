"""Marks for the replies that ``ask`` has shown while earlier mail was unread, since a cursor cannot skip a line.

Replies are filed only in the mailboxes of the state folder. The marks are the lines of a file beside the cursor. If it
is lost, a reply is shown twice.
"""

from __future__ import annotations

import os

from sotbus.comm.folder import open_regular, remove_quietly
from sotbus.errors import SotbusError
from sotbus.files import reason_of
from sotbus.lean_json import dumps
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder

SUFFIX = ".shown"


def path_of(folder: Folder, key: str) -> str:
    return folder.inbox(key).removesuffix(".jsonl") + SUFFIX


def mark_for(message_id: object, ts: object) -> bytes:
    """Build a message's mark. It includes the time, because a sender can choose an ID again after a prune."""
    return dumps([message_id, ts]).encode()


def is_marked(line: bytes, marks: frozenset[bytes]) -> bool:
    """Check whether a stored line is one of the marked replies."""
    value = message.parse(line) if marks and b'"re":' in line else None
    if value is None or not isinstance(more := value.get("sotbus"), dict):
        return False
    return mark_for(more.get("id"), value.get("ts")) in marks


def read(folder: Folder, key: str) -> frozenset[bytes]:
    """Read a mailbox's marks. Return an empty set if the file is missing or unreadable."""
    if folder.own_manager is None:
        return frozenset()
    try:
        with open(open_regular(path_of(folder, key)), "rb", buffering=0) as file:
            return frozenset(file.read().splitlines())
    except OSError:
        return frozenset()


def add(folder: Folder, key: str, message_id: str, ts: str) -> None:
    """Mark a reply as shown. *Durability*: not synced. *Errors*: SotbusError."""
    path = path_of(folder, key)
    try:
        with open(open_regular(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT), "ab", buffering=0) as file:
            file.write(mark_for(message_id, ts) + b"\n")
    except OSError as error:
        raise SotbusError(f"cannot write {path} ({reason_of(error)}); the reply will be shown again") from error


def remove_passed(folder: Folder, key: str, read_to: int) -> None:
    """Remove the marks if the cursor, at byte ``read_to``, has passed the whole mailbox. Best effort."""
    try:
        if os.stat(folder.inbox(key)).st_size == read_to:
            remove_quietly(path_of(folder, key))
    except OSError:
        return
