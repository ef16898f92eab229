"""The task of a spawned session: filed before the program starts, and withdrawn if that program never reads it."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from sotbus.comm import cursor, reading
from sotbus.comm.folder import replace_file
from sotbus.comm.inbox import Inbox
from sotbus.comm.sending import Outbox
from sotbus.comm.session.self_file import SelfFile
from sotbus.errors import GateRefused, NotJoined
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.comm.client import Client

ANONYMOUS = "sotbus-spawn"
"""The sender of a task whose caller has not joined."""


class TaskOutbox(Outbox):
    """An outbox that also works for a caller without a handle. *Errors*: GateRefused, RegistryUnreadable."""

    def __init__(self, client: Client) -> None:
        try:
            super().__init__(client)
        except GateRefused:
            raise
        except NotJoined:
            self.agents = client.registry.agents()
            self.sender = SelfFile(ANONYMOUS, client.project.repo, client.project.root)
            self._repo = message.unicode_of(self.sender.repo)


def digest(sender: object, text: object) -> str:
    """Identify a task without storing its text a second time."""
    return hashlib.sha256(ascii((sender, text)).encode()).hexdigest()


def withdraw(client: Client, handle: str, task: str) -> None:
    """Mark the task with this :func:`digest` as read. All other unread mail stays unread, in order.

    A cursor cannot skip a line, so if unread mail precedes the task, the other lines are appended again first.

    *Errors*: SotbusError, OSError.
    """
    seen = reading.look_at(client, handle, client.notify)
    lines = seen.lines
    digests = [digest(one.get("from"), one.get("msg")) if one else "" for one in map(message.parse, lines)]
    if task not in digests:
        return
    at = digests.index(task)
    if at == 0:
        replace_file(client.folder.cursor(handle), cursor.written_form(seen.offset + 1, lines[0]))
        return
    inbox = Inbox(client.folder, handle, client.writer_gate.manager())
    for line in lines[:at] + lines[at + 1 :]:
        inbox.append(line + b"\n", client.settings.inbox_lock_wait_s)
    reading.advance(client, handle, seen)
