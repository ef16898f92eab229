"""A service's progress through one mailbox, from the oldest unfinished request to the newest that has begun. No I/O."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.folder.mailbox.cursor import cksum
from sotbus.folder.mailbox.served import ServedStep, StepState

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.bus.service_reply import PendingReply
    from sotbus.bus.values import Message
    from sotbus.folder.mailbox.reader import Snapshot


@dataclass(eq=False)
class Stretch:
    """An unfinished request, or adjacent lines that are finished.

    :param seen: a snapshot that moves the cursor past it.
    :param request: None once it is finished.
    :param is_resumed: whether an earlier run may have begun it.
    :param is_suspect: whether it was running when the service died, and its handler has not returned since.
    :param reply: its result, from the handler's return until the request is finished.
    """

    step: ServedStep
    seen: Snapshot
    request: Message | None
    is_running: bool = False
    is_resumed: bool = False
    is_suspect: bool = False
    reply: PendingReply | None = None


class MailboxProgress:
    """The stretches of one mailbox that its cursor has not passed.

    ``version`` rises with each change that belongs into the record, and ``recorded`` is its value at the last write.
    ``synced`` is its value at the last sync.
    ``due`` has the replies to finished requests whose files the next write must sync or, once settled, remove.
    ``cursor_at`` is the time on trio's clock from which the cursor may be moved again.

    :param answered: the names of the results that an earlier run has stored.
    """

    def __init__(self, stretches: Iterable[Stretch] = (), answered: Iterable[str] = ()) -> None:
        self.version = 0
        self.recorded = 0
        self.synced = 0
        self._sync_due = 0
        self.cursor_at = -math.inf
        self.due: set[PendingReply] = set()
        self._answered = frozenset(answered)
        self._stretches = list(stretches)

    def unfinished(self) -> list[Stretch]:
        return [stretch for stretch in self._stretches if stretch.request is not None]

    def has_result(self, seen: Snapshot) -> bool:
        """Check whether an earlier run has stored the result of the request in these lines."""
        return bool(self._answered) and name_result(_describe(seen)) in self._answered

    def add(self, request: Message, seen: Snapshot) -> Stretch:
        """Add a request, which is not running yet."""
        stretch = Stretch(_describe(seen), seen, request)
        self._stretches.append(stretch)
        return stretch

    def skip(self, seen: Snapshot) -> None:
        """Add lines that need no work."""
        self.version += 1
        self._stretches.append(Stretch(_describe(seen), seen, request=None))
        self._join_finished()

    def set_running(self, stretch: Stretch, *, is_running: bool) -> None:
        stretch.is_running = is_running
        self.version += 1
        if is_running:
            self._sync_due = self.version

    def require_sync(self, version: int) -> None:
        """Make the next write sync the record, unless this version of it is synced."""
        self._sync_due = max(self._sync_due, version)

    @property
    def needs_sync(self) -> bool:
        """Whether the next write must be synced, as when a request begins."""
        return self._sync_due > self.synced

    def finish(self, stretch: Stretch) -> None:
        if stretch.reply is not None:
            self.due.add(stretch.reply)
        stretch.reply = None
        stretch.request = None
        stretch.step.deaths = 0
        self.version += 1
        self._join_finished()

    def _join_finished(self) -> None:
        joined: list[Stretch] = []
        for stretch in self._stretches:
            if joined and _can_join(joined[-1], stretch):
                joined[-1] = _join(joined[-1], stretch)
            else:
                joined.append(stretch)
        self._stretches = joined

    def finished(self) -> Snapshot | None:
        """Return the position up to which everything is finished, or None if the cursor is already there."""
        seen = None
        for stretch in self._stretches:
            if stretch.request is not None:
                break
            seen = stretch.seen
        return seen

    def trim(self, seen: Snapshot) -> None:
        """Forget what the cursor has passed, given a result of :meth:`finished`."""
        for index, stretch in enumerate(self._stretches):
            if stretch.seen is seen:
                self._stretches = self._stretches[index + 1 :]
                return

    def steps(self, *, is_stopping: bool) -> list[ServedStep]:
        """Describe the stretches for the record.

        :param is_stopping: record none as running, so that the end of this process is not taken for a death.
        """
        steps = []
        for stretch in self._stretches:
            step = stretch.step
            state = _choose_state(stretch, is_stopping=is_stopping)
            steps.append(ServedStep(state, step.before, step.last, step.size, step.hash, step.deaths))
        return steps


def name_result(step: ServedStep) -> str:
    """Name the file of a request's result. Names sort as the requests do."""
    return f"{step.last:012}-{step.hash}"


def _describe(seen: Snapshot) -> ServedStep:
    return ServedStep(
        StepState.WAITING, before=seen.offset, last=seen.total, size=seen.end - seen.start, hash=cksum(seen.last)
    )


def _choose_state(stretch: Stretch, *, is_stopping: bool) -> StepState:
    if stretch.request is None:
        return StepState.DONE
    if stretch.is_running and not is_stopping:
        return StepState.RUNNING
    if stretch.is_suspect:
        return StepState.SUSPECT
    return StepState.LEFT if stretch.is_running or stretch.is_resumed else StepState.WAITING


def _can_join(first: Stretch, second: Stretch) -> bool:
    return first.request is None and second.request is None and first.step.last == second.step.before


def _join(first: Stretch, second: Stretch) -> Stretch:
    size = first.step.size + second.step.size
    step = ServedStep(StepState.DONE, before=first.step.before, last=second.step.last, size=size, hash=second.step.hash)
    return Stretch(step, second.seen, request=None)
