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

from sotbus.client.state_folder import StateMail
from sotbus.config import documents
from sotbus.errors import SotbusError
from sotbus.folder.folder import remove_quietly, replace_file
from sotbus.folder.mailbox import reader, shown_replies
from sotbus.machine.files import error_reason, file_version
from sotbus.machine.text import counted
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import next_tick
from sotbus.machine.times import DAY_S
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import shared_files
from sotbus.state.sessions.names import name_or_id
from sotbus.state.store.database import StoreError, make_folder
from sotbus.state.tasks import TaskStep
from sotbus.supervision.notify.digest import AlertKind
from sotbus.supervision.stalls.stall import Stall
from sotbus.supervision.stalls.wording import WorkKind, list_counts
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.needs import StallCause
from sotbus.wire.resolve.local import HERE
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from sotbus.core.send.held import HeldMail
    from sotbus.folder.context import Context
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.values import Dispatch, Outgoing
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.jobs.job import TrackedJob
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.notices import Notices
    from sotbus.supervision.stalls.table import StallTable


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

MailboxKey = tuple[RecipientKind, str]
"""A mailbox's kind and key."""


class Summary(NamedTuple):
    """The open work: that in the database as words, and the recipient's name for each mailbox with unread mail."""

    stored: str
    unread: dict[MailboxKey, str]

    @classmethod
    def read(cls, path: str) -> Summary:
        """Read a summary. One that is missing or damaged is empty."""
        with suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
            document = json.loads(shared_files.read(path))
            unread = {}
            for kind, key, name in document["unread"]:
                if kind in (RecipientKind.INSTANCE, RecipientKind.SERVICE):
                    unread[kind, str(key)] = str(name)
            return cls(str(document["stored"]), unread)
        return cls("", {})

    def to_json(self) -> str:
        return json.dumps({"stored": self.stored, "unread": [[*box, name] for box, name in self.unread.items()]})

    def text(self) -> str:
        """List the work for the person. Return ``""`` if there is none."""
        if not self.unread:
            return self.stored
        recipients = _list_names(list(self.unread.values()))
        return _join_nonempty(self.stored, f"unread mail for {recipients}")


def note_loss(summary_path: str, database: str) -> None:
    """Record what is lost, if the database is gone. Call this before one is created. *Errors*: StoreError."""
    if os.path.exists(database) and os.path.getsize(database):
        return
    state = os.path.dirname(database)
    summary = Summary.read(summary_path)
    lost_mail = {}
    for (kind, key), name in summary.unread.items():
        inbox_path = StateMail(DEFAULTS, state, kind).inbox(key)
        if not os.path.exists(inbox_path):
            lost_mail[kind, key] = name
    lost = Summary(stored=summary.stored, unread=lost_mail)

    loss_path = f"{state}/{LOSS_FILE}"
    remove_quietly(loss_path)
    if not lost.text():
        return
    make_folder(state)
    try:
        documents.write(loss_path, lost.to_json())
    except OSError as error:
        raise StoreError(f"cannot write {loss_path}: {error_reason(error)}") from error


class LossStalls:
    """The source of the stall for what :func:`note_loss` has recorded. It lasts for a day. The constructor blocks."""

    def __init__(self, state: str, table: StallTable) -> None:
        self._path = f"{state}/{LOSS_FILE}"
        self._table = table
        self._stall = self._read_stall()

    def _read_stall(self) -> Stall | None:
        """Build the stall from the record of a loss, if there is one. This blocks."""
        lost_work = Summary.read(self._path).text()
        if not lost_work:
            return None
        noted_at = os.path.getmtime(self._path)
        return Stall(
            subject="state",
            cause=StallCause.STATE_LOST,
            name="the node",
            why="has lost its state, and with it its open work",
            remedy=REMEDY,
            patience_s=0.0,
            detail=lost_work,
            since=noted_at,
            work=frozenset([str(noted_at)]),
        )

    @property
    def is_unreported(self) -> bool:
        """Whether the report of a loss has yet to be stored."""
        return self._stall is not None and self._stall.key not in self._table.saved

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        """Return the stall of a loss, if any. Delete its record once it has been reported and is a day old."""
        if self._stall is None:
            return []
        is_recent = time.time() <= self._stall.since + DAY_S
        if is_recent or self.is_unreported:
            return [self._stall]
        with suppress(FileNotFoundError):
            await run_in_thread(partial(os.unlink, self._path), trio.CapacityLimiter(1))
        self._stall = None
        return []


