"""Marks on the replies that ``sotbus ask`` has already printed, so that a poll does not show them again.

A mailbox's cursor cannot skip a line, so it cannot pass a reply while earlier mail is unread. The reply is marked
instead, with a line in a file beside the cursor. If that file is lost, the reply is shown twice.

A node marks a notice in the same way when it passes the notice on to another conversation. Only the mailboxes in the
node's state folder have marks.
"""

from __future__ import annotations

import os

from sotbus.comm.folder import open_regular, remove_quietly
from sotbus.errors import SotbusError
from sotbus.files import error_reason
from sotbus.lean_json import dumps
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder

SUFFIX = ".shown"


def marks_path(folder: Folder, key: str) -> str:
    return folder.inbox(key).removesuffix(".jsonl") + SUFFIX


def mark_for(message_id: object, ts: object) -> bytes:
    """Build the line that marks a reply as already shown.

    It includes the time as well as the message ID, because a sender can reuse an ID after a prune.
    """
    return dumps([message_id, ts]).encode()


def is_marked(line: bytes, marks: frozenset[bytes]) -> bool:
    """Check whether a mailbox line is a reply or a notice that is marked as already shown."""
    value = message.parse(line) if marks and (b'"re":' in line or b'"notice":' in line) else None
    if value is None or not isinstance(more := value.get("sotbus"), dict):
        return False
    return mark_for(more.get("id"), value.get("ts")) in marks


def read(folder: Folder, key: str) -> frozenset[bytes]:
    """Read the marks of a mailbox's already shown replies; an empty set if their file is missing or unreadable."""
    if folder.own_manager is None:
        return frozenset()
    try:
        with open(open_regular(marks_path(folder, key)), "rb", buffering=0) as file:
            return frozenset(file.read().splitlines())
    except OSError:
        return frozenset()


def add(folder: Folder, key: str, message_id: str, ts: str) -> None:
    """Record that ``sotbus ask`` has printed a reply, so that a poll does not show it again.

    *Durability*: the record is not synced to disk. *Errors*: SotbusError if it cannot be written.
    """
    path = marks_path(folder, key)
    try:
        with open(open_regular(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT), "ab", buffering=0) as file:
            file.write(mark_for(message_id, ts) + b"\n")
    except OSError as error:
        raise SotbusError(f"cannot write {path} ({error_reason(error)}); the reply will be shown again") from error


def remove_passed(folder: Folder, key: str, read_to: int) -> None:
    """Delete the file that lists a mailbox's already shown replies, if the whole mailbox has been read.

    ``read_to`` is the byte offset up to which the mailbox has been read. Errors are ignored.
    """
    try:
        if os.stat(folder.inbox(key)).st_size == read_to:
            remove_quietly(marks_path(folder, key))
    except OSError:
        return
