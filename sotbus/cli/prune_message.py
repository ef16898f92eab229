"""``sotbus prune --message``: remove every copy of one message, or fail.

A message that a subagent left unread exists twice: in the subagent's mailbox, and under another ID in its session's.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from typing import TYPE_CHECKING

from sotbus.bus.values import message_of
from sotbus.comm import pruning
from sotbus.comm.child_mail import subagent_mailboxes
from sotbus.comm.own_daemon import node_of
from sotbus.comm.own_mail import own_mailboxes
from sotbus.errors import Refused, SotbusError
from sotbus.node.messages.ids import canonical_id
from sotbus.node.messages.lines import moved_id
from sotbus.text import bounded
from sotbus.wire.operations import ThreadRequest

if TYPE_CHECKING:
    from sotbus.comm.client import Client
    from sotbus.comm.own_mail import Mailbox, Mailboxes
    from sotbus.comm.pruning import Plan, Progress


def prune_message(
    client: Client, message_id: str, progress: Progress, *, yes: bool
) -> tuple[list[Plan], SotbusError | None]:
    """Find every copy of a message, and remove the copies if ``yes``.

    Return the plan for each mailbox, and an error if a copy would remain readable.

    *Errors*: SotbusError if a mailbox cannot be read or replaced; running it again removes the remaining copies.
    """
    own = own_mailboxes(client)
    own.check(client.notify, has_mail=False)
    children = subagent_mailboxes(client, own)
    known = _copies_at_node(client, message_id)
    boxes = [*own[:1], *(box for box in own[1:] if os.path.lexists(box.path)), *children]
    if known is None:  # otherwise the node has already matched the ID's case
        message_id = canonical_id(message_id, lambda spelling: any(_holds(box, spelling) for box in boxes))
    ids = {message_id, *(known or ()), *_both_ids(client, children, message_id)}
    surveyed = {box: pruning.survey(box.client, box.key, progress, ids) for box in boxes}
    plans = {box: plan for box, plan in surveyed.items() if plan.found or box in own}
    obstacle = _obstacle(message_id, plans, known)
    for box, plan in plans.items():  # the subagent's copy goes last: the other ID is computed from its line
        if yes and plan.found and obstacle is None:
            plans[box] = pruning.prune(box.client, box.key, progress, ids)
            obstacle = _obstacle(message_id, plans, {})
    return list(plans.values()), obstacle


def _holds(box: Mailbox, message_id: str) -> bool:
    return bool(pruning.survey(box.client, box.key, ids={message_id}).found)


def _copies_at_node(client: Client, message_id: str) -> dict[str, str] | None:
    """Ask the node for the location of each readable copy, by ID. Return None if no node knows the message.

    Asking also makes the node index the message, so that receipts and replies work after its line is gone.
    """
    try:
        return node_of(client).call(ThreadRequest(message_id)).copies
    except SotbusError:
        return None


def _both_ids(client: Client, children: Mailboxes, message_id: str) -> tuple[str, ...]:
    """Return both IDs of a message to a subagent, given either one. Return none for any other message."""
    with ExitStack() as opened:
        for history in children.histories(opened, client.notify):
            for line in history.forwards(0, history.end):
                parsed = message_of(line, "")
                if parsed and parsed.id and message_id in (both := (parsed.id, moved_id(history.handle, line))):
                    return both
    return ()


def _obstacle(message_id: str, plans: dict[Mailbox, Plan], known: dict[str, str] | None) -> SotbusError | None:
    failed = f"FAILED: message {bounded(message_id)} was not removed"
    found = {copy for plan in plans.values() for copy in plan.found}
    for box, plan in plans.items():
        if plan.found and plan.skipped:
            read = f"sotbus inbox --for {box.key}" if "/" in box.key else "sotbus poll"
            return Refused(f"{failed}: {plan.skipped}", "conflict", hint=f"run '{read}', then prune again")
    for copy, location in (known or {}).items():
        if copy not in found:
            hint = "a session can prune only its own mailboxes and those of its subagents"
            return Refused(f"{failed}: it is in {location}", "not_recipient", hint=hint)
    if not found and known is None:
        hint = "run 'sotbus log' to list message IDs"
        return Refused(f"{failed}: it is not in any of this session's mailboxes", "not_found", hint=hint)
    return None
