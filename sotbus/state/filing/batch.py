"""The queue of messages for one mailbox, their timeouts, and the writing of one batch in a worker thread.

To write a batch, the thread locks the inbox and takes the queued messages. It records in the store that their lines are
about to be written (the intents), then appends the lines and syncs them. A "filing" is one message to append.
"""

from __future__ import annotations

import hashlib
import math
import threading
import time
from collections import deque
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Conflict, FilingFailed, InboxLockHeld, SotbusError
from sotbus.folder.mailbox.inbox import Batch, Inbox
from sotbus.plugin.folder_delivery import line_of
from sotbus.state.filing.settling import ids_on_disk, line_hash, settle
from sotbus.state.filing.unread_limit import Quota
from sotbus.state.standstill import elapsed_s
from sotbus.state.store.database import StoreError
from sotbus.state.store.store import Intent, IntentState

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from sotbus.folder.folder import Folder
    from sotbus.folder.mailbox.inbox import Appended, Appender
    from sotbus.folder.protocols import LockManager
    from sotbus.folder.settings import Settings
    from sotbus.protocols import Filing
    from sotbus.state.filing.unread_limit import UnreadLimit
    from sotbus.state.store.store import Store


COARSE_S = 0.01
"""Seconds by which a timeout may fire late, so that deadlines that are close together are handled in one pass."""


STILL_OPEN = "cannot check whether a message with this ID was already filed, so the outcome is unknown"


class WriteStage(StrEnum):
    """The stage of a message that waits to be written."""

    QUEUED = "queued"  # it can still be withdrawn
    TAKEN = "taken"  # it is in a batch, and may be written
    DECIDED = "decided"


class WriteWait:
    """One task's wait for a result, with a deadline ``at`` on trio's clock."""

    __slots__ = ("_task", "at")

    def __init__(self, at: float) -> None:
        self.at = at
        self._task: trio.lowlevel.Task | None = trio.lowlevel.current_task()

    def over(self) -> Awaitable[object]:
        """Return an awaitable that sleeps until :meth:`passed` is called.

        Await it in the task that created this object, with no other ``await`` since the creation. Otherwise
        :meth:`passed` could try to wake the task when it is not sleeping here.
        """
        return trio.lowlevel.wait_task_rescheduled(self._abort)

    def passed(self) -> None:
        """Wake the task, unless it was already woken or cancelled."""
        task, self._task = self._task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


class WriteDeadlines:
    """The timeouts of all waiting messages, watched by one task. Start it with ``await nursery.start(deadlines.run)``.

    Nearly every wait ends long before its deadline, so deadlines are kept in a set and checked only when the earliest
    has passed. A ``trio.move_on_after`` for each message would lower the throughput of 64 clients by 20 %
    (``benchmarks.node.many``: from 4,000 to 3,200 messages a second).
    """

    def __init__(self) -> None:
        self._watched: set[WriteWait] = set()
        self._next = math.inf
        self._asleep: trio.CancelScope | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Wake each waiting task when its deadline passes, until cancelled."""
        try:
            task_status.started()
            while True:
                with trio.CancelScope(deadline=self._next) as self._asleep:
                    await trio.sleep_forever()
                now = trio.current_time()
                for overdue in [wait for wait in self._watched if wait.at <= now]:
                    self._watched.discard(overdue)
                    overdue.passed()
                self._next = max(min((wait.at for wait in self._watched), default=math.inf), now + COARSE_S)
        finally:
            self._asleep = None

    def add(self, deadline: WriteWait) -> None:
        """Start watching a deadline."""
        self._watched.add(deadline)
        if deadline.at < self._next:
            self._next = deadline.at
            if self._asleep is not None:
                self._asleep.deadline = deadline.at

    def discard(self, deadline: WriteWait) -> None:
        """Stop watching a deadline, whether or not it has passed."""
        self._watched.discard(deadline)


@dataclass(frozen=True)
class Limits:
    """Size limits for a mailbox's queue and for one batch. A full queue refuses new messages as busy."""

    queue_filings: int = 1024
    queue_bytes: int = 32 << 20
    batch_lines: int = 256
    batch_bytes: int = 4 << 20


