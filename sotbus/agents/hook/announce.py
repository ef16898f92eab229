"""The announcement of mail at a wake's prompt or after a tool call. No mail is announced twice in a turn."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.agents.hook.ends import AnnouncedEnds
from sotbus.agents.hook.offer import make_offer, offer_unread
from sotbus.agents.hook.one_shot import without_earlier_mail
from sotbus.agents.hook.presence import MAIL_TICK, Tick
from sotbus.client.session.mail import has_new_batch, line_counts, own_mailboxes
from sotbus.client.session.record import OwnRecordEditor

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client


def announce_after_tool(call: HookCall, client: Client) -> str:
    """Return the output that tells a working agent of new mail, or ``""`` if all of it has been announced.

    *Errors*: SotbusError, OSError.
    """
    boxes, size = own_mailboxes(client), client.settings.wake_budget
    with OwnRecordEditor(client) as record:  # parallel tool calls announce it once
        tick = Tick(client.folder, f"{MAIL_TICK}{call.key}.tool-ends")
        ends = AnnouncedEnds(tick, {} if record.leaves_mail else record.mail.told)
        unread = boxes.read(client.notify, after=ends.after)
        ends.save(boxes, unread)
        snapshots = unread
        if record.leaves_mail:
            snapshots = [without_earlier_mail(record, box, seen) for box, seen in zip(boxes, unread, strict=True)]
        is_new = has_new_batch(boxes, snapshots, record.mail.told, record.budget.pause_reason(size))
        record.mail.told = line_counts(boxes, snapshots)
        if not is_new:
            return ""
        pairs = zip(boxes, unread, strict=True)
        is_whole = not any(box.name in ends.after and seen.cursor is None for box, seen in pairs)
        offer = make_offer(call, client, boxes, snapshots, has_text=is_whole)
        if offer.text:
            record.budget.spend(size, client.clock())
        elif snapshots != unread:  # a poll would take the earlier mail too
            return ""
    waiting = f"Mail{offer.senders} is waiting for @{boxes[0].key} on sotbus."
    return offer.output(
        call, "tool", offer.text or f"{waiting} Unless your current step cannot wait, {call.harness.how_to_read()}."
    )


def announce_at_wake(call: HookCall, client: Client) -> str:
    """Return the output that adds the mail, or else its senders, to the prompt of a wake.

    The node has charged the wake to the session's budget. *Errors*: SotbusError, OSError.
    """
    offer = offer_unread(call, client)
    text = offer.text or f"The mail{offer.senders} is not shown here: {call.harness.how_to_read()}."
    return offer.output(call, "prompt", text) if offer.senders else ""
