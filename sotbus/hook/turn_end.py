"""The mail check at the end of a turn. New mail extends the turn, once for each batch (sot-comm v1, Waking)."""

from __future__ import annotations

from sotbus.comm.mailbox.cursor import Hint
from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.mail import READS, has_new_batch, line_counts, own_mailboxes
from sotbus.comm.session.record import load_own_record
from sotbus.errors import InboxBusy, NotJoined, RegistryUnreadable, SotbusError
from sotbus.hook.presence import Tick
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.mailbox.reader import Snapshot
    from sotbus.comm.session.client import Client
    from sotbus.comm.session.mail import Mailbox, Mailboxes

MARK_WAIT_S = 1.0
"""How long to wait for the registry lock in order to set ``stop_at`` (sot-comm v1, The registry lock)."""

LONG_BYTES = 256 << 10
"""Amount of unread mail above which its end position is saved, so that later checks do not count it again."""


class TurnEnd:
    """The mail check at the end of one turn.

    :param key: the session's key in file names (:attr:`sotbus.hook.call.HookCall.key`).
    :param note: called with a line for the hook's log.
    """

    def __init__(self, client: Client, key: str, note: Callable[[str], None]) -> None:
        self._client = client
        self._key = key
        self._note = note

    def reason(self, words: str) -> str:
        """Return the text that tells the agent why its turn must continue, or ``""`` if the turn may end.

        A session without a registry entry may always end its turn; if the registry is unreadable, mail is checked
        anyway. The turn also ends if the announcement cannot be saved, or the same mail would extend every turn.

        :param words: the instruction that tells this agent how to read its mail.
        """
        try:
            boxes = own_mailboxes(self._client)
        except NotJoined:
            return ""
        instance = load_own_record(self._client).instance
        if "~" in instance:  # another process runs the same conversation, so the usual key is not unique
            self._key = instance
        handle = boxes[0].owner
        if handle is not None and not self._is_listed(handle):
            return ""
        reason = self._announce(boxes, words)
        self._set_stop_at(handle, is_ending=bool(reason))  # stop_at prevents a wake while the turn continues
        return reason

    def _is_listed(self, handle: str) -> bool:
        try:
            return self._client.registry.find(handle) is not None
        except RegistryUnreadable:
            return True

    def _set_stop_at(self, handle: str | None, *, is_ending: bool) -> None:
        """Set or remove the registry entry's ``stop_at``, which keeps wakers from typing. Errors are ignored."""
        at = message.stamp(self._client.clock()) if is_ending else ""

        def change(entry: Entry) -> bool:
            if entry.stop_at == at:
                return False
            if at:
                entry.stop_at = at
            else:
                entry.remove("stop_at")
            return True

        try:
            if handle is not None and (entry := self._client.registry.find(handle)) and change(entry.copy()):
                self._client.registry.edit(handle, change, MARK_WAIT_S)
        except (SotbusError, OSError):
            return

    def _read(self, box: Mailbox, handle: str | None, warn: Callable[[str], None], after: Hint | None) -> Snapshot:
        """Read a mailbox. Set ``stop_at`` first only if the read must wait for the lock, since it costs two syncs."""
        try:
            return box.read(warn, waits=False, after=after)
        except InboxBusy:
            self._set_stop_at(handle, is_ending=True)
            return box.read(warn, after=after)

    def _announce(self, boxes: Mailboxes, words: str) -> str:
        """Return the text about new mail or a new lock fault, or ``""``, and save what has been announced."""
        faults: list[str] = []
        name = boxes[0].key
        tick = Tick(self._client.folder, f"mail-{self._key}")
        told, reads = _parse_totals(tick.read(), boxes[0].name), load_own_record(self._client).unfinished_reads
        if reads > told.get(READS, 0):
            told = {}
        ends = Tick(self._client.folder, f"mail-{self._key}.ends")
        after = _parse_ends(ends.read(), told) if told else {}
        try:
            snapshots = [self._read(box, boxes[0].owner, faults.append, after.get(box.name)) for box in boxes]
        except InboxBusy:
            self._note(f"the inbox for @{name} is being written; it will be checked again at the next turn end")
            return ""
        boxes.check(faults.append, has_mail=True)
        waits = has_new_batch(boxes, snapshots, told)
        counts = enumerate((line_counts(boxes, snapshots) | ({READS: reads} if reads else {})).items())
        totals = [f"{total} {box}" if at else str(total) for at, (box, total) in counts]
        fault = self._new_fault(name, " ".join(faults))
        if waits and tick.write("\n".join(totals)):
            pairs = zip(boxes, snapshots, strict=True)
            long = {
                box.name: seen.hint for box, seen in pairs if box.name in after or seen.end - seen.start > LONG_BYTES
            }
            if long:
                ends.write(
                    "\n".join(f"{h.inode} {h.count} {h.start} {h.end} {h.hash} {box}" for box, h in long.items())
                )
            return " ".join([*faults, f"New sot-comm mail for @{name} — {words}, act on it, then end the turn."])
        return fault

    def _new_fault(self, name: str, fault: str) -> str:
        """Return the lock fault if this session has not been shown it yet, else ``""``."""
        tick = Tick(self._client.folder, f"lock-fault-{name}.{self._key}")
        if not fault:
            if tick.read():
                tick.remove()
            return ""
        return fault if tick.read() != fault and tick.write(fault) else ""


def _parse_ends(text: str, told: dict[str, int]) -> dict[str, Hint]:
    """Parse the saved end positions of long mailboxes, by mailbox. Drop those that disagree with the line counts."""
    try:
        rows = (line.split(" ", 5) for line in text.splitlines())
        ends = {box: Hint(int(inode), int(n), int(start), int(end), hash_) for inode, n, start, end, hash_, box in rows}
    except ValueError:
        return {}
    return {box: end for box, end in ends.items() if end.count == told.get(box)}


def _parse_totals(text: str, first: str) -> dict[str, int]:
    """Parse the number of lines that each mailbox had at the last announcement, by mailbox.

    A line is ``COUNT MAILBOX``. The line for ``first``, the handle's inbox, has only the count, because other programs
    write it that way.
    """
    pairs = (line.partition(" ") for line in text.splitlines())
    return {
        key or first: int(total) for total, _, key in pairs if total.isascii() and total.isdigit() and len(total) < 20
    }
