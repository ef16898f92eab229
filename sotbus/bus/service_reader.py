"""The blocking work of a service on one mailbox: reading ahead of the cursor, and recording what is begun and done."""

from __future__ import annotations

import os
import threading
from enum import Enum
from typing import TYPE_CHECKING

from sotbus.bus.blocking import MailboxReader, Part, parts
from sotbus.bus.service_progress import Stretch
from sotbus.bus.service_reply import PendingReply
from sotbus.bus.values import Message
from sotbus.errors import NotJoined
from sotbus.folder.folder import refresh_folder
from sotbus.folder.mailbox import served
from sotbus.folder.mailbox.blocks import blocks_between, line_before, read_signature
from sotbus.folder.mailbox.reader import Position, Snapshot, UnlockedMailbox, locked_for_reading
from sotbus.folder.mailbox.results import ResultFolder
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from sotbus.client.session.mail import SessionMailbox
    from sotbus.folder.mailbox.cursor import Hint
    from sotbus.folder.mailbox.shown_replies import LineSpan

NO_MESSAGE = Message(sender="", to="", repo="", text="", ts="", unread=False, raw={})
"""The stand-in for lines that hold no message. A service must account for every line, or its record has a gap."""


class RequestEnding(Enum):
    """The state in which a service finds a request whose time has ended."""

    SETTLED = "the node has already declared that it will not run"
    NOT_BEGUN = "it has never begun"
    INTERRUPTED = "an earlier run has begun it"


class ServicePausedError(Exception):
    """A request must wait, because its service is paused."""


class ServiceReader(MailboxReader):
    """A reader that goes on before earlier messages are marked as read.

    ``has_more`` is true if :meth:`read_ahead` has stopped before the mailbox's end.

    *Errors* of its methods: NotJoined once this session has lost the mailbox; SotbusError; OSError.
    """

    def __init__(self, mailbox: SessionMailbox, owner: str | None = None) -> None:
        super().__init__(mailbox, owner)
        self.client.keep_reading()
        self.has_more = False
        self.is_registered = mailbox.is_service
        self.results = ResultFolder(self.client.folder, self.key)
        self._last_queued: Hint | None = None
        self._record = served.RecordWriter(self.client.folder, self.key)
        self._recording = threading.Lock()  # the last write may come from the thread that ends the program

    def recover(self) -> list[Stretch]:
        """Return what an earlier run has begun and finished beyond the cursor. Reading continues after that."""
        self._check_ours()
        folder = self.client.folder
        refresh_folder(folder.state)
        steps = served.read(folder, self.key)
        if not steps or not os.path.exists(self._mailbox.path):
            return []
        with locked_for_reading(self.client, self.key, self.client.notify):
            refresh_folder(folder.cursors)
            with (
                UnlockedMailbox(folder, self.key) as mailbox,
                open(shared_files.open(self._mailbox.path), "rb") as file,
            ):
                fd = file.fileno()
                place = mailbox.locate(fd)
                located = served.locate(steps, fd, place.at, place.count)
                stretches = [self._restore(step, span, fd) for step, span in located]
        if stretches:
            self._last_queued = stretches[-1].seen.hint
        return stretches

    def list_results(self) -> list[str]:
        """Return the names of the results whose replies an earlier run has not sent, oldest first."""
        return sorted(self.results.list_times())

    def recover_reply(self, name: str) -> PendingReply | None:
        """Return the reply for a stored result. A torn one is removed."""
        result = self.results.read(name)
        if result is None:
            self.results.remove(name)
            return None
        return PendingReply(self.results, name, result, is_written=True)

    def _restore(self, step: served.ServedStep, span: LineSpan, fd: int) -> Stretch:
        """Rebuild a stretch from the open mailbox. Of finished lines, only the last is read."""
        if step.state == served.StepState.DONE:
            start, line = line_before(fd, span.end)
            seen = Snapshot(Position(span.last - 1, start), line + b"\n")
            request = None
        else:
            seen = Snapshot(Position(span.before, span.start), b"".join(blocks_between(fd, span.start, span.end)))
            request = next((part.message for part in parts(seen, self.key)), None)
        seen.inode = os.fstat(fd).st_ino
        step.before = span.before
        step.size = span.end - span.start
        return Stretch(
            step,
            seen,
            request,
            is_running=step.state == served.StepState.RUNNING,
            is_resumed=step.state != served.StepState.WAITING,
            is_suspect=step.state == served.StepState.SUSPECT,
        )

    def read_ahead(self) -> None:
        """Add the next block of messages to ``queue``. After an error, the next call begins where this one failed."""
        self._check_ours()
        self.has_more = False
        self._mailbox.was_paused = False  # the read below finds out, if there is anything to hold back
        now = read_signature(shared_files, self._mailbox.path)
        if self._is_unchanged(now):
            return
        seen = self._mailbox.read(self.client.notify, after=self._last_queued, one_block=True)
        if seen.cursor is not None and seen.cursor.stamp:
            self.advance(seen.head([]))  # convert the legacy cursor, with which ``after`` is ignored
        if seen.has_lines:
            self.queue.extend(list(parts(seen, self.key, again=True)) or [Part(NO_MESSAGE, seen)])
            self._last_queued = seen.hint
        self.has_more = seen.has_more
        self._note_read(now, seen)

    def is_paused(self) -> bool:
        return self._mailbox.is_paused()

    def check_beginning(self, request: Message, *, is_resumed: bool) -> RequestEnding | None:
        """Do as :meth:`check_time`. *Errors*: ServicePausedError if the request could begin but for a pause."""
        ending = self.check_time(request, is_resumed=is_resumed)
        if ending is None and self.is_paused():
            raise ServicePausedError
        return ending

    def check_time(self, request: Message, *, is_resumed: bool) -> RequestEnding | None:
        """Return how a request has ended, or None. It may begin only if it was recorded as running before this call.

        :param is_resumed: an earlier run may have begun it.
        """
        if not self._withdrawals.has_ended(request.stored):
            return None
        if request.id and self._withdrawals.is_not_run(request.stored):
            return RequestEnding.SETTLED
        if is_resumed:
            return RequestEnding.INTERRUPTED
        self._withdrawals.skip(request.stored)
        return RequestEnding.NOT_BEGUN

    def save(
        self,
        steps: Sequence[served.ServedStep],
        finished: Snapshot | None,
        replies: Collection[PendingReply],
        *,
        syncs: bool = False,
    ) -> None:
        """Record these steps, if there are any, and then move the cursor past what is ``finished``.

        :param replies: the replies to finished requests. One that waits is synced before its request counts as done,
            and one that is settled is removed after that.
        :param syncs: sync the record.
        """
        self._check_ours()
        settled = [reply for reply in replies if reply.is_settled]
        for reply in replies:
            reply.sync()
        with self._recording:
            if steps:
                self._record.write(steps, syncs)
            elif syncs:
                self._record.sync()
        if finished is not None:
            self.advance(finished)
        for reply in settled:
            reply.remove()

    def _check_ours(self) -> None:
        """Raise NotJoined if this session has lost the mailbox's handle, ID or service."""
        self._check_owner()
        if not self._mailbox.is_ours():
            raise NotJoined(f"this program no longer holds the name {self.key}", hint="start the program again")
