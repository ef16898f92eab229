"""The append to a mailbox that only this machine writes: lock, open, append, sync, close, unlock.

The base class ends in :meth:`DiskDelivery.append` on two ways. A node calls its ``deliver``, which queues the message
for a batch. A command calls its ``file``, which appends at once. A sender hears ``filed`` only after the sync.
"""

from __future__ import annotations

import time
from itertools import count
from typing import Any

from sotbus.api import Inbox, StorageDelivery

QUICK_TRIES = 16
"""The number of attempts that follow each other without a pause, as long as no other writer is active."""


class DiskDelivery(StorageDelivery):
    """The delivery for a local disk, and for any other mount whose locks reach only this machine's processes."""

    def suits(self, inbox: Inbox) -> bool:
        return inbox.is_for_one_machine

    def append(self, inbox: Inbox, work: Any, bound_s: float) -> None:
        """Append and sync ``work``, a line or a batch of lines, once no other writer is active.

        The lock manager's lock is not enough, because its lock file may have been removed while another writer held it.
        sotbus writers therefore also lock the inbox itself. Other programs do not take this second lock, so an
        incomplete last line is cut off only after no process had the inbox open for writing.
        """
        deadline = time.monotonic() + bound_s
        abandoned_length = None  # of the inbox, when its last line was incomplete and nobody was writing
        with inbox.locked(bound_s):
            for attempt in count(1):
                with inbox.open() as file:
                    if getattr(inbox.manager, "leased", True):  # another plugin's lock may expire
                        file.fence(deadline)
                    is_busy = not file.try_lock()
                    length, complete = file.measure()
                    is_ours = not is_busy and not file.is_replaced()
                    if is_ours and length in (complete, abandoned_length):
                        file.append(work, length, complete)  # writes and syncs
                        return
                if is_ours:  # asked only now, since this process was such a writer itself
                    is_busy = inbox.has_open_writers()
                    abandoned_length = None if is_busy else length
                if is_busy or attempt >= QUICK_TRIES:
                    inbox.pause(deadline)  # raises LockTimeoutError once the deadline has passed
