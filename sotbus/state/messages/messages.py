"""Requests about existing messages (receipts, replies, threads, acknowledgements), with their access checks."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.bus.values import as_data, parse_message
from sotbus.client.session.mail import filed_at
from sotbus.client.state_folder import FOLDERS
from sotbus.errors import FolderError, Refused
from sotbus.folder.mailbox.owner import count_earlier_lines
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import bounded
from sotbus.state.messages.fates import describe_failed_withdrawal
from sotbus.state.messages.held_table import HeldRecord
from sotbus.state.messages.lines import canonical_id
from sotbus.state.messages.receipts import message_state
from sotbus.wire import message
from sotbus.wire.id_endings import choose_id, has_ending, may_be_ending
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.resolve.errors import NotFound
from sotbus.wire.results import Fact, MessageData, ReceiptReport, Thread
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.bus.values import Message
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.fates import Fates
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Indexed, Sender

PAGE_BYTES = 1 << 19
"""Maximum size of one page of a thread. A longer line gets a page of its own."""


class MessageQueries:
    """The lookup of messages on behalf of their senders and recipients. Call its methods in a worker thread.

    *Errors* of all methods: NotFound; StoreError; Refused with ``not_recipient`` for somebody else's message.
    """

    def __init__(self, receipts: Receipts, fates: Fates) -> None:
        self.receipts = receipts
        self._fates = fates
        self._index = receipts.index
        self._crossings = receipts.crossings

    def canonical(self, typed: str) -> str:
        """Return the stored spelling of a typed message ID; see :func:`canonical_id`."""
        lookups = (self.receipts.recent.get, self.receipts.kept_reply, self._crossings.own, self._index.find)
        return canonical_id(typed, lambda message_id: any(find(message_id) for find in lookups))

    def whole_id(self, sender: Sender, ending: str) -> str:
        """Return the ID with this ending among the messages that ``sender`` may see, or else ``ending``.

        *Errors*: Refused if there are several.
        """
        if not may_be_ending(ending) or ending in self.receipts.recent or self._index.find(ending, sender.mailboxes):
            return ending
        entries = self._index.ending_with(ending) + [sent.indexed() for sent in self._crossings.ending_with(ending)]
        entries += [entry for entry in list(self.receipts.recent.values()) if has_ending(entry.message_id, ending)]
        visible = [entry.message_id for entry in entries if self._may_see(sender, entry)]
        for reply_id in self.receipts.kept_ending_with(ending):
            with suppress(Refused):
                self._kept(sender, reply_id)
                visible.append(reply_id)
        return choose_id(ending, visible)

    def find(self, message_id: str) -> Indexed | None:
        """Find a message in this node's mailboxes by its ID."""
        return self.receipts.recent.get(message_id) or self._index.find(message_id)

    def find_for_handle(self, handle: str, message_id: str) -> Indexed | None:
        """Find a message in a handle's inbox, whichever box filed it.

        *Errors*: FolderError if that cannot be told, as on a full disk. A reply must not be refused for good then.
        """
        is_current = True
        if message_id not in self.receipts.recent and is_handle(handle):
            is_current = self._index.update_mailbox(RecipientKind.HANDLE, handle)
        entry = self.receipts.recent.get(message_id) or self._index.known(message_id)
        if entry is None and not is_current:
            raise FolderError(f"the inbox of @{handle} cannot be indexed; nothing was done")
        return entry if entry is not None and (entry.kind, entry.mailbox) == (RecipientKind.HANDLE, handle) else None

    def sent_away(self, sender: Sender, message_id: str) -> Crossing | None:
        """Return the record of a message that this sender sent to another node, or None."""
        entry = self._crossings.own(message_id)
        return entry if entry is not None and sender.has_sent(entry.indexed()) else None

    def got(self, sender: Sender, message_id: str) -> Indexed:
        """Find a message that the caller, ``sender``, has received and so may reply to or acknowledge.

        If the message was moved from a subagent's mailbox to its parent session's, the original is returned.
        """
        recent = self.receipts.recent.get(message_id)
        entry = recent or self._index.find(message_id, sender.mailboxes)
        if entry is None and (sent := self._crossings.own(message_id)) is not None:
            entry = sent.indexed()
        if entry is None:
            raise unknown(message_id)
        if not (sender.has_received(entry) or self._was_shown(sender, entry)) or self._is_hidden(sender, entry):
            whose = (
                "it was sent to your subagent"
                if entry.kind == RecipientKind.SUBAGENT and sender.may_see(entry) and not sender.has_sent(entry)
                else "you are not its recipient"
            )
            hint = f"respond as the subagent with --as {entry.mailbox.partition('/')[2]}" if "subagent" in whose else ""
            raise Refused(f"cannot respond to {bounded(message_id)}: {whose}", "not_recipient", hint=hint)
        return recent or self._index.first_of(entry)

    def _was_shown(self, sender: Sender, entry: Indexed) -> bool:
        """Check whether a message was read under a handle that the caller then had, or was passed on to the caller."""
        if not any((kind, key) == (entry.kind, entry.mailbox) and entry.ts <= to for kind, key, to in sender.former):
            return False
        if entry.kind != RecipientKind.HANDLE:
            return self.receipts.passed.last(entry.message_id) is not None
        indexed = self._index.find(entry.message_id, [(entry.kind, entry.mailbox)])
        return indexed is not None and any(fact.state == ReceiptState.SHOWN for fact in self.receipts.of(indexed))

    def _is_hidden(self, sender: Sender, entry: Indexed) -> bool:
        """Check whether a message in a handle's inbox was for a project that had the name before its present one."""
        if not sender.has_joined_after(entry):
            return False
        earlier_lines = count_earlier_lines(self._index.clients[RecipientKind.HANDLE].folder, entry.mailbox)
        if not earlier_lines:
            return False
        # a recent entry has no line number
        indexed = self._index.find(entry.message_id, [(RecipientKind.HANDLE, entry.mailbox)])
        return indexed is None or indexed.number <= earlier_lines

    def _may_see(self, sender: Sender, entry: Indexed) -> bool:
        if sender.has_sent(entry):
            return True
        return (sender.may_see(entry) or self._was_shown(sender, entry)) and not self._is_hidden(sender, entry)

    def ack(self, sender: Sender, message_ids: Iterable[str], note: str) -> list[Indexed]:
        """Acknowledge these messages and return their index entries. If one is refused, none is acknowledged.

        *Durability*: synced when this returns.
        """
        found = [self.got(sender, message_id) for message_id in message_ids]
        self.receipts.ack([entry.message_id for entry in found], note)
        return found

    def facts(self, sender: Sender, message_id: str, *, withdraw: bool = False) -> ReceiptReport | None:
        """Build a message's delivery receipt, or return None if this node does not have the message.

        :param withdraw: see :meth:`Fates.judge`. Only the message's sender can withdraw it.
        """
        recent = self.receipts.recent.get(message_id)
        entry = self._index.find(message_id, [(recent.kind, recent.mailbox)] if recent else sender.mailboxes)
        if entry is None and recent is not None and self._may_see(sender, recent):  # its mailbox is locked or remote
            address = (
                f"@{recent.mailbox}"
                if recent.kind == RecipientKind.HANDLE
                else f"{recent.mailbox}@{self.receipts.node}"
            )
            facts = []
            if withdraw:
                facts = [
                    Fact(state=ReceiptState.FILED, at=recent.ts, by=address),
                    describe_failed_withdrawal("it is not indexed"),
                ]
            return ReceiptReport(id=message_id, state=message_state(facts), address=address, facts=facts)
        if entry is None:
            return self._kept(sender, message_id)
        self._index.refresh(*FOLDERS)  # replies are in no handle's mailbox
        if entry.kind == RecipientKind.HANDLE:
            self._index.update_mailbox(RecipientKind.HANDLE, entry.mailbox)
        if not self._may_see(sender, entry):
            raise Refused(f"you are not the sender or recipient of {bounded(message_id)}", "not_recipient")
        entry = self._index.first_of(entry)
        facts = self.receipts.of(entry)
        facts += self._fates.judge(entry, facts, withdraw=withdraw and sender.has_sent(entry))
        facts += self._fates.explain_wait(entry)
        return ReceiptReport(
            id=message_id, state=message_state(facts), address=f"{entry.mailbox}@{self.receipts.node}", facts=facts
        )

    def _kept(self, sender: Sender, message_id: str) -> ReceiptReport | None:
        """Build the delivery receipt of a reply that is kept in the store because its recipient has no mailbox.

        Return None if there is no such reply.
        """
        kept = self.receipts.kept_reply(message_id)
        stored = StoredMessage.parse(kept[1]) if kept is not None else None
        if kept is None or stored is None:
            return None
        if (stored.origin.node, stored.origin.id) != (sender.node, str(sender.recipient)):
            raise Refused(f"you are not the sender or recipient of {bounded(message_id)}", "not_recipient")
        fact = Fact(state=ReceiptState.FILED, at=stored.ts, by=f"kept with {kept[0]}")
        return ReceiptReport(
            id=message_id, state=ReceiptState.FILED, address=f"{stored.to}@{self.receipts.node}", facts=[fact]
        )

    def replies(self, sender: Sender, message_id: str, after: str, *, mark: bool = False) -> list[MessageData]:
        """Return the replies to one of this sender's messages, oldest first.

        :param after: the ID of the last reply that the caller has seen, or ``""``.
        :param mark: mark them as shown, so that they use no room in the sender's mailbox.
        """
        found = [reply for reply, _ in _parsed(self._reply_lines(sender, message_id))]
        ids = [reply.id for reply in found]
        after = canonical_id(after, ids.__contains__)
        if after and after not in ids:
            raise NotFound(f"{bounded(after)} is not a reply to {bounded(message_id)}")
        found = found[ids.index(after) + 1 if after else 0 :]
        if mark:
            for reply in found:
                self.receipts.mark_shown(reply.id)
        now = message.stamp(time.time())
        return [MessageData(**as_data(reply, now)) for reply in found]

    def first_reply(self, sender: Sender, message_id: str) -> str | None:
        """Return the first reply to a message, as a mailbox line.

        Return None if there is no reply, and ``""`` if all replies were pruned.
        """
        lines = self._reply_lines(sender, message_id)
        return next((decode_line(line) for _, line in _parsed(lines)), "" if lines else None)

    def _reply_lines(self, sender: Sender, message_id: str) -> list[bytes]:
        """Return the line of each reply to a message. A pruned reply's line is empty."""
        sent = self._crossings.own(message_id)
        entry = sent.indexed() if sent else self.find(message_id)
        if entry is None:
            raise unknown(message_id)
        if not sender.has_sent(entry):
            raise Refused(f"only the sender of {bounded(message_id)} can read its replies", "not_recipient")
        self._index.refresh(*FOLDERS)
        names = [name for name in (entry.message_id, entry.moved) if name]
        lines = [self._index.line_of(reply) or b"" for reply in self._index.replies_to(*names)]
        return lines + self.receipts.kept_for(entry.thread, names)

    def thread(self, sender: Sender, message_id: str, skip: int) -> Thread:
        """Return one page of the thread that a message belongs to, as mailbox lines, oldest first.

        The first ``skip`` lines are left out. A message that was pruned appears as ``""``. The result's ``copies``
        describes where the message ``message_id`` is still stored, with one item for the ID of each copy.
        """
        reply = self.receipts.kept_reply(message_id)
        first = reply[0] if reply else message_id
        sent = self._crossings.own(first)
        entry = sent.indexed() if sent else self._index.find(first)
        thread = entry.thread if entry is not None else message_id
        if self._crossings.own(thread) is None:
            self._index.find(thread)  # the first message may be in a handle's inbox that is not indexed yet
        kinds = [found.kind for found in self._index.thread(thread)]
        self._index.refresh(*dict.fromkeys((*FOLDERS, *kinds)))
        entries = self._index.thread(thread)
        away = {entry.message_id: entry for entry in self._crossings.thread(thread)}
        if away:
            entries = _in_order([entry for entry in entries if entry.message_id not in away], away.values())
        if not entries:
            raise unknown(message_id)
        if not any(self._may_see(sender, each) for each in entries):
            raise Refused(f"you are not a participant in the thread of {bounded(message_id)}", "not_recipient")
        lines: list[str] = []
        kept = self.receipts.kept(thread)
        size = 0
        for at in range(skip, len(entries) + len(kept)):
            if at >= len(entries):
                line = kept[at - len(entries)]
            elif entries[at].message_id in away:
                line = self._crossings.line_of(away[entries[at].message_id])
            else:
                line = self._index.line_of(entries[at]) or b""
            text = decode_line(line)
            size += len(json.dumps(text))
            if lines and size > PAGE_BYTES:
                break
            lines.append(text)
        copies = {message_id: "the node's store, until [mail] receipts_days have passed"} if reply or sent else {}
        if sent and not reply:
            copies[message_id] = f"a mailbox on another node, and in {copies[message_id]}"
        if entry := self._index.known(message_id):  # look it up again: a prune may have moved its line
            copies |= {copy.message_id: f"the mailbox of {copy.mailbox}" for copy in self._index.copies_of(entry)}
        more = skip + len(lines) < len(entries) + len(kept)
        states = {key: find_state(self.receipts, sent) for key, sent in away.items() if not sent.filed}
        return Thread(thread=thread, lines=lines, more=more, copies=copies, states=states)


