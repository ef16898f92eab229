"""The writers of a folder's mailboxes. Messages that wait for one mailbox share a lock hold and a sync.

A mailbox has one thread at a time. A batch is what waits at the moment when that thread has the inbox lock.
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Busy, Conflict, FilingFailed, NoThread
from sotbus.node.filing.batch import STILL_OPEN, Deadlines, FilingQueue, GroupCommit, Wait, WaitingFiling, body_hash
from sotbus.node.filing.settling import ids_on_disk
from sotbus.node.standstill import elapsed_s
from sotbus.node.store.database import StoreError
from sotbus.node.store.store import NOT_FILED, OPEN
from sotbus.plugin.folder_delivery import DELIVERED
from sotbus.plugin.protocols import Receipt
from sotbus.runtime.threads import run_in_thread, start_thread
from sotbus.text import seconds
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.comm.protocols import LockManager
    from sotbus.node.filing.batch import Target
    from sotbus.plugin.protocols import Filing


GRACE_S = 1.0
"""How long a writer that is stopped waits for its thread, in seconds, before it leaves the thread alone."""

CROWD = 4
"""After a batch of so many lines, the next one first gathers the requests that have arrived."""

GATHER_PASSES = 4
"""The most passes of the scheduler that this takes. It never waits for a request."""

LOCK_WAITERS = 32
"""Threads that may wait at a time for inbox locks of other processes; each may have a descriptor open."""


@dataclass
class WriterStatistics:
    """Of one mailbox, or of all, since the start. ``depth`` filings and ``queued_bytes`` wait now.

    ``batches`` had ``lines``, the ``largest_batch`` so many, and took ``syncs`` of the inbox (the store counts its own
    commits). ``failed`` counts the filings that ended with an error in a batch, ``busy`` those that found the queue
    full. ``longest_wait_s`` is the longest wait for the inbox lock, in seconds.
    """

    depth: int = 0
    queued_bytes: int = 0
    batches: int = 0
    lines: int = 0
    largest_batch: int = 0
    syncs: int = 0
    failed: int = 0
    busy: int = 0
    longest_wait_s: float = 0.0

    def add(self, other: WriterStatistics) -> None:
        """Add another mailbox's to these."""
        for one in fields(self):
            mine, more = getattr(self, one.name), getattr(other, one.name)
            longest = one.name in ("largest_batch", "longest_wait_s")
            setattr(self, one.name, max(mine, more) if longest else mine + more)


@dataclass
class Workers:
    """What the writers of one folder's mailboxes share.

    :param threads: bounds the threads on the folder's mount, so that a mount that hangs holds up nothing else.
    :param nursery: where a writer waits for a thread while all of them are taken.
    :param on_cut: called with the handle and how many bytes of a dead writer's torn tail were cut.
    :param on_fault: called with the handle and an unexpected error. The filings that met it are FAILED.

    The callbacks must not raise. Threads that wait for an inbox lock of another process count against ``lock_waiters``
    instead of the mount's, so that mailboxes whose locks are free are written meanwhile.
    """

    threads: trio.CapacityLimiter
    nursery: trio.Nursery | None = None
    on_cut: Callable[[str, int], object] = lambda _handle, _bytes: None
    on_fault: Callable[[str, Exception], object] = lambda _handle, _error: None
    lock_waiters: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(LOCK_WAITERS))
    deadlines: Deadlines = field(default_factory=Deadlines)


