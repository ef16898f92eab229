"""One batch of a mailbox, in a worker thread: lock the inbox, take what waits, commit the intents, write, sync."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sotbus.comm.mailbox.inbox import Batch, Inbox
from sotbus.errors import Conflict, FilingFailed, InboxLockHeld, SotbusError
from sotbus.node.filing.queue import DECIDED, TAKEN, Limits
from sotbus.node.filing.settling import ids_on_disk, line_hash, settle
from sotbus.node.standstill import elapsed_s
from sotbus.node.store.database import StoreError
from sotbus.node.store.store import FILED, NOT_FILED, Intent

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from sotbus.comm.folder import Folder
    from sotbus.comm.protocols import LockManager
    from sotbus.comm.settings import Settings
    from sotbus.node.filing.queue import FilingQueue, WaitingFiling
    from sotbus.node.filing.unread_limit import UnreadLimit
    from sotbus.node.store.store import Store

STILL_OPEN = "cannot check whether a message with this ID was already filed, so the outcome is unknown"


@dataclass
class Target:
    """The comm folder that a node writes to, and what it needs for that.

    :param manager: returns the lock manager to append under; called before each batch. It raises where this process may
        not append.
    :param store: asked only about filings that have a message ID.
    :param known_as: the folder's path in the store; by default its own.
    :param clock: seconds since the epoch, for the stamps in the lines.
    :param unread_limit: how much unread mail a mailbox may have; None: any amount.
    """

    folder: Folder
    manager: Callable[[], LockManager]
    store: Store
    settings: Settings
    limits: Limits = field(default_factory=Limits)
    known_as: str = ""
    clock: Callable[[], float] = time.time
    unread_limit: UnreadLimit | None = None


class GroupCommit:
    """One batch. :meth:`run` is for a worker thread; the trio thread reads the results after that.

    ``decided`` are the filings that have their result, in order. ``lines`` counts what was written, ``syncs`` the
    inbox's own syncs, ``cut_bytes`` what a dead writer had left; ``fault`` is an unexpected error, and ``lock_is_held``
    says that another process had the inbox lock at the last try.

    :param waits: whether to wait for the inbox lock. Without it a lock that another process has leaves all filings in
        the queue.
    """

    def __init__(self, target: Target, handle: str, queue: FilingQueue, *, waits: bool) -> None:
        self.waits = waits
        self.lock_is_held = waits
        self._target = target
        self._handle = handle
        self._queue = queue
        self._taken: list[WaitingFiling] = []
        self._written: list[WaitingFiling] = []
        self._open: list[tuple[WaitingFiling, Intent]] = []
        self._known: dict[WaitingFiling, Intent | None] = {}
        self.decided: list[WaitingFiling] = []
        self.lines = self.syncs = self.cut_bytes = 0
        self.longest_wait_s = 0.0
        self.fault: Exception | None = None

    def run(self) -> None:
        """File what waits. Raises nothing: each filing that was taken has its result after this, or waits again."""
        first = self._queue.all()
        if not first:
            return
        try:
            self._run(first)
        except Exception as error:
            self.fault = error
            why = f"the append failed: {type(error).__name__}: {error}"
            if not self._taken:
                self._decide_queued(first, FilingFailed(why))
            self._decide(self._taken, FilingFailed(f"{why}; the outcome is unknown", outcome_unknown=True))

    def end(self) -> list[WaitingFiling]:
        """For the trio thread: the filings that have their result; where the run still hangs, all that it took."""
        why = "the node stopped while writing the message; the outcome is unknown"
        if hung := [waiting for waiting in self._taken if waiting.state == TAKEN]:
            self._decide(hung, FilingFailed(why, outcome_unknown=True))
        with self._queue.lock:
            return list(self.decided)

    def _run(self, first: Sequence[WaitingFiling]) -> None:
        target = self._target
        first = self._without_repeats(first)
        if not first:
            return
        batch = Batch(self._choose)
        inbox: Inbox | None = None
        try:
            inbox = Inbox(target.folder, self._handle, target.manager(), self._note_cut)
            inbox.append(batch, target.settings.inbox_lock_wait_s if self.waits else 0.0)
        except SotbusError as error:
            self.lock_is_held = isinstance(error, InboxLockHeld)
            if self.waits or not self.lock_is_held:
                self._fail(error, first)
        else:
            self.lines = len(batch.lines)
            if target.unread_limit is not None:
                target.unread_limit.note_filed(target.folder, self._handle, batch.lines)
            target.store.settle({one.message_id: True for one in self._written if one.message_id is not None})
            self._decide(self._written, None)
        self.syncs += batch.syncs
        if self._open and inbox is not None:
            self._settle(inbox)

    def _note_cut(self, count: int) -> None:
        self.cut_bytes += count

    def _without_repeats(self, first: Sequence[WaitingFiling]) -> list[WaitingFiling]:
        """What is left when the filings that were filed before have their result, for which no lock is needed."""
        try:
            self._look_up(first)
        except StoreError:  # it fails again under the lock, where each filing gets its error
            return list(first)
        left = []
        repeats: dict[WaitingFiling, Intent] = {}
        for one in first:
            before = self._known.get(one)
            if before is None or before.state != FILED:
                left.append(one)
            elif self._is_same(one, before):
                repeats[one] = before
            else:
                self._decide_queued([one], Conflict.of(before.message_id))
        if not repeats:
            return left
        try:
            on_disk = ids_on_disk(self._target.folder.inbox(self._handle), list(repeats.values()))
        except SotbusError as error:
            self._decide_queued(repeats, FilingFailed(f"{STILL_OPEN}: {error}", outcome_unknown=True))
            return left
        self._decide_queued([one for one in repeats if one.message_id in on_disk], None)
        return left + [one for one in repeats if one.message_id not in on_disk]

    def _look_up(self, several: Sequence[WaitingFiling]) -> None:
        """Ask the store about each one's message ID, once: while it waits here, nobody else files under it.

        *Errors*: StoreError.
        """
        named = {one: one.message_id for one in several if one.message_id is not None and one not in self._known}
        if named:
            known = self._target.store.known(named.values())
            self._known.update((one, known.get(message_id)) for one, message_id in named.items())

    def _is_same(self, one: WaitingFiling, before: Intent) -> bool:
        """Whether an intent is of the same message for the same mailbox, wherever the folder lay at that time."""
        return (before.mailbox, before.body_hash) == (self._handle, one.body_hash)

    def _choose(self, offset: int) -> list[bytes]:
        """Under the inbox lock: the lines of this batch, their intents committed."""
        self.lock_is_held = False
        now = elapsed_s()
        self._taken, late = self._queue.take(self._target.limits, now)
        self.longest_wait_s = max((now - one.asked_at for one in (*self._taken, *late)), default=0.0)
        if late:
            why = f"timed out waiting to write to @{self._handle} — nothing was appended"
            self._decide(late, FilingFailed(why))
        written: list[WaitingFiling] = self._taken
        sure: set[WaitingFiling] = set()
        try:
            self._look_up(self._taken)
            written, intents = self._sort(offset, *self._room(offset))
            sure.update(written)
            if intents:
                self._target.store.intend(intents)
        except StoreError as error:
            self._open.clear()
            for one in self._taken:
                if one.message_id is not None:  # it may have been filed before, unless the store has said no
                    why = f"{error} — nothing was appended"
                    self._decide([one], FilingFailed(why, hint=error.hint, outcome_unknown=one not in sure))
            written = [one for one in self._taken if one.message_id is None]
        self._written = written
        return [waiting.line for waiting in written]

    def _room(self, offset: int) -> tuple[float, float]:
        """How many lines and bytes the mailbox takes yet. *Errors*: OSError."""
        limit = self._target.unread_limit
        return (math.inf, math.inf) if limit is None else limit.room(self._target.folder, self._handle, offset)

    def _sort(self, offset: int, lines: float, room: float) -> tuple[list[WaitingFiling], list[Intent]]:
        """What is to be written, with the intents of those that have message IDs; the others are decided or open.

        :param lines: how many lines the mailbox takes yet, and ``room`` how many bytes.
        """
        written: list[WaitingFiling] = []
        intents: list[Intent] = []
        for one in self._taken:
            before = self._known.get(one)
            if before is not None and before.state != NOT_FILED:
                if self._is_same(one, before):
                    self._open.append((one, before))
                else:
                    self._decide([one], Conflict.of(before.message_id))
                continue
            lines, room = lines - 1, room - len(one.line)
            if self._target.unread_limit is not None and min(lines, room) < 0:
                self._decide([one], self._target.unread_limit.refusal(self._handle))
                continue
            if one.message_id is not None:
                size, hashed = len(one.line), line_hash(one.line)
                intents.append(Intent(one.message_id, *one.key, one.body_hash, offset, size, hashed))
            written.append(one)
            offset += len(one.line)
        return written, intents

    def _fail(self, error: SotbusError, first: Sequence[WaitingFiling]) -> None:
        """The append raised: nothing is filed, unless its outcome is unknown, which leaves the intents open."""
        if not self._taken:
            self._decide_queued(first, error)
            return
        if not error.outcome_unknown:
            results = {one.message_id: False for one in self._written if one.message_id is not None}
            self._target.store.settle(results)
        self._decide(self._written, error)

    def _settle(self, inbox: Inbox) -> None:
        """Look in the inbox for the lines of filings that are open. The next batch files those that are missing."""
        intents = [intent for _, intent in self._open]
        try:
            found = settle(self._target.store, inbox, intents, self._target.settings.inbox_lock_wait_s)
        except SotbusError as error:
            self._decide([one for one, _ in self._open], FilingFailed(f"{STILL_OPEN}: {error}", outcome_unknown=True))
            return
        self._decide([one for one, intent in self._open if intent.message_id in found], None)
        self._queue.put_back(one for one, intent in self._open if intent.message_id not in found)

    def _decide_queued(self, several: Iterable[WaitingFiling], error: SotbusError | None) -> None:
        """Give those a result that were not taken, unless they have left the queue meanwhile."""
        for waiting in several:
            if self._queue.remove(waiting):
                with self._queue.lock:
                    self._record(waiting, error)

    def _decide(self, several: Iterable[WaitingFiling], error: SotbusError | None) -> None:
        """Give those that were taken their result, unless they have one. None: they are filed."""
        with self._queue.lock:
            for waiting in several:
                if waiting.state == TAKEN:
                    waiting.state = DECIDED
                    self._record(waiting, error)

    def _record(self, waiting: WaitingFiling, error: SotbusError | None) -> None:
        if error is not None:
            error.__traceback__ = error.__cause__ = error.__context__ = None  # they would keep this object alive
        waiting.error = error
        self.decided.append(waiting)
