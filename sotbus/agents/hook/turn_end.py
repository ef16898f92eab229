"""The check for new mail at the end of an agent's turn (sot-comm v1, Waking).

New mail makes the agent continue its turn. The same mail does so only once. After it, so does a question that the agent
has not answered; see :mod:`.reminder`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.agents.hook.ends import AnnouncedEnds
from sotbus.agents.hook.presence import FAULT_TICK, MAIL_TICK, Tick
from sotbus.client.session.mail import READS, has_new_batch, line_counts, own_mailboxes
from sotbus.client.session.record import OwnRecordEditor, load_own_record
from sotbus.errors import InboxBusy, NotJoined, RegistryUnreadable, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import Mailboxes, SessionMailbox
    from sotbus.client.session.record import Record
    from sotbus.folder.mailbox.cursor import Hint
    from sotbus.folder.mailbox.reader import Snapshot

MARK_WAIT_S = 1.0
"""How long to wait for the registry lock in order to set ``stop_at`` (sot-comm v1, The registry lock).

That field tells the node and other programs not to wake the session, because its turn-end hook is handling the mail.
"""


class TurnEnd:
    """The mail check at the end of one turn.

    :param note: called with a line for the hook's log.
    :param is_in_doubt: whether the model may have missed the mail that a hook offered. If that is still unread, the
        agent is told to poll.
    """

    def __init__(self, client: Client, call: HookCall, note: Callable[[str], None], *, is_in_doubt: bool) -> None:
        self._client = client
        self._call = call
        self._key = call.key
        self._note = note
        self._is_in_doubt = is_in_doubt

    def output(self) -> str:
        """Return the hook's output that tells the agent why its turn must continue, or ``""`` if the turn may end.

        The result is ``""`` if the registry has no entry for the session's handle. If the registry cannot be read, the
        mailboxes are still checked.

        The result is also ``""`` if the hook cannot save which mail it has announced. Otherwise it would announce the
        same mail again each time, and the turn would never end.
        """
        try:
            boxes = own_mailboxes(self._client)
        except NotJoined:
            return ""
        record = load_own_record(self._client)
        if "~" in record.instance:  # another process runs the same conversation, so the usual key is not unique
            self._key = record.instance
        handle = boxes[0].owner
        if handle is not None and not self._is_listed(handle):
            return ""
        output = self._announce(boxes, record) or self._remind(record)
        self._set_stop_at(handle, is_extended=bool(output))  # stop_at prevents a wake while the turn continues
        return output

    def _remind(self, record: Record) -> str:
        """Return the output that reminds the agent of its open questions. Without a new question, do no I/O."""
        if not record.questions.list_unreminded():
            return ""
        from sotbus.agents.hook.reminder import remind

        try:
            return remind(self._call, self._client)
        except (SotbusError, OSError) as error:
            self._note(f"cannot check for unanswered questions: {error}")
            return ""

    def _is_listed(self, handle: str) -> bool:
        try:
            return self._client.registry.find(handle) is not None
        except RegistryUnreadable:
            return True

    def _set_stop_at(self, handle: str | None, *, is_extended: bool) -> None:
        """Set ``stop_at`` in the session's registry entry to the current time, or remove it. Errors are ignored.

        For a short while after that time, the node and other programs do not wake the session. In a row,
        sot-comm's own Stop hook may set the field too, so only a mark that this method set is changed there.

        :param is_extended: true to set the field, because this hook keeps the turn from ending; false to remove it.
        """
        at = message.stamp(self._client.clock()) if is_extended else ""

        session, mark = self._client.session, Tick(self._client.folder, f"{MAIL_TICK}{self._call.key}.stop")

        def change(entry: Entry) -> bool:
            if entry.stop_at == at or session.is_guest_in(entry) or session.is_outside(entry):
                return False
            if session.row and entry.stop_at and entry.stop_at != mark.read():
                return False
            if at:
                entry.stop_at = at
            else:
                entry.remove("stop_at")
            return True

        try:
            if handle is not None and (entry := self._client.registry.find(handle)) and change(entry.copy()):
                self._client.registry.edit(handle, change, MARK_WAIT_S)
                if session.row:
                    mark.overwrite(at)
        except (SotbusError, OSError):
            return

    def _read(
        self, box: SessionMailbox, handle: str | None, warn: Callable[[str], None], after: Hint | None
    ) -> Snapshot:
        """Read a mailbox's new lines.

        If a writer holds the mailbox's lock, first set ``stop_at`` in the registry, so that nothing wakes the session
        while this hook waits. Setting the field costs two disk syncs, so it is skipped if the lock is free.
        """
        try:
            return box.read(warn, waits=False, after=after)
        except InboxBusy:
            self._set_stop_at(handle, is_extended=True)
            return box.read(warn, after=after)

    def _announce(self, boxes: Mailboxes, record: Record) -> str:
        """Return the output that tells the agent about new mail, or about a new problem with locking its inbox.

        Return ``""`` if there is nothing new. Each announcement is saved in a file, so that it is not repeated.
        """
        faults: list[str] = []
        name = boxes[0].key
        tick = Tick(self._client.folder, f"{MAIL_TICK}{self._key}")
        told, reads = _parse_totals(tick.read(), boxes[0].name), record.mail.unfinished_reads
        if reads > told.get(READS, 0) or self._is_in_doubt:
            told = {}
        ends = AnnouncedEnds(Tick(self._client.folder, f"{MAIL_TICK}{self._key}.ends"), told)
        try:
            snapshots = [self._read(box, boxes[0].owner, faults.append, ends.after.get(box.name)) for box in boxes]
        except InboxBusy:
            self._note(f"the inbox for @{name} is being written; it will be checked again at the next turn end")
            return ""
        boxes.check(faults.append, has_mail=True)
        if isinstance(boxes.missing, NotJoined):
            faults[-1] += f"; {boxes.missing.hint}."
        waits = has_new_batch(boxes, snapshots, told, record.budget.pause_reason(self._client.settings.wake_budget))
        counts = enumerate((line_counts(boxes, snapshots) | ({READS: reads} if reads else {})).items())
        totals = [f"{total} {box}" if at else str(total) for at, (box, total) in counts]
        fault = self._new_fault(name, " ".join(faults))
        if waits and tick.write("\n".join(totals)):
            ends.save(boxes, snapshots)
            return self._continue(boxes, snapshots, faults)
        return fault and self._call.harness.answer("turn-end", fault)

    def _continue(self, boxes: Mailboxes, snapshots: list[Snapshot], faults: list[str]) -> str:
        """Charge a longer turn to the session's wake budget, and return the output that gives the agent its mail."""
        from sotbus.agents.hook.offer import Offer, make_offer

        client, call = self._client, self._call
        is_whole = all(seen.cursor is not None for seen in snapshots)  # no read began at a saved position
        try:
            with OwnRecordEditor(client) as record:  # one write saves both the charge and the offer
                record.budget.spend(client.settings.wake_budget, client.clock())
                offer = make_offer(call, client, boxes, snapshots, has_text=is_whole and not self._is_in_doubt)
        except (SotbusError, OSError) as error:
            self._note(str(error))
            offer = Offer()
        text = f"New sot-comm mail for @{boxes[0].key}{offer.senders} — {call.harness.how_to_read()}"
        text += ", act on it, then end the turn."
        return offer.output(call, "turn-end", " ".join([*faults, offer.text or text]))

    def _new_fault(self, name: str, fault: str) -> str:
        """Return ``fault``, a warning about inbox locking, if this session has not seen it yet.

        Otherwise return ``""``.
        """
        tick = Tick(self._client.folder, f"{FAULT_TICK}{name}.{self._key}")
        if not fault:
            if tick.read():
                tick.remove()
            return ""
        return fault if tick.read() != fault and tick.write(fault) else ""


def _parse_totals(text: str, first: str) -> dict[str, int]:
    """Parse the saved line count of each mailbox, from when mail was last announced. Return the counts by mailbox.

    Each line of ``text`` is ``COUNT MAILBOX``, or just ``COUNT`` for the handle's inbox.

    :param first: the name of the handle's inbox, under which a count without a name is returned.
    """
    pairs = (line.partition(" ") for line in text.splitlines())
    return {
        key or first: int(total) for total, _, key in pairs if total.isascii() and total.isdigit() and len(total) < 20
    }
