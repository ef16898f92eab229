"""Offers: the text of unread mail that a hook gives to its agent (docs/adr/0017-unattended-agents.md).

A hook cannot know that its output reaches the model. So it only notes in the session's record what it has offered,
under a random token. A later hook moves the cursors when it has proof: the agent's extension reports the token, or its
transcript shows a response that follows the token. Without proof the mail stays unread.
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, NamedTuple

from sotbus.agents.hook.presence import Presence
from sotbus.client.session.mail import in_order, line_counts, own_mailboxes
from sotbus.client.session.record import OwnRecordEditor, load_own_record
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.cursor import cksum
from sotbus.wire import message
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.folder.mailbox.reader import Snapshot

MAX_READ_BYTES = 64 << 10
"""Size of unread mail above which a hook neither offers it nor looks for its senders."""

FLUSH_S, LOOK_S = 1.0, 0.02
"""How long the end of a turn waits for the agent to write its transcript, and the interval between two reads of it."""


class Offer(NamedTuple):
    """A description of unread mail for the output of a hook. Each part may be empty.

    ``text`` holds the framed messages, and ``token`` identifies it. ``senders`` is a phrase that begins with a space
    and "from". ``summary`` is a line for the person.
    """

    text: str = ""
    token: str = ""
    senders: str = ""
    summary: str = ""

    def output(self, call: HookCall, event: str, text: str) -> str:
        """Return what the hook must print to give ``text`` to its agent, and the summary to the person."""
        if call.shows_text and self.summary:
            return call.harness.present(event, text, self.summary, self.token)
        return call.harness.answer(event, text)


def make_offer(
    call: HookCall,
    client: Client,
    boxes: Sequence[SessionMailbox],
    snapshots: Sequence[Snapshot],
    *,
    has_text: bool = True,
) -> Offer:
    """Describe the unread mail, as far as the config and the agent program allow, and record any text that is offered.

    :param snapshots: the mail of each mailbox. That of a snapshot without a cursor stays unread.
    :param has_text: false to name only the senders.

    *Errors*: SotbusError, OSError.
    """
    # A hook that only settles an offer does not need these.
    from sotbus.agents.hook import frame
    from sotbus.client.nicknames import Nicknames
    from sotbus.client.session.questions import add_questions

    size = sum(seen.new_bytes for seen in snapshots)
    if not client.settings.wake_text or size > MAX_READ_BYTES:
        return Offer()
    lines = [line for line in b"".join(in_order(snapshots)).split(b"\n") if line]  # a parse error would import json
    if not (mail := [stored for stored in map(StoredMessage.parse, lines) if stored is not None]):
        return Offer()
    offer = Offer(senders=f" from {frame.senders(mail)}", summary=frame.summary(mail))
    now, token = message.stamp(client.clock()), os.urandom(6).hex()
    needs_poll = any(map(message.is_strange, lines)) or any(stored.is_expired(now) for stored in mail)
    may_show = has_text and call.shows_text and not needs_poll
    if not may_show:
        return offer
    is_shell_only = call.is_shell_only()
    text = frame.framed(mail, token, Nicknames(client).of, call.text("escapes"), is_shell_only=is_shell_only)
    if text and call.harness.output_limits.hook_page.fits(f"{text}\n{offer.summary}"):
        with OwnRecordEditor(client) as record:
            pairs = zip(boxes, snapshots, strict=True)
            offered = {
                box.name: f"{seen.total} {cksum(seen.last)}"
                for box, seen in pairs
                if seen.has_lines and seen.cursor is not None
            }
            record.mail.open_offer(token, offered=offered, told=line_counts(boxes, snapshots))
            add_questions(record, snapshots, client.clock())  # now, since its first tool call may be the answer
        Presence(client.environ, call.key, client.clock).make_due()
        return offer._replace(text=text, token=token)
    return offer


def offer_unread(call: HookCall, client: Client) -> Offer:
    """Read the session's mailboxes and call :func:`make_offer`. *Errors*: SotbusError, OSError."""
    if not client.settings.wake_text:
        return Offer()
    boxes = own_mailboxes(client)
    return make_offer(call, client, boxes, boxes.read(client.notify, lazy=True))


def settle(event: str, call: HookCall, client: Client) -> bool:
    """Mark the mail of the session's open offer as read, if there is proof that the model has received it.

    Return whether there is an offer without proof. Such an offer is withdrawn when its turn is over, because the text
    may then be gone from the conversation.

    *Errors*: SotbusError, OSError.
    """
    record = load_own_record(client)
    if not (token := record.mail.offer):
        return False
    is_shown = _is_shown(call, token, FLUSH_S if event == "turn-end" else 0)
    if is_shown:
        for box in own_mailboxes(client):
            if box.name in record.mail.offered:
                _advance(box, record.mail.offered[box.name])
    is_new_turn = event == "prompt" and (call.fields.get("by_person") is True or call.is_wake)
    if is_shown or is_new_turn or event in ("start", "turn-end", "turn-abort"):
        with OwnRecordEditor(client) as record:
            record.mail.close_offer(token)
    return not is_shown


def _is_shown(call: HookCall, token: str, wait_s: float) -> bool:
    shown, transcript = call.fields.get("shown"), call.text("transcript_path")
    if isinstance(shown, list) and token in shown:
        return True
    deadline = time.monotonic() + wait_s
    while transcript and not call.harness.has_shown(transcript, token):
        if time.monotonic() >= deadline:
            return False
        time.sleep(LOOK_S)
    return bool(transcript)


def _advance(box: SessionMailbox, position: str) -> None:
    """Move a mailbox's cursor to the last offered line, unless it is there already or that line has changed."""
    total, _, checksum = position.partition(" ")
    seen = box.read(box.client.notify, lazy=True)
    lines = [line for _, line in zip(range(seen.offset, int(total)), seen.each_line(), strict=False)]
    if lines and seen.offset + len(lines) == int(total) and cksum(lines[-1]) == checksum:
        reader.advance(box.client, box.key, seen.head(lines))