def body_hash(filing: Filing) -> bytes:
    """Hash the fields that a retry with the same message ID must not change: sender, text and broadcast flag."""
    text = f"{len(filing.sender)} {filing.sender} {filing.broadcast} {filing.text}"
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()


class WaitingFiling:
    """A message that is waiting to be written to a mailbox. After the write, it also holds the result.

    Callers that send the same message ID share one object. ``key`` is the pair of folder and mailbox name. ``deadline``
    is the latest of the callers' deadlines, on the :func:`elapsed_s` clock. ``waits`` has an entry for each waiting
    caller. Once ``done`` is true, ``error`` is the failure, or None if the message is on disk. ``is_written`` then
    says whether it is there as ``line``: an earlier attempt's line has another time stamp. ``quota`` is the
    part of the limit on unread mail that it may use.

    ``state`` changes only under the queue's lock; ``waits`` and ``done`` change only in the trio thread.
    """

    __slots__ = (
        "asked_at",
        "body_hash",
        "deadline",
        "done",
        "error",
        "is_written",
        "key",
        "line",
        "message_id",
        "quota",
        "state",
        "waits",
    )

    def __init__(self, filing: Filing, key: tuple[str, str], ts: str, deadline: float) -> None:
        self.line = line_of(filing, ts)
        self.message_id = filing.message_id
        self.body_hash = body_hash(filing) if filing.message_id is not None else b""
        self.key = key
        self.asked_at = elapsed_s()
        self.deadline = deadline
        self.waits: list[WriteWait] = []
        self.state = WriteStage.QUEUED
        self.error: SotbusError | None = None
        self.done = False
        self.quota = Quota.WHOLE
        self.is_written = False

    def finish(self) -> None:
        """Mark the write as finished, and wake the tasks that wait for it."""
        self.done = True
        for wait in self.waits:
            wait.passed()

    def check(self) -> None:
        """Raise the error of the write, if it failed. Each caller gets its own copy of the exception."""
        if self.error is not None:
            raise copy_error(self.error)


def copy_error(error: SotbusError) -> SotbusError:
    """Copy an error without calling its constructor, whose arguments differ between subclasses."""
    kind = type(error)
    made = kind.__new__(kind)
    made.args = error.args
    made.__dict__.update(error.__dict__)
    return made


class FilingQueue:
    """The messages waiting for one mailbox, in order of arrival. Thread-safe; ``lock`` is held only briefly."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.bytes = 0
        self._waiting: deque[WaitingFiling] = deque()

    def __len__(self) -> int:
        return len(self._waiting)

    def all(self) -> list[WaitingFiling]:
        """Return a copy of the queue's contents."""
        with self.lock:
            return list(self._waiting)

    def put(self, waiting: WaitingFiling, limits: Limits | None = None) -> bool:
        """Add a message to the queue. Return False, without adding it, if the queue has reached ``limits``."""
        with self.lock:
            if limits and (len(self._waiting) >= limits.queue_filings or self.bytes >= limits.queue_bytes):
                return False
            self._waiting.append(waiting)
            self.bytes += len(waiting.line)
            return True

    def put_back(self, filings: Iterable[WaitingFiling]) -> None:
        """Put messages that were taken for a batch back at the front of the queue."""
        with self.lock:
            for waiting in reversed(list(filings)):
                waiting.state = WriteStage.QUEUED
                self._waiting.appendleft(waiting)
                self.bytes += len(waiting.line)

    def remove(self, waiting: WaitingFiling) -> bool:
        """Withdraw a message from the queue, so that it is not written, and return True.

        Return False if it has already left the queue. It may then have been written to the mailbox, or be written soon.
        """
        with self.lock:
            if waiting.state != WriteStage.QUEUED:
                return False
            waiting.state = WriteStage.DECIDED
            self._waiting.remove(waiting)
            self.bytes -= len(waiting.line)
            return True

    def take(self, limits: Limits, now: float) -> tuple[list[WaitingFiling], list[WaitingFiling]]:
        """Take the next batch of messages from the queue.

        Return two lists: the batch, and the messages whose deadline has passed. A message that exceeds
        ``limits.batch_bytes`` by itself is still taken, as a batch of its own.
        """
        batch: list[WaitingFiling] = []
        late: list[WaitingFiling] = []
        size = 0
        with self.lock:
            while self._waiting and len(batch) < limits.batch_lines:
                waiting = self._waiting[0]
                if batch and size + len(waiting.line) > limits.batch_bytes:
                    break
                self._waiting.popleft()
                self.bytes -= len(waiting.line)
                waiting.state = WriteStage.TAKEN
                if waiting.deadline <= now:
                    late.append(waiting)
                else:
                    batch.append(waiting)
                    size += len(waiting.line)
        return batch, late