class MailboxWriter:
    """Writes the mailbox of one handle.

    :param on_idle: called with this writer when nothing waits any more.
    """

    def __init__(
        self, target: Target, handle: str, workers: Workers, on_idle: Callable[[MailboxWriter], object]
    ) -> None:
        self.handle = handle
        self._key = (target.known_as or target.folder.root, handle)
        self._receipt = Receipt(DELIVERED, target.folder.inbox(handle))
        self._now = trio.lowlevel.current_clock().current_time
        self._target = target
        self._workers = workers
        self._on_idle = on_idle
        self._queue = FilingQueue()
        self._counts = WriterStatistics()
        self._commit: GroupCommit | None = None
        self._awaits_thread: GroupCommit | None = None
        self._is_crowded = False
        self._stopping = False
        self._last_commit_over = trio.Event()

    @property
    def idle(self) -> bool:
        """Whether no thread works, and none is waited for."""
        return self._commit is None and self._awaits_thread is None

    def statistics(self) -> WriterStatistics:
        """Counts for the person who looks at the node."""
        now = WriterStatistics(depth=len(self._queue), queued_bytes=self._queue.bytes)
        now.add(self._counts)
        return now

    async def write(self, filing: Filing, deadline_s: float) -> Receipt:
        """File one message; messages are in the inbox in the order of the calls.

        One with the message ID of a message that was filed before is not filed again. One whose ID is under way waits
        for the same result.

        :param deadline_s: seconds from now.

        *Durability*: when this returns the line is on disk.
        *Errors*: BadRequest; :class:`Busy` where too much waits already; :class:`Conflict` for a message ID of another
        message; FilingFailed: this call has not filed it, unless ``outcome_unknown``. Past the deadline that is set
        where the line may be written already, or still be for another caller with the same ID. An earlier call may have
        filed it all the same, if its own outcome was unknown.
        *Cancellation*: a filing that waits is removed; one whose batch has begun may be filed.
        """
        target, deadlines = self._target, self._workers.deadlines
        waiting = WaitingFiling(filing, self._key, message.stamp(target.clock()), elapsed_s() + deadline_s)
        if waiting.message_id in target.store.flights:
            waiting = self._join(waiting)
        else:
            self._enter(waiting)
        withdrawn = False
        if not waiting.done:
            wait = Wait(self._now() + deadline_s)
            waiting.waits.append(wait)
            deadlines.add(wait)
            try:
                await wait.over()
            finally:
                deadlines.discard(wait)
                waiting.waits.remove(wait)
                if not waiting.done and not waiting.waits:
                    withdrawn = self._queue.remove(waiting)
                    if withdrawn:
                        self._forget(waiting)
        if waiting.done:
            waiting.check()
            return self._receipt
        within = seconds(deadline_s)
        if not withdrawn:
            why = f"the append for @{self.handle} did not finish within {within}, so the outcome is unknown"
            raise FilingFailed(why, outcome_unknown=True)
        commit = self._commit or self._awaits_thread
        if commit is not None and commit.lock_is_held:
            raise FilingFailed(
                f"timed out after {within}: another process held the inbox lock for @{self.handle} — nothing was "
                "appended"
            )
        raise FilingFailed(f"timed out after {within} waiting to write to @{self.handle} — nothing was appended")

    def _join(self, asked: WaitingFiling) -> WaitingFiling:
        """The filing with the same message ID that is under way. *Errors*: Conflict."""
        assert asked.message_id is not None
        there: WaitingFiling = self._target.store.flights[asked.message_id]
        if (there.key, there.body_hash) != (asked.key, asked.body_hash):
            raise Conflict.of(asked.message_id)
        there.deadline = max(there.deadline, asked.deadline)
        return there

    def _enter(self, waiting: WaitingFiling) -> None:
        """Put a new filing into the queue, and start a thread if none works. *Errors*: Busy."""
        if not self._queue.put(waiting, self._target.limits):
            self._counts.busy += 1
            raise Busy(
                f"too many messages are waiting to be filed for @{self.handle} ({len(self._queue)}); nothing was filed"
            )
        if waiting.message_id is not None:
            self._target.store.flights[waiting.message_id] = waiting
        if self._commit is None and self._awaits_thread is None:
            self._begin()

    def _forget(self, waiting: WaitingFiling) -> None:
        if waiting.message_id is not None:
            self._target.store.flights.pop(waiting.message_id, None)

    def _begin(self, *, waits: bool = False) -> None:
        """Have a thread write the next batch. No task for a lone filing: that would cost a tenth of its sync.

        :param waits: whether it waits for the inbox lock, which another process had a moment ago.
        """
        commit, nursery = GroupCommit(self._target, self.handle, self._queue, waits=waits), self._workers.nursery
        if nursery is None:
            return  # the node is stopping, and refuses what waits
        if not self._is_crowded:
            with suppress(trio.WouldBlock):
                self._limiter_of(commit).acquire_on_behalf_of_nowait(commit)
                self._start(commit)
                return
        self._awaits_thread = commit
        nursery.start_soon(self._begin_later, commit, name=f"mailbox writer of @{self.handle}")

    def _limiter_of(self, commit: GroupCommit) -> trio.CapacityLimiter:
        return self._workers.lock_waiters if commit.waits else self._workers.threads

    async def _begin_later(self, commit: GroupCommit) -> None:
        """The same, once a thread is free and the requests that have arrived are in the queue.

        A thread that starts while the trio thread is busy gains nothing. It waits for the GIL, and is woken in vain at
        each system call of the trio thread.
        """
        try:
            for _ in range(GATHER_PASSES):
                depth = len(self._queue)
                await trio.lowlevel.checkpoint()
                if len(self._queue) <= depth:
                    break
            await self._limiter_of(commit).acquire_on_behalf_of(commit)
        finally:
            self._awaits_thread = None
        self._start(commit)

    def _start(self, commit: GroupCommit) -> None:
        token = trio.lowlevel.current_trio_token()

        def over() -> None:
            with suppress(trio.RunFinishedError):  # the whole run is over, and nobody waits
                token.run_sync_soon(self._end, commit)

        self._commit = commit
        try:
            start_thread(commit.run, over)
        except NoThread as error:
            self._limiter_of(commit).release_on_behalf_of(commit)
            self._commit = None
            self._refuse_waiting(f"{error} — nothing was appended")

    def _end(self, commit: GroupCommit) -> None:
        """In the trio thread, after a batch: publish its results, and begin the next one where anything waits."""
        self._limiter_of(commit).release_on_behalf_of(commit)
        if commit is not self._commit:
            return  # it hung when the writer was stopped, which published its results
        self._commit = None
        self._publish(commit)
        if self._stopping:
            self._last_commit_over.set()
        elif len(self._queue):
            self._begin(waits=commit.lock_is_held)
        else:
            self._on_idle(self)

    async def stop(self) -> None:
        """Refuse what waits, and wait for the batch that is being written. The last call.

        *Cancellation*: none. It takes ``GRACE_S`` at most; filings whose batch goes on are FAILED, outcome unknown.
        """
        self._stopping = True
        self._refuse_waiting("the node is stopping — nothing was appended")
        if self._commit is not None:
            with trio.move_on_after(GRACE_S, shield=True):
                await self._last_commit_over.wait()
        commit, self._commit = self._commit, None
        if commit is not None:
            self._publish(commit)
        self._refuse_waiting("the node is stopping — nothing was appended")  # what the batch has put back

    def _refuse_waiting(self, why: str) -> None:
        for waiting in self._queue.all():
            if self._queue.remove(waiting):
                waiting.error = FilingFailed(why)
                self._forget(waiting)
                waiting.finish()

    def _publish(self, commit: GroupCommit) -> None:
        """Wake the callers, in order, and count."""
        counts = self._counts
        for waiting in commit.end():
            self._forget(waiting)
            counts.failed += waiting.error is not None
            waiting.finish()
        self._is_crowded = commit.lines >= CROWD
        counts.batches += commit.lines > 0
        counts.lines += commit.lines
        counts.largest_batch = max(counts.largest_batch, commit.lines)
        counts.syncs += commit.syncs
        counts.longest_wait_s = max(counts.longest_wait_s, commit.longest_wait_s)
        if commit.cut_bytes:
            self._workers.on_cut(self.handle, commit.cut_bytes)
        if commit.fault is not None:
            self._workers.on_fault(self.handle, commit.fault)


