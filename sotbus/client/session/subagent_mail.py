"""The mailboxes of subagents. The parent session may read each of them, and a subagent only its own."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.mail import Mailboxes, SessionMailbox, find_parent_id, own_mailboxes, subagent_mailbox
from sotbus.client.session.record import load_own_record
from sotbus.client.state_folder import StateMail, find_state_folder
from sotbus.errors import FolderError, NeedsNode, Refused
from sotbus.machine.files import error_reason, is_there, open_regular
from sotbus.machine.text import quoted
from sotbus.wire.address import Subagent, parse
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


def child_mailboxes(client: Client, named: str) -> Mailboxes:
    """Return the mailbox of one of this session's subagents, as a list with one item.

    :param named: the subagent's ID or name, optionally prefixed with the session's own ID and ``/``. A name can be
        looked up only while the node is running. So can an ID, if the subagent is not running and has never had mail.

    *Errors*: NotJoined; BadRequest; NeedsNode; Refused (``not_recipient``) if the prefix names another session, or if
    the caller is another subagent.
    """
    boxes = own_mailboxes(client, adopt=True)
    own = find_parent_id(client)
    wanted = parse(named if "/" in named else f"{own}/{named}").recipient
    if not isinstance(wanted, Subagent) or str(wanted.parent) != own:
        raise Refused(f"{quoted(named)} is not a subagent of this session ({own})", "not_recipient")
    box = subagent_mailbox(client, wanted.child)
    if wanted.child not in load_own_record(client).subagents.running and not is_there(box.path):
        try:
            found = make_node_client(client).resolve(str(wanted))
        except NeedsNode as missing:
            why = f"no mailbox has the ID {quoted(wanted.child)}, and looking up a subagent by name needs the node"
            raise NeedsNode(why, hint=missing.hint) from missing
        box.key = f"{own}/{found.agent_id}"
    if client.session.subagent and box.key != boxes[0].key:
        raise Refused(f"a subagent reads only its own mail, and {quoted(named)} is another", "not_recipient")
    boxes[:] = [box]
    return boxes


def subagent_mailboxes(client: Client, own: Mailboxes) -> Mailboxes:
    """Return the non-empty mailboxes of this session's subagents, without asking the node. *Errors*: FolderError.

    :param own: the session's own mailboxes, which give its IDs.
    """
    folder = StateMail(client.box.plugins, find_state_folder(client)[0], RecipientKind.SUBAGENT)
    parents = tuple(f"{box.key}/" for box in own if box.owner is None)
    try:
        names = sorted(os.listdir(folder.root)) if parents else []
        keys = [_recipient(f"{folder.root}/{name}") for name in names if name.endswith(".jsonl")]
    except FileNotFoundError:
        return Mailboxes()
    except OSError as error:
        raise FolderError(f"cannot read the subagents' mailboxes in {folder.root}: {error_reason(error)}") from error
    return Mailboxes(SessionMailbox(client.with_folder(folder), key) for key in keys if key.startswith(parents))


def _recipient(path: str) -> str:
    """Return a mailbox file's recipient, or ``""``. The file name is a hash, so this reads the first message."""
    with suppress(FileNotFoundError), open(open_regular(path), "rb") as file:
        for line in file:
            if to := StoredMessage.parse_or_empty(line.rstrip(b"\n")).to:
                return to
    return ""
