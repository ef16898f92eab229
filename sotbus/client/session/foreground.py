"""The checks of whether an agent is still there, and still listening, while something reads mail for it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.mail import SERVICE_VARIABLE
from sotbus.client.session.record import Record, RecordReader, Records, own_record_path
from sotbus.errors import NotJoined
from sotbus.machine.processes import has_exited
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox

SURELY_WATCHED_S = 5.0
"""Seconds within which no agent program moves a command to the background by itself.

A quicker reply spares the import of the agent program's plugin.
"""

LATE_HOOK_S = 2.0
"""Seconds after a wait has begun in which a background hook may still report the agent's previous step."""

HEAD_START_S = 1.0
"""Seconds that the agent program may have waited already when a command has started and begins to count."""


class Foreground:
    """The start of a read, against which the agent's later state is compared.

    A background command outlives its agent and its conversation. An agent program may also move a slow command to the
    background, where its output can go unread. No hook reports either.

    A caller that is no agent always counts as present and listening.

    :param follows: count a conversation as present while one that has replaced it is. Only for a reader that marks
        nothing.

    *Errors*: SotbusError if the session cannot be identified.
    """

    def __init__(self, client: Client, *, follows: bool = False) -> None:
        self._client = client
        self._follows = follows
        self._began = client.clock()
        self.is_below_agent = bool(client.session.harness) and not client.bus_name
        self._is_service = bool(client.environ.get(SERVICE_VARIABLE))
        self._file = RecordReader(client.folder.files, own_record_path(client)) if self.is_below_agent else None
        self._first = self._load_record()

    def guard(self, boxes: Iterable[SessionMailbox]) -> None:
        """Make each later read of these mailboxes fail with NotJoined once the agent has gone.

        A service outlives the agent that has started it. It then keeps its own mailbox, and loses the others.
        """
        if not self.is_below_agent:
            return
        for box in boxes:
            if not (self._is_service and box.is_service):
                box.is_ours = self._make_guarded(box.is_ours)

    def _make_guarded(self, is_ours: Callable[[], bool]) -> Callable[[], bool]:
        def is_still_ours() -> bool:
            if self._is_service and self._has_gone():
                return False
            self.check_present()
            return is_ours()

        return is_still_ours

    def check_present(self) -> None:
        """Check that the agent that this process reads for has not gone. *Errors*: NotJoined."""
        if not self._is_service and self._has_gone():
            raise NotJoined(
                "the agent's conversation that started this process has ended, so its mail stays unread",
                hint="run it again from the conversation that is to read the mail",
            )

    def is_watched(self) -> bool:
        """Check that the agent is present and in the same turn, and cannot have stopped waiting for the result."""
        if not self.is_below_agent or self._is_service:
            return True
        return not self._has_gone() and self._is_same_turn() and not self._may_be_in_background()

    def _load_record(self) -> Record:
        stored = self._file.read() if self._file is not None else None
        return stored or Record()

    def _has_gone(self) -> bool:
        if not self.is_below_agent:
            return False
        process = self._client.session.running_in
        if has_exited(process.pid, process.start, self._client.box.proc):
            return not (self._follows and self._has_successor())
        record = self._load_record()
        has_ended = record.ended and not self._first.ended
        if self._follows:
            return has_ended and not record.moving and not self._has_successor()
        was_known = bool(self._first.turn.activity) and not self._first.ended
        is_replaced = was_known and record.conversation not in ("", self._first.conversation)
        return has_ended or is_replaced

    def _has_successor(self) -> bool:
        """Check whether a running conversation has replaced the agent's."""
        own = {self._first.instance, self._load_record().instance}
        running = Records(self._client.folder, self._client.box).live()
        return any(own.intersection(record.lineage.follows) for record in running)

    def _is_same_turn(self) -> bool:
        """Check that no hook has reported the end of the caller's turn, or other work, since the read began."""
        record = self._load_record()
        if subagent := self._client.session.subagent:  # the record's activity is that of its parent
            return subagent in self._first.subagents.finished or subagent not in record.subagents.finished
        return record.turn.active_at < self._began + (0 if record.turn.activity == Activity.IDLE else LATE_HOOK_S)

    def _may_be_in_background(self) -> bool:
        waited_s = self._client.clock() - self._began
        if waited_s <= SURELY_WATCHED_S:
            return False
        kind = self._client.box.harnesses.named(self._client.session.harness)
        limit_s = kind.harness.foreground_s if kind is not None else 0
        return bool(0 < limit_s < waited_s + HEAD_START_S)