IDLE_KEPT = 64
"""Idle writers that are kept, the last ones used; each is a few kilobytes."""

STORE_THREADS = 4
"""Threads that may ask the store at a time: it may be on another disk than the folder."""


class FolderWriter:
    """Files for many senders at once. ``await nursery.start(writer.run)`` first."""

    def __init__(self, target: Target, workers: Workers) -> None:
        self.target = target
        self._workers = workers
        self._writers: OrderedDict[str, MailboxWriter] = OrderedDict()
        self._dropped = WriterStatistics()
        self._store_threads = trio.CapacityLimiter(STORE_THREADS)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Write until cancelled.

        *Cancellation*: what waits is FAILED; a batch that has begun is waited for a second, and where it does not end
        its filings are FAILED, outcome unknown.
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self._workers.deadlines.run)
            self._workers.nursery = nursery
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._workers.nursery = None
                with trio.CancelScope(shield=True):
                    async with trio.open_nursery() as ending:
                        for writer in self._writers.values():
                            ending.start_soon(writer.stop)

    def write(
        self,
        filing: Filing,
        deadline_s: float,
        manager: Callable[[], LockManager] | None = None,
    ) -> Awaitable[Receipt]:
        """File one message for a valid mailbox key; see :meth:`MailboxWriter.write`. Await it at once.

        :param manager: a plugin's source of the folder's lock manager, which replaces the target's.
        """
        if manager is not None:
            self.target.manager = manager
        if self._workers.nursery is None:
            raise FilingFailed("the node is not accepting mail — nothing was appended")
        writer = self._writers.get(filing.to)
        if writer is None:
            writer = MailboxWriter(self.target, filing.to, self._workers, self._now_idle)
            self._drop_idle(IDLE_KEPT - 1)
            self._writers[filing.to] = writer
        return writer.write(filing, deadline_s)

    async def was_filed(self, filing: Filing) -> bool:
        """Whether a filing repeats one that is on disk: it is filed then, although its recipient may have gone since.

        *Errors*: FilingFailed, outcome unknown, where that cannot be told now.
        """
        message_id = filing.message_id
        if message_id is None:
            return False
        try:
            known = await run_in_thread(lambda: self.target.store.intent_of(message_id), self._store_threads)
        except (StoreError, NoThread) as error:
            raise FilingFailed(f"{error}; the outcome is unknown", outcome_unknown=True) from error
        if known is None or known.state == NOT_FILED:
            return False
        if (known.mailbox, known.body_hash) != (filing.to, body_hash(filing)):
            return False
        if known.state == OPEN:
            raise FilingFailed(STILL_OPEN, outcome_unknown=True)
        path = self.target.folder.inbox(filing.to)
        try:
            return bool(await run_in_thread(lambda: ids_on_disk(path, [known]), self._workers.threads))
        except (FilingFailed, NoThread) as error:
            raise FilingFailed(f"{STILL_OPEN}: {error}", outcome_unknown=True) from error

    def mailboxes(self) -> tuple[WriterStatistics, dict[str, WriterStatistics]]:
        """All mailboxes together since the start, and each that has a writer now, by handle."""
        each = {handle: writer.statistics() for handle, writer in self._writers.items()}
        total = WriterStatistics()
        for one in (self._dropped, *each.values()):
            total.add(one)
        return total, each

    def _now_idle(self, writer: MailboxWriter) -> None:
        self._writers.move_to_end(writer.handle)
        self._drop_idle(IDLE_KEPT)

    def _drop_idle(self, kept: int) -> None:
        """Keep only the idle writers that were used last."""
        if len(self._writers) <= kept:
            return
        idle = [one for one in self._writers.values() if one.idle]
        for one in idle[: max(0, len(idle) - kept)]:
            self._dropped.add(one.statistics())
            del self._writers[one.handle]
