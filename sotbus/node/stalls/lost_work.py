"""The summary of a node's open work, kept outside its state folder, and the stall that reports the loss of that work.

The summary is a file in the comm folder that exists only while something is open. A node that finds it, but no
database, copies it into the state folder before it creates one. So the loss is known wherever the node is killed.
"""

from __future__ import annotations

import json
import math
import os
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.comm.folder import read_file, remove_quietly, replace_file
from sotbus.comm.mailbox import reader, shown_replies
from sotbus.comm.mailbox.state_folder import StateMail
from sotbus.config import documents
from sotbus.errors import SotbusError
from sotbus.files import error_reason, file_version
from sotbus.node.notify.digest import STALLED
from sotbus.node.pauses import name_of
from sotbus.node.stalls.stall import Stall
from sotbus.node.stalls.wording import REPLY, list_counts
from sotbus.node.store.database import StoreError, make_folder
from sotbus.node.tasks import Step
from sotbus.resolve.local import HERE, INSTANCE, SERVICE
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import next_tick
from sotbus.text import counted
from sotbus.times import DAY_S
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from sotbus.comm.context import Context
    from sotbus.node.expect.table import ExpectationTable
    from sotbus.node.jobs.table import JobTable
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.notices import Notices
    from sotbus.node.send.held import HeldMail
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.stalls.table import StallTable
    from sotbus.node.values import Dispatch, Outgoing

STATE_LOST = "state-lost"

LOSS_FILE = "lost-work.json"

TICK_S, QUIET_S = 2.0, 30.0
"""Seconds between two updates of the summary: after a change, and once nothing has changed for the longer time."""

GAP_S = 0.1
"""Minimum seconds between two updates."""

MAX_MAILBOXES, MAX_NAMED = 100, 3
"""The most mailboxes to follow, which are those that got mail last; and the most jobs or recipients to name."""

MAX_NAME = 40
"""Maximum length of each name, so that the whole list fits into a report."""

REMEDY = (
    "tell the agents that wait for it, and follow batch jobs again with 'sotbus track'; if a reboot empties the state "
    "folder, choose another with 'sotbus setup --state DIR'"
)

MailboxKey = tuple[str, str]
"""A mailbox's kind and key."""


class Summary(NamedTuple):
    """The open work: that in the database as words, and the recipient's name for each mailbox with unread mail."""

    stored: str
    unread: dict[MailboxKey, str]

    @classmethod
    def read(cls, path: str) -> Summary:
        """Read a summary. One that is missing or damaged is empty."""
        with suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
            found = json.loads(read_file(path))
            unread = {(kind, str(key)): str(name) for kind, key, name in found["unread"] if kind in (INSTANCE, SERVICE)}
            return cls(str(found["stored"]), unread)
        return cls("", {})

    def to_json(self) -> str:
        return json.dumps({"stored": self.stored, "unread": [[*box, name] for box, name in self.unread.items()]})

    def text(self) -> str:
        """List the work for the person. Return ``""`` if there is none."""
        mail = f"unread mail for {_some(list(self.unread.values()))}" if self.unread else ""
        return ", ".join(filter(None, (self.stored, mail)))


def note_loss(summary_path: str, database: str) -> None:
    """Record what is lost, if the database is gone. Call this before one is created. *Errors*: StoreError."""
    if os.path.exists(database) and os.path.getsize(database):
        return
    state, before = os.path.dirname(database), Summary.read(summary_path)
    gone = {
        box: name for box, name in before.unread.items() if not os.path.exists(StateMail(state, box[0]).inbox(box[1]))
    }
    remove_quietly(path := f"{state}/{LOSS_FILE}")
    if (lost := Summary(before.stored, gone)).text():
        make_folder(state)
        try:
            documents.write(path, lost.to_json())
        except OSError as error:
            raise StoreError(f"cannot write {path}: {error_reason(error)}") from error


class LossStalls:
    """The source of the stall for what :func:`note_loss` has recorded. It lasts for a day. The constructor blocks."""

    def __init__(self, state: str, table: StallTable) -> None:
        self._path, self._table = f"{state}/{LOSS_FILE}", table
        self._stalls: list[Stall] = []
        if lost := Summary.read(self._path).text():
            why, since = "has lost its state, and with it its open work", os.path.getmtime(self._path)
            self._stalls = [
                Stall(
                    "state", STATE_LOST, "the node", why, REMEDY, 0.0, lost, since=since, work=frozenset([str(since)])
                )
            ]

    @property
    def is_unreported(self) -> bool:
        """Whether the report of a loss has yet to be stored."""
        return any(stall.key not in self._table.saved for stall in self._stalls)

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        if self._stalls and not self.is_unreported and time.time() > self._stalls[0].since + DAY_S:
            with suppress(FileNotFoundError):
                await run_in_thread(partial(os.unlink, self._path), trio.CapacityLimiter(1))
            self._stalls = []
        return self._stalls


