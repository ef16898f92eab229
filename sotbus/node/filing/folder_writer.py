"""Writes the mailboxes of one folder in batches, with a :class:`MailboxWriter` for each."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

import trio

from sotbus.errors import FilingFailed, NoThread
from sotbus.node.filing.group_commit import STILL_OPEN
from sotbus.node.filing.mailbox_writer import MailboxWriter, WriterStatistics
from sotbus.node.filing.queue import body_hash
from sotbus.node.filing.settling import ids_on_disk
from sotbus.node.store.database import StoreError
from sotbus.node.store.store import NOT_FILED, OPEN
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.comm.protocols import LockManager
    from sotbus.node.filing.group_commit import Target
    from sotbus.node.filing.mailbox_writer import Workers
    from sotbus.plugin.protocols import Filing, Receipt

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
