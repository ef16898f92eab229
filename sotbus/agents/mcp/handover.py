"""The marking of a response's mail as read, which is undone if the client cancels the call.

A cancellation can cross the response on the wire. The client then drops the response, and the protocol has no
acknowledgement that would tell. To delay the marks instead would show the mail again to a hook or a poll that follows
the call. So they are made at once, and taken back.
"""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

from sotbus.client.session.mail import note_unfinished_read
from sotbus.client.session.record import OwnRecordEditor
from sotbus.folder.mailbox.bookmark import Bookmark
from sotbus.plugin.defaults import harnesses

if TYPE_CHECKING:
    from sotbus.agents.mcp.tools import ToolCall

CROSSING_S = 2.0
"""Seconds after a response in which a cancellation is taken to have crossed it.

A later one is ignored. A client may also cancel the calls that a turn has completed when that turn is interrupted.
"""


class Handover:
    """The mail in the response to one call. Its methods block, and may be called from any thread."""

    def __init__(self, call: ToolCall) -> None:
        self.call = call
        self._lock = threading.Lock()
        self._is_cancelled = False
        self._bookmarks: list[Bookmark] = []
        self._marked_at: float | None = None

    @property
    def is_final(self) -> bool:
        """Whether a cancellation would change nothing any more."""
        if self._is_cancelled:
            return True
        return self._marked_at is not None and time.monotonic() > self._marked_at + CROSSING_S

    def mark_read(self) -> bool:
        """Mark the mail as read, now that the client has the response. Return False if the call was cancelled.

        *Errors*: SotbusError, OSError; the mail is then shown again.
        """
        with self._lock:
            if self._is_cancelled:
                return False
            try:
                self._bookmarks = [Bookmark(box.client.folder, box.key) for box in self.call.mailboxes()]
                for callback in self.call.on_written:
                    callback()
            finally:
                self._marked_at = time.monotonic()
            return True

    def cancel(self) -> None:
        """Leave the mail unread, or make it unread again, unless it is too late. *Errors*: SotbusError, OSError."""
        with self._lock:
            if self.is_final:
                return
            self._is_cancelled = True
            if not self._bookmarks or self._is_routine():
                return
            with OwnRecordEditor(self.call.client) as record:
                record.mail.begun.clear()  # the response may have had a part of a long message
            for bookmark in self._bookmarks:
                bookmark.restore()
            note_unfinished_read(self.call.client)  # so that the mail wakes the agent again

    def _is_routine(self) -> bool:
        """Check whether a cancellation after the response says nothing, because this client always sends one."""
        kind = harnesses.named(self.call.client.session.harness)
        return kind is not None and bool(kind.harness.cancels_completed_calls)