class OpenWork:
    """The writer of the summary at ``path``. The constructor blocks; the methods are for the trio thread.

    *Durability*: a power loss may undo the last update. A failed write is tried again.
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
        self._last_stored = ""
        self._due = trio.Event()
        self._thread = trio.CapacityLimiter(1)

    def filed(self, _new: Outgoing, sent: Dispatch) -> None:
        """Follow the mailbox that has got a message, if it is in the state folder."""
        if sent.node == HERE and sent.kind in (RecipientKind.INSTANCE, RecipientKind.SERVICE):
            self._filed[sent.kind, sent.mailbox] = None

    def look_now(self, held: HeldMail) -> None:
        """Update the summary at once if a job, an expectation or held mail has come or gone.

        Every request ends with this call. Waking the task costs more than seeing that there is no such work.
        """
        if self._last_stored or self._list_stored(held):
            self._due.set()

    async def run(self, held: HeldMail) -> None:
        """Keep the summary current until cancelled. An idle node without open work does no I/O for it."""
        changed_at = trio.current_time()
        update_at = -math.inf
        while True:
            self._due = trio.Event()
            now = trio.current_time()
            stored = self._list_stored(held)
            if stored != self._last_stored:
                self._last_stored = stored
                changed_at = now
                update_at = now
            elif self._filed:  # new mail can wait for the next tick
                changed_at = now
                update_at = min(update_at, next_tick(TICK_S))

            if now >= update_at:
                is_settled = await self.update(held)
                if is_settled:
                    update_at = math.inf
                elif now < changed_at + QUIET_S:
                    update_at = next_tick(TICK_S)
                else:
                    update_at = next_tick(QUIET_S)

            with trio.move_on_at(next_tick(TICK_S)):
                await self._due.wait()
                await trio.sleep_until(now + GAP_S)

    async def update(self, held: HeldMail) -> bool:
        """Update the summary. Return False if that failed, or if it names mail that may be read or sent unnoticed."""
        if self.loss.is_unreported:  # until it is reported, another loss must find the old summary
            return False
        with TaskStep("summary", SotbusError, OSError):
            stored = self._list_stored(held)
            return await run_in_thread(partial(self._write, stored), self._thread)
        return False

    def _list_stored(self, held: HeldMail) -> str:
        """List the held mail, the expected replies and the unfinished jobs, and who waits for them. No I/O."""
        jobs = self._jobs.outstanding()
        held_count = sum(queue.addresses.total() for queue in held.queues)
        text = list_counts({"held message": held_count, WorkKind.REPLY: len(self._expected.open)})
        if jobs:
            job_names = _list_names([job.name or job.status.name or job.status.id for job in jobs])
            text = _join_nonempty(text, f"{counted(len(jobs), 'unfinished job')} ({job_names})")
        waiters = self._name_waiters(jobs)
        if waiters:
            text += f" for {_list_names(waiters)}"
        return text

    def _name_waiters(self, jobs: Iterable[TrackedJob]) -> list[str]:
        """Name the sessions that would wait in vain for these jobs' results, or for an answer."""
        keys = {job.recipient for job in jobs}
        for expected in list(self._expected.open.values()):
            session_id, _, _subagent = expected.asker.partition("/")
            keys.add(session_id)
        names = {self._name(RecipientKind.INSTANCE, key) for key in keys if self._instances.knows(key)}
        return sorted(names)

    def _write(self, stored: str) -> bool:
        """Add unsent notices and unread mail to ``stored``, and save that summary if it has changed. This blocks.

        An empty summary has no file. Return True if there are neither unsent notices nor unread mail.

        *Errors*: SotbusError, OSError.
        """
        unsent = sum(count.total for count in self._notices.count_unsent())
        self._follow_new_mail()
        self._drop_read_mailboxes()
        summary = Summary(
            stored=_join_nonempty(stored, list_counts({"unsent notice": unsent})),
            unread={(kind, key): self._name(kind, key) for kind, key in self._unread},
        )
        if summary != self._saved:
            if summary.text():
                replace_file(self._path, summary.to_json().encode(), sweeps=False)
            else:
                with suppress(FileNotFoundError):
                    os.unlink(self._path)
            self._saved = summary
        return not unsent and not self._unread

    def _follow_new_mail(self) -> None:
        """Follow the mailboxes that got mail since the last update, and keep only the latest ``MAX_MAILBOXES``."""
        for mailbox in list(self._filed):  # the trio thread may add more meanwhile
            del self._filed[mailbox]
            version = self._unread.pop(mailbox, None)
            self._unread[mailbox] = version  # this moves it to the end
        latest = list(self._unread.items())[-MAX_MAILBOXES:]
        self._unread = dict(latest)

    def _drop_read_mailboxes(self) -> None:
        """Stop following the mailboxes that have no unread mail. One that cannot be read now is kept."""
        for (kind, key), last_version in list(self._unread.items()):
            client = self._receipts.index.clients[kind]
            paths = (client.folder.inbox(key), client.folder.cursor(key), shown_replies.marks_path(client.folder, key))
            with suppress(SotbusError, OSError):
                version = tuple(file_version(path) for path in paths)
                if version == last_version:  # nothing has changed since it had unread mail
                    continue
                if _has_unread(client, key):
                    self._unread[kind, key] = version
                else:
                    del self._unread[kind, key]

    def _name(self, kind: str, key: str) -> str:
        """Return the name of a mailbox's session, or else the mailbox's key."""
        if kind != RecipientKind.INSTANCE:
            return key
        sessions = self._instances.with_id(key)
        return name_or_id(sessions[-1], self._instances) if sessions else key


def _has_unread(client: Context, key: str) -> bool:
    """Check for unread mail other than reports, since a report never causes another. *Errors*: SotbusError."""
    seen = reader.look_at(client, key, lambda _warning: None)
    return not all(map(_is_report, seen.new_lines()))


def _is_report(line: bytes) -> bool:
    notice = StoredMessage.parse_or_empty(line).notice
    return notice is not None and notice.get("kind") == AlertKind.STALLED


def _list_names(names: Sequence[str]) -> str:
    """List the first ``MAX_NAMED`` names, each cut to ``MAX_NAME`` characters, and count the rest."""
    text = ", ".join(name[:MAX_NAME] for name in names[:MAX_NAMED])
    if len(names) > MAX_NAMED:
        text += f" and {len(names) - MAX_NAMED} more"
    return text


def _join_nonempty(*parts: str) -> str:
    return ", ".join(part for part in parts if part)
