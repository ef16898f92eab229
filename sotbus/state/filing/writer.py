"""The batching writers of a folder's mailboxes.

Messages that wait for the same mailbox share one lock hold, one store commit and one sync, and each gets its own result
after the sync. One thread at a time writes a mailbox; its batch is whatever is queued when it gets the lock.

On a fast disk one thread writes the batches of all mailboxes in turn. On a slow one, each batch gets a thread.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass, fields
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Busy, Conflict, FilingFailed, NoThread
from sotbus.machine.shared_thread import SharedThread
from sotbus.machine.text import seconds
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.folder_delivery import DELIVERED
from sotbus.protocols import Receipt
from sotbus.state.filing.batch import (
    STILL_OPEN,
    FilingQueue,
    GroupCommit,
    WaitingFiling,
    WriteDeadlines,
    WriteWait,
    body_hash,
)
from sotbus.state.filing.settling import ids_on_disk
from sotbus.state.filing.unread_limit import Quota
from sotbus.state.standstill import elapsed_s
from sotbus.state.store.database import StoreError
from sotbus.state.store.store import IntentState
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.machine.shared_thread import SharedJob
    from sotbus.plugin.folder_delivery import FolderDelivery
    from sotbus.protocols import Filing
    from sotbus.state.filing.batch import WriteTarget


GRACE_S = 1.0
"""Seconds that a stopping writer waits for its thread before abandoning it."""

SLOW_DISK_S = 0.001
"""Seconds of waiting in each batch from which threads gain more by waiting together than they lose over the GIL."""

RECENT_BATCHES = 16
"""Number of batches by which the disk's speed is judged. The quickest counts, since threads also wait for the GIL."""

LOCK_WAITERS = 32
"""Maximum number of threads waiting for inbox locks that other processes hold. Each may keep a descriptor open."""

IDLE_KEPT = 64
"""Number of writers above which idle ones are discarded. Each takes a few kilobytes."""

STORE_THREADS = 4
"""Maximum number of threads that query the store.

They are limited separately from the mailbox threads, since the store may be on another disk.
"""


@dataclass
class WriterStatistics:
    """Write statistics since startup, for one mailbox or for all.

    ``depth`` and ``queued_bytes`` describe the current queue. ``batches``, ``lines`` and ``syncs`` count inbox writes
    (the store counts its own commits), and ``largest_batch`` is in lines. ``failed`` counts filings that failed in a
    batch, and ``busy`` those refused by a full queue. ``longest_wait_s`` is the longest wait for the inbox lock.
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
        """Merge another mailbox's statistics into these."""
        for counter in fields(self):
            mine, more = getattr(self, counter.name), getattr(other, counter.name)
            longest = counter.name in ("largest_batch", "longest_wait_s")
            setattr(self, counter.name, max(mine, more) if longest else mine + more)


class Workers:
    """The threads, deadlines and callbacks shared by the mailbox writers of one folder.

    ``writing`` runs the batches. ``lock_waiters`` runs those that wait for an inbox lock that another process holds.
    They do not count against ``threads``, so that other mailboxes can be written meanwhile.

    The callbacks must not raise.

    :param threads: limits the threads that write to this folder, so that a hung mount cannot use up all threads.
    :param on_cut: called after a crashed writer's incomplete line is removed, with the handle and the line's size in
        bytes.
    :param on_fault: called with the handle and an unexpected error. The affected messages fail.
    """

    def __init__(
        self,
        threads: trio.CapacityLimiter,
        on_cut: Callable[[str, int], object] = lambda _handle, _bytes: None,
        on_fault: Callable[[str, Exception], object] = lambda _handle, _error: None,
    ) -> None:
        self.threads = threads
        self.on_cut = on_cut
        self.on_fault = on_fault
        self.deadlines = WriteDeadlines()
        self.writing = SharedThread(threads, self._is_disk_slow)
        self.lock_waiters = SharedThread(trio.CapacityLimiter(LOCK_WAITERS), do_jobs_wait=lambda: True)
        self._waited_s = deque([0.0], maxlen=RECENT_BATCHES)

    def note_batch(self, commit: GroupCommit) -> None:
        """Learn the disk's speed from a finished batch."""
        if commit.lines and not commit.waits:
            self._waited_s.append(commit.waited_s)

    def _is_disk_slow(self) -> bool:
        return min(self._waited_s) > SLOW_DISK_S


