"""Finds the mailboxes of all subagents of a session, running or finished, without a node."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.comm.own_mail import Mailbox, Mailboxes
from sotbus.comm.state_mail import StateMail, state_of
from sotbus.errors import FolderError
from sotbus.files import open_regular, reason_of
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.comm.client import Client


def subagent_mailboxes(client: Client, own: Mailboxes) -> Mailboxes:
    """Those that hold a message, given the session's ``own`` mailboxes. *Errors*: FolderError."""
    folder = StateMail(state_of(client)[0], "subagent")
    parents = tuple(f"{box.key}/" for box in own if box.owner is None)
    try:
        names = sorted(os.listdir(folder.root)) if parents else []
        keys = [_recipient(f"{folder.root}/{name}") for name in names if name.endswith(".jsonl")]
    except FileNotFoundError:
        return Mailboxes()
    except OSError as error:
        raise FolderError(f"cannot read the subagents' mailboxes in {folder.root}: {reason_of(error)}") from error
    return Mailboxes(Mailbox(client.with_folder(folder), key) for key in keys if key.startswith(parents))


def _recipient(path: str) -> str:
    """Whose mailbox a file is, or ``""``. Its name is a hash, so only its messages tell."""
    with suppress(FileNotFoundError), open(open_regular(path), "rb") as file:
        for line in file:
            if value := message.parse(line.rstrip(b"\n")):
                return str(value.get("to"))
    return ""