class OpenWork:
    """The writer of the summary at ``path``. The constructor blocks; the methods are for the trio thread.

    *Durability*: the summary is not synced, and a failed write is tried again.
    """

    def __init__(
        self,
        path: str,
        notices: Notices,
        receipts: Receipts,
        instances: Instances,
        jobs: JobTable,
        expected: ExpectationTable,
        loss: LossStalls,
    ) -> None:
        self.loss = loss
        self._path = path
        self._notices = notices
        self._receipts = receipts
        self._instances = instances
        self._jobs = jobs
        self._expected = expected
        self._saved = Summary.read(path)
        self._filed = dict.fromkeys(self._saved.unread)  # the mailboxes that got mail since the last update
        self._unread: dict[MailboxKey, object] = {}  # the versions of their files
        self._due = trio.Event()
        self._thread = trio.CapacityLimiter(1)

    def filed(self, _new: Outgoing, sent: Dispatch) -> None:
        """Follow the mailbox that has got a message, if it is in the state folder."""
        if sent.node == HERE and sent.kind in (INSTANCE, SERVICE):
            self._filed[sent.kind, sent.mailbox] = None

    def look_now(self) -> None:
        """Update the summary at once if a job, an expectation or held mail has come or gone."""
        self._due.set()

    async def run(self, held: HeldMail) -> None:
        """Keep the summary current until cancelled. An idle node without open work does no I/O for it."""
        stored, changed_at, update_at = "", trio.current_time(), -math.inf
        while True:
            self._due, now = trio.Event(), trio.current_time()
            before, stored = stored, self._list_stored(held)
            if stored != before or self._filed:
                changed_at, update_at = now, now if stored != before else min(update_at, next_tick(TICK_S))
            if now >= update_at:
                is_settled = await self.update(held)
                update_at = math.inf if is_settled else next_tick(TICK_S if now < changed_at + QUIET_S else QUIET_S)
            with trio.move_on_at(next_tick(TICK_S)):
                await self._due.wait()
                await trio.sleep_until(now + GAP_S)

    async def update(self, held: HeldMail) -> bool:
        """Update the summary. Return False if that failed, or if it names mail that may be read or sent unnoticed."""
        if not self.loss.is_unreported:  # until then, another loss must find the old summary
            with Step("summary", SotbusError, OSError):
                return await run_in_thread(partial(self._write, self._list_stored(held)), self._thread)
        return False

    def _list_stored(self, held: HeldMail) -> str:
        jobs = self._jobs.outstanding()
        names = _some([job.name or job.status.name or job.status.id for job in jobs])
        counts = {"held message": sum(each.addresses.total() for each in held.queues), REPLY: len(self._expected.open)}
        parts = list_counts(counts), f"{counted(len(jobs), 'unfinished job')} ({names})" if jobs else ""
        return ", ".join(filter(None, parts)) + self._name_waiters(job.recipient for job in jobs)

    def _name_waiters(self, recipients: Iterable[str]) -> str:
        """Name the sessions that would wait in vain for these jobs' results, or for an answer."""
        keys = {*recipients, *(each.asker.partition("/")[0] for each in list(self._expected.open.values()))}
        names = sorted({self._name(INSTANCE, key) for key in keys if self._instances.knows(key)})
        return f" for {_some(names)}" if names else ""

    def _write(self, stored: str) -> bool:
        """Do the blocking part of :meth:`update`. *Errors*: SotbusError, OSError."""
        unsent = sum(count.total for count in self._notices.count_unsent())
        self._check_mailboxes()
        stored = ", ".join(filter(None, (stored, list_counts({"unsent notice": unsent}))))
        summary = Summary(stored, {box: self._name(*box) for box in self._unread})
        if summary != self._saved:
            if summary.text():
                replace_file(self._path, summary.to_json().encode(), sweeps=False)
            else:
                with suppress(FileNotFoundError):
                    os.unlink(self._path)
            self._saved = summary
        return not (unsent or self._unread)

    def _check_mailboxes(self) -> None:
        """Find out which of the followed mailboxes have unread mail. One that cannot be read now is assumed to."""
        for box in list(self._filed):
            del self._filed[box]
            self._unread[box] = self._unread.pop(box, None)
        self._unread = dict(list(self._unread.items())[-MAX_MAILBOXES:])
        for (kind, key), before in list(self._unread.items()):
            client = self._receipts.index.clients[kind]
            files = client.folder.inbox(key), client.folder.cursor(key), shown_replies.marks_path(client.folder, key)
            with suppress(SotbusError, OSError):
                if (version := tuple(map(file_version, files))) == before or _has_unread(client, key):
                    self._unread[kind, key] = version
                else:
                    del self._unread[kind, key]

    def _name(self, kind: str, key: str) -> str:
        sessions = self._instances.with_id(key) if kind == INSTANCE else ()
        return name_of(sessions[-1]) if sessions else key


def _has_unread(client: Context, key: str) -> bool:
    """Check for unread mail other than reports, since a report never causes another. *Errors*: SotbusError."""
    seen = reader.look_at(client, key, lambda _warning: None)
    return not all(map(_is_report, seen.new_lines()))


def _is_report(line: bytes) -> bool:
    match message.parse(line):
        case {"sotbus": {"notice": {"kind": str(kind)}}}:
            return kind == STALLED
    return False


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return ", ".join(name[:MAX_NAME] for name in names[:MAX_NAMED]) + more