def find_state(receipts: Receipts, crossing: Crossing) -> str:
    """Say why a message for another node is not known to be filed, or return ``""`` if it is."""
    if crossing.filed:
        return ""
    record = receipts.held.state(crossing.link_id)
    if record is None:
        return ReceiptState.UNCONFIRMED
    return ReceiptState.HELD if isinstance(record, HeldRecord) else ReceiptState.RETURNED


def _parsed(lines: list[bytes]) -> list[tuple[Message, bytes]]:
    """Parse lines into pairs of message and line, oldest first. Invalid lines are skipped."""
    found = [(reply, line) for line in lines if (reply := parse_message(line, "")) is not None]
    return sorted(found, key=lambda entry: filed_at(entry[0].stored))


def _in_order(here: list[Indexed], away: Iterable[Crossing]) -> list[Indexed]:
    """Merge a thread's messages in local mailboxes with those sent to other nodes, sorted by this node's timestamps.

    Within one second, a reply is placed after the message that it answers. The IDs cannot decide that order, because
    other nodes generate theirs from other clocks.
    """
    messages = {entry.message_id: entry for entry in (*here, *(entry.indexed() for entry in away))}

    def depth(entry: Indexed) -> int:
        count, ts = 0, entry.ts
        while count < len(messages) and entry.re in messages and (entry := messages[entry.re]).ts == ts:
            count += 1
        return count

    return sorted(messages.values(), key=lambda entry: (entry.ts, depth(entry), entry.message_id))


def unknown(message_id: str) -> NotFound:
    """Build the error for an unknown message ID."""
    return NotFound(
        f"message {bounded(message_id)} not found on this node",
        hint="'sotbus poll' and 'sotbus log' show the ID of each message that was sent to an address",
    )


def decode_line(stored: bytes) -> str:
    """Decode a stored mailbox line for a response."""
    return stored.replace(b"\0", b"").decode("utf-8", "replace")
