"""The check at the end of a turn: it goes on while mail waits, once for each batch (sot-comm v1, Waking)."""

from __future__ import annotations

from sotbus.comm import own_record
from sotbus.comm.attention import READS, has_news, line_counts
from sotbus.comm.offset_hint import Hint
from sotbus.comm.own_mail import own_mailboxes
from sotbus.errors import InboxBusy, NotJoined, RegistryUnreadable, SotbusError
from sotbus.hook.tick import Tick
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from sotbus.comm.client import Client
    from sotbus.comm.own_mail import Mailbox, Mailboxes
    from sotbus.comm.snapshot import Snapshot

MARK_WAIT_S = 1.0
"""How long the mark ``stop_at`` waits for the registry lock (sot-comm v1, The registry lock)."""

LONG_BYTES = 256 << 10
"""After a turn was held for this much unread mail, later checks begin at its end instead of counting it again."""


class TurnEnd:
    """One check.

    :param key: of the session's files in ``state/`` (:attr:`sotbus.hook.call.HookCall.key`).
    :param note: takes a line for the person.
    """

    def __init__(self, client: Client, key: str, note: Callable[[str], None]) -> None:
        self._client = client
        self._key = key
        self._note = note

    def reason(self, words: str) -> str:
        """Why the turn must go on, in words for the agent; ``""`` where it may end.

        A session without a row is never held; where the registry cannot be read, its mail counts all the same. What
        cannot be remembered does not hold, or it would hold each turn.

        :param words: says how this agent reads its mail.
        """
        try:
            boxes = own_mailboxes(self._client)
        except NotJoined:
            return ""
        instance = own_record.load(self._client).instance
        if "~" in instance:  # the key names the conversation, which another process runs too
            self._key = instance
        handle = boxes[0].owner
        if handle is not None and not self._is_listed(handle):
            return ""
        reason = self._unread(boxes, words)
        self._mark(handle, is_ending=bool(reason))  # while the turn goes on, the mark keeps the wake away
        return reason

    def _is_listed(self, handle: str) -> bool:
        try:
            return self._client.registry.entry(handle) is not None
        except RegistryUnreadable:
            return True

    def _mark(self, handle: str | None, *, is_ending: bool) -> None:
        """Set or remove the entry's ``stop_at``, while which no wake types into the session. Best effort."""
        at = message.stamp(self._client.clock()) if is_ending else None

        def change(entry: dict[str, Any]) -> bool:
            if entry.get("stop_at") == at:
                return False
            if at is None:
                del entry["stop_at"]
            else:
                entry["stop_at"] = at
            return True

        try:
            if handle is not None and change(dict(self._client.registry.entry(handle) or {})):
                self._client.registry.update_entry(handle, change, MARK_WAIT_S)
        except (SotbusError, OSError):
            return

    def _read(self, box: Mailbox, handle: str | None, warn: Callable[[str], None], after: Hint | None) -> Snapshot:
        """Read a mailbox. The mark costs two syncs, so it is set before the check only if the check has to wait."""
        try:
            return box.read(warn, waits=False, after=after)
        except InboxBusy:
            self._mark(handle, is_ending=True)
            return box.read(warn, after=after)

    def _unread(self, boxes: Mailboxes, words: str) -> str:
        """The reason by what the mailboxes hold."""
        faults: list[str] = []
        name = boxes[0].key
        tick = Tick(self._client.folder, f"mail-{self._key}")
        told, reads = _totals(tick.read(), boxes[0].name), own_record.load(self._client).unfinished_reads
        if reads > told.get(READS, 0):
            told = {}
        ends = Tick(self._client.folder, f"mail-{self._key}.ends")
        after = _ends(ends.read(), told) if told else {}
        try:
            several = [self._read(box, boxes[0].owner, faults.append, after.get(box.name)) for box in boxes]
        except InboxBusy:
            self._note(f"the inbox for @{name} is being written; it will be checked again at the next turn end")
            return ""
        boxes.check(faults.append, has_mail=True)
        waits = has_news(boxes, several, told)
        counts = enumerate((line_counts(boxes, several) | ({READS: reads} if reads else {})).items())
        totals = [f"{total} {box}" if at else str(total) for at, (box, total) in counts]
        fault = self._new_fault(name, " ".join(faults))
        if waits and tick.write("\n".join(totals)):
            pairs = zip(boxes, several, strict=True)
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
        """A lock fault that this session has not been held for yet, else ``""``."""
        tick = Tick(self._client.folder, f"lock-fault-{name}.{self._key}")
        if not fault:
            if tick.read():
                tick.remove()
            return ""
        return fault if tick.read() != fault and tick.write(fault) else ""


def _ends(text: str, told: dict[str, int]) -> dict[str, Hint]:
    """Where the last line of each long mailbox was when the turn was last held, by its key."""
    try:
        rows = (line.split(" ", 5) for line in text.splitlines())
        ends = {box: Hint(int(inode), int(n), int(start), int(end), hash_) for inode, n, start, end, hash_, box in rows}
    except ValueError:
        return {}
    return {box: end for box, end in ends.items() if end.count == told.get(box)}


def _totals(text: str, first: str) -> dict[str, int]:
    """How many lines each mailbox had when the turn was last held, by its key.

    The first one has none: it is the handle's, and other programs write its total alone.
    """
    pairs = (line.partition(" ") for line in text.splitlines())
    return {
        key or first: int(total) for total, _, key in pairs if total.isascii() and total.isdigit() and len(total) < 20
    }
