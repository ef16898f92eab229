"""The append to an inbox that several machines write: lock, open, fence, append, sync, close, unlock."""

from __future__ import annotations

import time
from typing import Any

from sotbus.api import Inbox, StorageDelivery


class FencedDelivery(StorageDelivery):
    """The delivery for NFS v4, and for any other mount whose locks reach other machines and so can be lost."""

    def suits(self, inbox: Inbox) -> bool:
        return not inbox.is_for_one_machine

    def append(self, inbox: Inbox, work: Any, bound_s: float) -> None:
        """Append and sync ``work``, a line or a batch of lines, so that the write fails if the lock has expired.

        The inbox is opened after the lock is taken, and closed before it is released. An NFS client otherwise appends
        at a stale size, and overwrites the lines of other boxes.
        """
        deadline = time.monotonic() + bound_s
        with inbox.locked(bound_s), inbox.open() as file:
            file.fence(deadline)
            length, complete = file.measure()
            file.append(work, length, complete)
