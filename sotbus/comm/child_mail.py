"""The mailbox of a subagent, which its session alone reads: nothing tells the two apart (decisions, Addressing 31)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.address import Subagent, parse
from sotbus.comm import own_record
from sotbus.comm.own_daemon import node_of
from sotbus.comm.own_mail import Mailbox, Mailboxes, own_mailboxes
from sotbus.comm.state_mail import StateMail, state_of
from sotbus.errors import NeedsNode, NotJoined, Refused
from sotbus.files import is_there
from sotbus.text import quoted

if TYPE_CHECKING:
    from sotbus.comm.client import Client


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
        raise NotJoined("this session has no address, and so no subagents", hint="run 'sotbus join' while a node runs")
    wanted = parse(named if "/" in named else f"{own}/{named}").recipient
    if not isinstance(wanted, Subagent) or str(wanted.parent) != own:
        raise Refused(f"{quoted(named)} is no subagent of this session, which is {own}", "not_recipient")
    box = Mailbox(client.with_folder(StateMail(state_of(client)[0], "subagent")), str(wanted))
    if wanted.child not in record.running and not is_there(box.path):
        try:
            found = node_of(client).resolve(str(wanted))
        except NeedsNode as missing:
            why = f"no mail came for the ID {quoted(wanted.child)}, and only the node knows subagents by name"
            raise NeedsNode(why, hint=missing.hint) from missing
        box.key = f"{own}/{found.agent_id}"
    boxes[:] = [box]
    return boxes