class MailboxWriter:
    """The batching writer of one mailbox.

    :param on_idle: called with this writer when its queue becomes empty.
    """

    def __init__(
        self, target: WriteTarget, handle: str, workers: Workers, on_idle: Callable[[MailboxWriter], object]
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
        self._job: SharedJob[None] | None = None  # runs ``_commit``
        self._stopping = False

    @property
    def idle(self) -> bool:
        """Whether no batch is being written or waiting for a thread."""
        return self._commit is None

    def statistics(self) -> WriterStatistics:
        """Return this mailbox's statistics, including the current queue length."""
        now = WriterStatistics(depth=len(self._queue), queued_bytes=self._queue.bytes)
        now.add(self._counts)
        return now

    async def write(
        self,
        filing: Filing,
        deadline_s: float,
        on_written: Callable[[bytes], object] | None = None,
        *,
        quota: Quota = Quota.WHOLE,
    ) -> Receipt:
        """Append one message to the mailbox, and return its receipt. Messages appear in the order of the calls.

        A message whose ID was already written is not written again. If another call is still waiting to write the same
        ID, both calls share one result.

        :param deadline_s: the timeout, in seconds from now.
        :param on_written: gets the line once it is on disk, unless an earlier attempt had written it.
        :param quota: the part of the limit on unread mail that the message may use.

        *Durability*: the line is on disk when this returns.

        *Errors*: BadRequest; :class:`Busy` if the queue is full; :class:`Conflict` if the ID belongs to another
        message; FilingFailed if the write fails or times out. After a timeout, the error's ``outcome_unknown`` is true
        if the message may still be written: the write has begun, or another caller is waiting for the same ID. A false
        value means only that this call wrote nothing; an earlier call with the same ID might have.

        *Cancellation*: a queued message is withdrawn. A message whose write has begun may still be written.
        """
        target, deadlines = self._target, self._workers.deadlines
        waiting = WaitingFiling(filing, self._key, message.stamp(target.clock()), elapsed_s() + deadline_s)
        waiting.quota = quota
        if waiting.message_id in target.store.flights:
            waiting = self._join(waiting)
        else:
            self._enter(waiting)
        withdrawn = False
        if not waiting.done:
            wait = WriteWait(self._now() + deadline_s)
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
            if on_written is not None and waiting.is_written:
                on_written(waiting.line)
            return self._receipt
        within = seconds(deadline_s)
        if not withdrawn:
            why = f"the append for @{self.handle} did not finish within {within}, so the outcome is unknown"
            raise FilingFailed(why, outcome_unknown=True)
        if self._commit is not None and self._commit.lock_is_held:
            raise FilingFailed(
                f"timed out after {within}: another process held the inbox lock for @{self.handle} — nothing was "
                "appended"
            )
        raise FilingFailed(f"timed out after {within} waiting to write to @{self.handle} — nothing was appended")

    def _join(self, asked: WaitingFiling) -> WaitingFiling:
        """Return the pending write that has the same message ID as ``asked``, so that both callers share it.

        The pending write's deadline is extended to that of ``asked``, if that is later.

        *Errors*: Conflict if the two messages differ in sender, text or mailbox.
        """
        assert asked.message_id is not None
        there: WaitingFiling = self._target.store.flights[asked.message_id]
        if (there.key, there.body_hash) != (asked.key, asked.body_hash):
            raise Conflict.of(asked.message_id)
        there.deadline = max(there.deadline, asked.deadline)
        return there

    def _enter(self, waiting: WaitingFiling) -> None:
        """Queue a new message, and start writing a batch if none is being written. *Errors*: Busy."""
        if not self._queue.put(waiting, self._target.limits):
            self._counts.busy += 1
            raise Busy(
                f"too many messages are waiting to be filed for @{self.handle} ({len(self._queue)}); nothing was filed"
            )
        if waiting.message_id is not None:
            self._target.store.flights[waiting.message_id] = waiting
        if self._commit is None:
            self._begin()
        else:
            self._threads(self._commit).start()

    def _forget(self, waiting: WaitingFiling) -> None:
        if waiting.message_id is not None:
            self._target.store.flights.pop(waiting.message_id, None)

    def _begin(self, *, waits: bool = False) -> None:
        """Have a worker thread write the next batch.

        :param waits: whether to wait for the inbox lock, because another process held it at the last attempt.
        """
        self._commit = commit = GroupCommit(self._target, self.handle, self._queue, waits=waits)
        threads = self._threads(commit)
        self._job = threads.add(commit.run, partial(self._end, commit))
        threads.start()

    def _threads(self, commit: GroupCommit) -> SharedThread:
        return self._workers.lock_waiters if commit.waits else self._workers.writing

    def _end(self, commit: GroupCommit, job: SharedJob[None]) -> None:
        """Pass a finished batch's results to the callers, and start the next batch if messages are waiting.

        This runs in the trio thread.
        """
        if commit is not self._commit:
            return  # this batch was still stuck during stop(), which has already published its results
        self._commit = None
        self._job = None
        self._publish(commit)
        if job.error is not None:  # no thread could be started
            self._refuse_waiting(f"{job.error} — nothing was appended")
        if self._stopping:
            return
        if len(self._queue):
            self._begin(waits=commit.lock_is_held)
        else:
            self._on_idle(self)

    async def stop(self) -> None:
        """Fail the queued messages and wait for the current batch. The writer cannot be used afterwards.

        The wait lasts at most ``GRACE_S`` seconds. If the batch is still being written then, its messages fail with an
        error which says that their outcome is unknown.

        *Cancellation*: the wait cannot be cancelled.
        """
        self._stopping = True
        self._refuse_waiting("the node is stopping — nothing was appended")
        if self._commit and self._job and not self._threads(self._commit).withdraw(self._job):
            with trio.move_on_after(GRACE_S, shield=True):
                await self._job.over.wait()
        commit, self._commit = self._commit, None
        if commit is not None:
            self._publish(commit)
        self._refuse_waiting("the node is stopping — nothing was appended")  # messages that the batch requeued

    def _refuse_waiting(self, why: str) -> None:
        for waiting in self._queue.all():
            if self._queue.remove(waiting):
                waiting.error = FilingFailed(why)
                self._forget(waiting)
                waiting.finish()

    def _publish(self, commit: GroupCommit) -> None:
        """Wake the tasks that wait for a finished batch's messages, in order, and update the statistics."""
        counts = self._counts
        for waiting in commit.end():
            self._forget(waiting)
            counts.failed += waiting.error is not None
            waiting.finish()
        self._workers.note_batch(commit)
        counts.batches += commit.lines > 0
        counts.lines += commit.lines
        counts.largest_batch = max(counts.largest_batch, commit.lines)
        counts.syncs += commit.syncs
        counts.longest_wait_s = max(counts.longest_wait_s, commit.longest_wait_s)
        if commit.cut_bytes:
            self._workers.on_cut(self.handle, commit.cut_bytes)
        if commit.fault is not None:
            self._workers.on_fault(self.handle, commit.fault)


class FolderWriter:
    """The writer of a folder, with a :class:`MailboxWriter` for each mailbox in use.

    Start it with ``await nursery.start(writer.run)``.
    """

    def __init__(self, target: WriteTarget, workers: Workers) -> None:
        self.target = target
        self._workers = workers
        self._writers: OrderedDict[str, MailboxWriter] = OrderedDict()
        self._dropped = WriterStatistics()
        self._is_running = False
        self._store_threads = trio.CapacityLimiter(STORE_THREADS)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept writes until cancelled.

        *Cancellation*: queued messages fail. A batch that is being written gets ``GRACE_S`` seconds to finish. If it
        takes longer, its messages fail with an error which says that they may have been written.
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self._workers.deadlines.run)
            nursery.start_soon(self._workers.writing.serve)
            nursery.start_soon(self._workers.lock_waiters.serve)
            self._is_running = True
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._is_running = False
                with trio.CancelScope(shield=True):
                    async with trio.open_nursery() as ending:
                        for writer in self._writers.values():
                            ending.start_soon(writer.stop)

    def write(
        self,
        filing: Filing,
        deadline_s: float,
        delivery: FolderDelivery | None = None,
        *,
        on_written: Callable[[bytes], object] | None = None,
        quota: Quota = Quota.WHOLE,
    ) -> Awaitable[Receipt]:
        """Append a message to its recipient's mailbox; see :meth:`MailboxWriter.write`.

        ``filing.to`` must be a valid mailbox name; it is not checked here. The caller must await the result at once.

        :param delivery: the plugin's delivery that was given the message. Its lock manager and its way to append are
            used for this write and all later ones.
        """
        if delivery is not None:
            self.target.manager = delivery.manager
            self.target.appender = delivery.appender
        if not self._is_running:
            raise FilingFailed("the node is not accepting mail — nothing was appended")
        writer = self._writers.get(filing.to)
        if writer is None:
            writer = MailboxWriter(self.target, filing.to, self._workers, self._now_idle)
            self._drop_idle(IDLE_KEPT - 1)
            self._writers[filing.to] = writer
        return writer.write(filing, deadline_s, on_written, quota=quota)

    async def was_filed(self, filing: Filing) -> bool:
        """Return whether a message with the same ID and content is already in the recipient's mailbox.

        This works even if the recipient has since given up its handle.

        *Errors*: FilingFailed with ``outcome_unknown`` set, if the answer cannot be determined now.
        """
        message_id = filing.message_id
        if message_id is None:
            return False
        try:
            known = await run_in_thread(lambda: self.target.store.intent_of(message_id), self._store_threads)
        except (StoreError, NoThread) as error:
            raise FilingFailed(f"{error}; the outcome is unknown", outcome_unknown=True) from error
        if known is None or known.state == IntentState.NOT_FILED:
            return False
        if (known.mailbox, known.body_hash) != (filing.to, body_hash(filing)):
            return False
        if known.state == IntentState.OPEN:
            raise FilingFailed(STILL_OPEN, outcome_unknown=True)
        path = self.target.folder.inbox(filing.to)
        try:
            return bool(await run_in_thread(lambda: ids_on_disk(path, [known]), self._workers.threads))
        except (FilingFailed, NoThread) as error:
            raise FilingFailed(f"{STILL_OPEN}: {error}", outcome_unknown=True) from error

    def mailboxes(self) -> tuple[WriterStatistics, dict[str, WriterStatistics]]:
        """Return the total statistics since startup, and those of each current writer by handle."""
        each = {handle: writer.statistics() for handle, writer in self._writers.items()}
        total = WriterStatistics()
        for counts in (self._dropped, *each.values()):
            total.add(counts)
        return total, each

    def _now_idle(self, writer: MailboxWriter) -> None:
        self._writers.move_to_end(writer.handle)
        self._drop_idle(IDLE_KEPT)

    def _drop_idle(self, kept: int) -> None:
        """Discard idle writers, the least recently used first, until at most ``kept`` writers are left."""
        if len(self._writers) <= kept:
            return
        idle = (writer for writer in self._writers.values() if writer.idle)
        for writer in list(islice(idle, len(self._writers) - kept)):
            self._dropped.add(writer.statistics())
            del self._writers[writer.handle]
