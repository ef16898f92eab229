"""The mailboxes of subagents. Only their session reads them: a subagent has no identity apart from it."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.address import Subagent, parse
from sotbus.comm.mailbox.state_folder import StateMail, state_of
from sotbus.comm.session import record as own_record
from sotbus.comm.session.autostart import node_of
from sotbus.comm.session.mail import Mailbox, Mailboxes, own_mailboxes
from sotbus.errors import FolderError, NeedsNode, NotJoined, Refused
from sotbus.files import is_there, open_regular, reason_of
from sotbus.text import quoted
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.comm.session.client import Client


def child_mailboxes(client: Client, named: str) -> Mailboxes:
    """What a subagent of this session gets in its turns.

    :param named: ``P/child``, or the child alone: its ID or its name. The node is asked about a name, and about an
        ID that has had no mail.

    *Errors*: NotJoined; BadRequest; Refused under ``not_recipient`` where another session is its parent; NeedsNode.
    """
    boxes = own_mailboxes(client, adopt=True)
    record = own_record.load(client)
    own = record.instance
    if not own:
        raise NotJoined(
            "this session has no address, so it has no subagents", hint="run 'sotbus join' while the node is running"
        )
    wanted = parse(named if "/" in named else f"{own}/{named}").recipient
    if not isinstance(wanted, Subagent) or str(wanted.parent) != own:
        raise Refused(f"{quoted(named)} is not a subagent of this session ({own})", "not_recipient")
    box = Mailbox(client.with_folder(StateMail(state_of(client)[0], "subagent")), str(wanted))
    if wanted.child not in record.running and not is_there(box.path):
        try:
            found = node_of(client).resolve(str(wanted))
        except NeedsNode as missing:
            why = f"no mailbox has the ID {quoted(wanted.child)}, and looking up a subagent by name needs the node"
            raise NeedsNode(why, hint=missing.hint) from missing
        box.key = f"{own}/{found.agent_id}"
    boxes[:] = [box]
    return boxes


def subagent_mailboxes(client: Client, own: Mailboxes) -> Mailboxes:
    """Every subagent's mailbox with a message, given the session's ``own``; needs no node. *Errors*: FolderError."""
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
