"""The questions of this node's askers, until each is answered or withdrawn (docs/adr/0028-questions.md).

A question is stored before it can be filed, so that a node which restarts can still withdraw it. If the store cannot be
written, the table goes on in memory, and its changes are committed once that is possible.
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import trio

from sotbus.client import ended_waits
from sotbus.errors import SotbusError
from sotbus.machine.processes import ProcessId
from sotbus.machine.threads import run_briefly
from sotbus.state.values import Sender
from sotbus.wire.address import Name
from sotbus.wire.deadline import LONGEST_S, UNTIL, Moment
from sotbus.wire.kinds import SenderKind

if TYPE_CHECKING:
    from sotbus.machine.process_watch import Processes
    from sotbus.state.store.store import Store
    from sotbus.state.values import Outgoing

SLACK_S = 30.0
"""Seconds after the stated end of a wait at which the node ends it. The asker begins to count only after its send."""

MAX_REMEMBERED = 10_000
"""Number of ended waits and withdrawn questions that are remembered, for sends that are still on their way."""

THREADS = 32
"""Maximum number of threads that store questions. Concurrent threads share one commit."""

_COLUMNS = "message_id, sender, wait_id, pid, start, pidns, boot, until_boot, until_up, until_at, ended"


@dataclass(eq=False, slots=True)
class AskedQuestion:
    """A question that a service may begin only while its asker waits.

    :param wait_id: the name of the asker's wait, which it may share with other questions; or ``""``.
    :param process: the process that waits, if this node can see it.
    :param until: when the wait is over at the latest.
    :param has_ended: whether the wait is over, so that the question must be withdrawn.
    """

    message_id: str
    sender: Sender
    wait_id: str = ""
    process: ProcessId | None = None
    until: Moment | None = None
    has_ended: bool = False


class Askers:
    """The table of asked questions. Trio thread only, except for :meth:`load`.

    :param state: the state folder.
    """

    def __init__(self, store: Store, processes: Processes, state: str, node: str) -> None:
        self._added = trio.lowlevel.ParkingLot()
        self._has_ended = trio.lowlevel.ParkingLot()
        self._store = store
        self._processes = processes
        self._state = state
        self._node = node
        self._questions: dict[str, AskedQuestion] = {}
        self._ended: list[AskedQuestion] = []
        self._ended_waits: OrderedDict[str, None] = OrderedDict()
        self._ended_questions: OrderedDict[str, None] = OrderedDict()
        self._threads = trio.CapacityLimiter(THREADS)

    def load(self) -> None:
        """Take up an earlier run's questions, and end those whose askers have gone meanwhile. *Errors*: StoreError."""
        for message_id, name, wait_id, *rest, has_ended in self._store.read(f"SELECT {_COLUMNS} FROM asked"):
            sender = Sender(SenderKind.NONE, Name(name), self._node)
            process = ProcessId(*rest[:4])
            question = AskedQuestion(message_id, sender, wait_id, process if process.pid else None, Moment(*rest[4:]))
            self._questions[message_id] = question
            if has_ended:
                self.end(question)
        self.end_waits(ended_waits.list_notes(self._state))
        self._end_lapsed()

    def add(self, new: Outgoing, message_id: str) -> AskedQuestion:
        """Add a question that is about to be delivered. A repeat's wait replaces the earlier one.

        *Durability*: the store's next commit has it.
        """
        caller = new.waiting_process
        process = self._processes.named(caller.pid, int(caller.start)) if caller and caller.start else None
        until = Moment.now().plus(min(new.wait_s + SLACK_S, LONGEST_S))
        question = AskedQuestion(message_id, new.sender, new.wait_id, process, until)
        self._questions[message_id] = question
        self._ended_questions.pop(message_id, None)
        row = (message_id, str(new.sender.recipient), new.wait_id, *(process or (0, 0, "", "")))
        sql = f"INSERT OR REPLACE INTO asked ({_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, 0)"
        self._store.defer(sql, (*row, until.boot, until.up, until.at))
        if new.wait_id in self._ended_waits:
            self.end(question)
        self._added.unpark_all()
        return question

    def add_ended(self, sender: Sender, message_id: str) -> None:
        """Add a question whose withdrawal has failed here, unless it is known. Its sender may be on another node."""
        if message_id not in self._questions:
            self._questions[message_id] = AskedQuestion(message_id, sender)
        self.end(self._questions[message_id])

    def find(self, sender: Sender, message_id: str) -> AskedQuestion | None:
        """Return a sender's own question."""
        question = self._questions.get(message_id)
        if question is None or str(question.sender.recipient) != str(sender.recipient):
            return None
        return question

    def has(self, question: AskedQuestion) -> bool:
        """Check that a question has been neither forgotten nor asked again."""
        return self._questions.get(question.message_id) is question

    def end(self, question: AskedQuestion) -> None:
        """Record that a question's wait is over. *Durability*: the store's next commit has it."""
        if question.has_ended or not self.has(question):
            return
        question.has_ended = True
        self.note_withdrawal(question)
        self._ended.append(question)
        self._store.defer("UPDATE asked SET ended = 1 WHERE message_id = ?", (question.message_id,))
        self._has_ended.unpark_all()

    def note_withdrawal(self, question: AskedQuestion) -> None:
        """Note that a question is being withdrawn, so that :meth:`lapse_if_ended` applies to it."""
        _remember(self._ended_questions, question.message_id)

    def end_waits(self, wait_ids: list[str]) -> None:
        """End the questions of these waits, including those that are still to be added."""
        if not wait_ids:
            return
        for wait_id in wait_ids:
            _remember(self._ended_waits, wait_id)
        for question in self._questions.values():
            if question.wait_id in self._ended_waits:
                self.end(question)

    def forget(self, message_id: str) -> None:
        """Remove a question that needs no withdrawal, or no further one."""
        if self._questions.pop(message_id, None) is not None:
            self._store.defer("DELETE FROM asked WHERE message_id = ?", (message_id,))

    def drop(self, question: AskedQuestion) -> None:
        """Do as :meth:`forget`, unless the question has been asked again."""
        if self.has(question):
            self.forget(question.message_id)

    def list_ended(self) -> list[AskedQuestion]:
        """Return the questions that are still to be withdrawn."""
        return [question for question in self._questions.values() if question.has_ended]

    async def wait_for_asker(self) -> None:
        """Wait until anybody waits for a reply."""
        while all(question.has_ended for question in self._questions.values()):
            await self._added.park()

    async def take_ended(self) -> list[AskedQuestion]:
        """Return the questions that have ended since the last call, once there are any."""
        while not self._ended:
            await self._has_ended.park()
        ended = self._ended
        self._ended = []
        return ended

    def lapse_if_ended(self, new: Outgoing, message_id: str) -> Outgoing:
        """Return a message that is about to be delivered, with its time run out if its wait is over."""
        question = self._questions.get(message_id)
        if question is not None and self._has_lapsed(question):
            self.end(question)
        has_ended = message_id in self._ended_questions or (question is not None and question.has_ended)
        if not has_ended:
            return new
        return replace(new, fields={**new.fields, UNTIL: Moment.now().fields()})

    async def look(self) -> None:
        """End the waits whose askers have died, have run out of time, or have left a note."""
        self._end_lapsed()
        notes = await run_briefly(lambda: ended_waits.list_notes(self._state), self._threads)
        self.end_waits(notes)
        if notes and await self.store():
            await run_briefly(lambda: ended_waits.remove_notes(self._state, notes), self._threads)

    async def store(self) -> bool:
        """Commit the changes so far, and return whether that was possible."""
        with suppress(SotbusError):
            await run_briefly(self._store.flush_deferred, self._threads)
            return True
        return False

    def _end_lapsed(self) -> None:
        waiting = [question for question in self._questions.values() if not question.has_ended]
        processes = {question.process for question in waiting if question.process is not None}
        dead = {process for process in processes if not self._processes.runs(process)}
        for question in waiting:
            if question.process in dead or _is_overdue(question):
                self.end(question)

    def _has_lapsed(self, question: AskedQuestion) -> bool:
        has_died = question.process is not None and not self._processes.runs(question.process)
        return has_died or _is_overdue(question)


def _is_overdue(question: AskedQuestion) -> bool:
    """Check whether a wait's time is over. None outlasts its machine's boot."""
    until = question.until
    return until is not None and (until.left_s() <= 0 or bool(until.boot and not until.is_of_this_boot))


def _remember(names: OrderedDict[str, None], name: str) -> None:
    names[name] = None
    if len(names) > MAX_REMEMBERED:
        names.popitem(last=False)