@dataclass
class WriteTarget:
    """A folder of mailboxes that the node writes to, with the database and settings that writing needs.

    :param manager: returns the lock manager, the service that provides the inbox locks. It is called before each batch,
        and raises if this process may not write to the folder.
    :param store: the node's database, which records the write of each message that has an ID.
    :param known_as: the path that identifies the folder in the database; by default ``folder.root``.
    :param clock: returns seconds since the epoch, for the lines' timestamps.
    :param unread_limit: the limit on a mailbox's unread mail, or None for no limit.
    :param appender: the plugin's delivery that appends each batch; see :class:`Inbox`.
    :param on_append: called in the worker thread with a mailbox's path and each batch that was synced to a local disk.
    """

    folder: Folder
    manager: Callable[[], LockManager]
    store: Store
    settings: Settings
    limits: Limits = field(default_factory=Limits)
    known_as: str = ""
    clock: Callable[[], float] = time.time
    unread_limit: UnreadLimit | None = None
    appender: Appender | None = None
    on_append: Callable[[str, Appended], object] = lambda _path, _appended: None


class GroupCommit:
    """The write of one batch of queued messages to a mailbox.

    A worker thread calls :meth:`run`, and the trio thread then reads these attributes:

    - ``decided``: the messages that have succeeded or failed, in order.
    - ``lines``, ``syncs``: the number of lines written, and of syncs of the inbox file.
    - ``waited_s``: the duration of the sync on a local disk. Elsewhere it is that of the whole append, since the lock
      and the open may wait for a server too.
    - ``cut_bytes``: the size of the incomplete line that a crashed writer had left, and that this write removed.
    - ``fault``: an unexpected exception, or None.
    - ``lock_is_held``: whether another process held the inbox lock at the last attempt to take it.

    :param waits: whether to wait for the inbox lock. If false and another process holds it, all messages stay queued.
    """

    def __init__(self, target: WriteTarget, handle: str, queue: FilingQueue, *, waits: bool) -> None:
        self.waits = waits
        self.lock_is_held = waits
        self._target = target
        self._handle = handle
        self._queue = queue
        self._taken: list[WaitingFiling] = []
        self._written: list[WaitingFiling] = []
        self._open: list[tuple[WaitingFiling, Intent]] = []
        self._known: dict[WaitingFiling, Intent | None] = {}
        self._limit: UnreadLimit | None = None  # set if this batch has counted the unread mail
        self.decided: list[WaitingFiling] = []
        self.lines = self.syncs = self.cut_bytes = 0
        self.longest_wait_s = 0.0
        self.waited_s = 0.0
        self.fault: Exception | None = None

    def run(self) -> None:
        """Write the next batch of queued messages to the mailbox.

        This never raises: each message that it takes either gets a result or goes back into the queue.
        """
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
        """Return the messages of this batch that have succeeded or failed. Call this in the trio thread.

        If the worker thread is still stuck in the write, the messages that it is writing are returned too. They get an
        error which says that their outcome is unknown.
        """
        why = "the node stopped while writing the message; the outcome is unknown"
        if hung := [waiting for waiting in self._taken if waiting.state == WriteStage.TAKEN]:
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
        began = time.monotonic()
        try:
            inbox = Inbox(target.folder, self._handle, target.manager(), self._note_cut, target.appender)
            inbox.append(batch, target.settings.inbox_lock_wait_s if self.waits else 0.0)
        except SotbusError as error:
            self.lock_is_held = isinstance(error, InboxLockHeld)
            if self.waits or not self.lock_is_held:
                self._fail(error, first)
        else:
            self.lines = len(batch.lines)
            self.waited_s = inbox.sync_s if inbox.is_on_own_disk else time.monotonic() - began
            if self._limit is not None:
                self._limit.note_filed(target.folder, self._handle, batch.lines)
            target.store.settle({filing.message_id: True for filing in self._written if filing.message_id is not None})
            for filing in self._written:
                filing.is_written = True
            self._decide(self._written, None)
            if batch.appended is not None:
                target.on_append(inbox.path, batch.appended)
        self.syncs += batch.syncs
        if self._open and inbox is not None:
            self._settle(inbox)

    def _note_cut(self, count: int) -> None:
        self.cut_bytes += count

    def _without_repeats(self, first: Sequence[WaitingFiling]) -> list[WaitingFiling]:
        """Report success for the queued messages that an earlier send with the same ID has already written.

        Such repeats are not written again, so they need not wait for the inbox lock. A message fails here if its ID
        belongs to a different message, or if the inbox cannot be searched for it. Return the messages that have no
        result yet.
        """
        try:
            self._look_up(first)
        except StoreError:  # the lookup is repeated under the inbox lock, where each message gets its error
            return list(first)
        left = []
        repeats: dict[WaitingFiling, Intent] = {}
        for filing in first:
            before = self._known.get(filing)
            if before is None or before.state != IntentState.FILED:
                left.append(filing)
            elif self._is_same(filing, before):
                repeats[filing] = before
            else:
                self._decide_queued([filing], Conflict.of(before.message_id))
        if not repeats:
            return left
        try:
            on_disk = ids_on_disk(self._target.folder.inbox(self._handle), list(repeats.values()))
        except SotbusError as error:
            self._decide_queued(repeats, FilingFailed(f"{STILL_OPEN}: {error}", outcome_unknown=True))
            return left
        self._decide_queued([filing for filing in repeats if filing.message_id in on_disk], None)
        return left + [filing for filing in repeats if filing.message_id not in on_disk]

    def _look_up(self, filings: Sequence[WaitingFiling]) -> None:
        """Read from the store what earlier attempts recorded for these messages' IDs, and cache it.

        Each message is looked up only once. No other request can use its ID while it is queued, so the answer cannot
        change.

        *Errors*: StoreError.
        """
        named = {
            filing: filing.message_id
            for filing in filings
            if filing.message_id is not None and filing not in self._known
        }
        if named:
            known = self._target.store.known(named.values())
            self._known.update((filing, known.get(message_id)) for filing, message_id in named.items())

    def _is_same(self, filing: WaitingFiling, before: Intent) -> bool:
        """Return whether a message has the same recipient and content as ``before``, the earlier write with its ID.

        Only the names of the mailboxes are compared, not their paths, because the mail folder may have moved since.
        """
        return (before.mailbox, before.body_hash) == (self._handle, filing.body_hash)

    def _choose(self, offset: int) -> list[bytes]:
        """Take a batch of messages from the queue, and return the lines to append to the inbox at byte ``offset``.

        Before returning, record in the store which message IDs are about to be written, for recovery after a crash. The
        caller must hold the inbox lock.
        """
        self.lock_is_held = False
        now = elapsed_s()
        self._taken, late = self._queue.take(self._target.limits, now)
        self.longest_wait_s = max((now - filing.asked_at for filing in (*self._taken, *late)), default=0.0)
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
            for filing in self._taken:
                if filing.message_id is not None:  # an earlier attempt may have filed it, unless it is in `sure`
                    why = f"{error} — nothing was appended"
                    self._decide([filing], FilingFailed(why, hint=error.hint, outcome_unknown=filing not in sure))
            written = [filing for filing in self._taken if filing.message_id is None]
        self._written = written
        return [waiting.line for waiting in written]

    def _room(self, offset: int) -> tuple[float, float]:
        """Return how many more lines and bytes the mailbox accepts. *Errors*: OSError."""
        limit = self._target.unread_limit
        if limit is None or all(filing.quota is Quota.UNLIMITED for filing in self._taken):
            return math.inf, math.inf
        self._limit = limit
        return limit.room(self._target.folder, self._handle, offset, [filing.line for filing in self._taken])

    def _sort(self, offset: int, lines: float, room: float) -> tuple[list[WaitingFiling], list[Intent]]:
        """Choose which messages of the batch to write.

        Return the chosen messages, and a write-ahead record (:class:`Intent`) for each of them that has a message ID. A
        message fails instead if its ID belongs to another message, or if the mailbox is full. A message that an earlier
        attempt may have written is not chosen either: :meth:`_settle` searches the inbox for it later.

        :param lines: how many more lines the mailbox accepts.
        :param room: how many more bytes it accepts.
        """
        written: list[WaitingFiling] = []
        intents: list[Intent] = []
        for filing in self._taken:
            before = self._known.get(filing)
            if before is not None and before.state != IntentState.NOT_FILED:
                if self._is_same(filing, before):
                    self._open.append((filing, before))
                else:
                    self._decide([filing], Conflict.of(before.message_id))
                continue
            if self._limit is not None and not self._limit.admits(filing.quota, lines - 1, room - len(filing.line)):
                self._decide([filing], self._limit.refusal(self._handle, filing.quota))
                continue
            lines -= 1
            room -= len(filing.line)
            if filing.message_id is not None:
                size, hashed = len(filing.line), line_hash(filing.line)
                intents.append(Intent(filing.message_id, *filing.key, filing.body_hash, offset, size, hashed))
            written.append(filing)
            offset += len(filing.line)
        return written, intents

    def _fail(self, error: SotbusError, first: Sequence[WaitingFiling]) -> None:
        """Give ``error`` as the result to the batch's messages, after appending to the mailbox failed.

        If no batch had been taken from the queue yet, the messages in ``first`` fail instead. If the lines may have
        been written despite the error, the store keeps their outcome as unknown. A retry then searches the inbox before
        it writes them again.
        """
        if not self._taken:
            self._decide_queued(first, error)
            return
        if not error.outcome_unknown:
            results = {filing.message_id: False for filing in self._written if filing.message_id is not None}
            self._target.store.settle(results)
        self._decide(self._written, error)

    def _settle(self, inbox: Inbox) -> None:
        """Search the inbox for the messages that an earlier attempt may have written, and requeue the missing ones."""
        intents = [intent for _, intent in self._open]
        try:
            found = settle(self._target.store, inbox, intents, self._target.settings.inbox_lock_wait_s)
        except SotbusError as error:
            self._decide(
                [filing for filing, _ in self._open], FilingFailed(f"{STILL_OPEN}: {error}", outcome_unknown=True)
            )
            return
        self._decide([filing for filing, intent in self._open if intent.message_id in found], None)
        self._queue.put_back(filing for filing, intent in self._open if intent.message_id not in found)

    def _decide_queued(self, filings: Iterable[WaitingFiling], error: SotbusError | None) -> None:
        """Remove messages from the queue and give them a result: ``error``, or success if that is None.

        Messages that have already left the queue are skipped.
        """
        for waiting in filings:
            if self._queue.remove(waiting):
                with self._queue.lock:
                    self._record(waiting, error)

    def _decide(self, filings: Iterable[WaitingFiling], error: SotbusError | None) -> None:
        """Give a result to messages of this batch that have none yet: ``error``, or success if that is None."""
        with self._queue.lock:
            for waiting in filings:
                if waiting.state == WriteStage.TAKEN:
                    waiting.state = WriteStage.DECIDED
                    self._record(waiting, error)

    def _record(self, waiting: WaitingFiling, error: SotbusError | None) -> None:
        if error is not None:
            error.__traceback__ = error.__cause__ = error.__context__ = None  # these would keep the batch alive
        waiting.error = error
        self.decided.append(waiting)
