"""``sotbus prune --ended``: removal of the mailboxes, database rows and files of sessions that ended long enough ago.

The logs of jobs that ended that long ago are removed too.

If a run is killed, the next run finishes its work: each step can be repeated, and the files are removed last.
A session that is resumed before then may see its read messages once more.
"""

from __future__ import annotations

import os
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any

from sotbus.client.session import old_rows
from sotbus.client.session import record as records
from sotbus.client.session.record import paths_in
from sotbus.core.wake.wakers import wake_key
from sotbus.errors import BadRequest, FolderError, SotbusError
from sotbus.folder.mailbox import prune
from sotbus.folder.registry.handles import is_handle
from sotbus.folder.registry.registry import RegistryFile
from sotbus.machine.files import error_reason
from sotbus.plugin.defaults import shared_files
from sotbus.state.filing import removal
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.store.store import KEPT_S
from sotbus.supervision.pruning.leftovers import LeftoverKind, Leftovers, old_entries
from sotbus.wire.address import without_subagent
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.results import Pruned, PrunedMailbox

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable, Sequence

    from sotbus.client.session.client import Client
    from sotbus.core.wake.history import WakeHistory
    from sotbus.state.filing.removal import MailboxFiles
    from sotbus.state.messages.index import MessageIndex
    from sotbus.state.messages.mutes import MuteLists
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.subagents import Children
    from sotbus.state.store.store import Store
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.pruning.job_logs import JobLogs
    from sotbus.wire.operations import PruneRequest

KINDS = (RecipientKind.INSTANCE, RecipientKind.HANDLE, RecipientKind.SUBAGENT)

BATCH = 50
"""Number of mailboxes that are locked together, so that they share one commit and one sync."""

PAGE = 3000
"""Number of reported mailboxes at which a page ends, because a response is limited to 1 MiB."""

PAGE_S = 2.0
"""Seconds after which a prune request starts no further batch of mailboxes.

An offline prune holds the node's database, so this keeps a starting node from waiting long for it.
"""

SETUP_S, MAX_STRETCH = 0.2, 4
"""Seconds that a page may spend on listing all sessions, and the most by which a slower listing stretches ``PAGE_S``.

Each page lists them anew. With pages of one length, that work would grow with the square of their number.
"""

_IS_OWN_COPY = "via = '' AND link_id NOT IN (SELECT link_id FROM held)"


class Pruner:
    """The remover of ended sessions' data. It runs in worker threads of the process that has the store open.

    :param client: the client of the comm folder.
    """

    def __init__(
        self,
        client: Client,
        store: Store,
        instances: Instances,
        children: Children,
        mutes: MuteLists,
        wakes: WakeHistory,
        index: MessageIndex,
        jobs: JobTable,
        job_logs: JobLogs,
    ) -> None:
        self.client = client
        self.store = store
        self.instances = instances
        self.index = index
        self.jobs = jobs
        self.job_logs = job_logs
        self._children = children
        self._mutes = mutes
        self._wakes = wakes

    def run(self, request: PruneRequest) -> Pruned:
        """Prune one page of mailboxes. *Errors*: BadRequest, StoreError, FolderError, registry errors."""
        kind, _, after = (request.after or KINDS[0]).partition("/")
        if kind not in KINDS or not request.older_s > 0:
            raise BadRequest(
                "prune: 'older_s' must be positive, and 'after' must be the 'next' of the previous response"
            )
        try:
            if os.path.realpath(request.folder) != os.path.realpath(self.client.folder.root):
                raise BadRequest(f"the node serves another comm folder, {self.client.folder.root}; nothing was pruned")
            return _Page(self, request).run(RecipientKind(kind), after)
        except OSError as error:
            raise FolderError(
                f"FAILED: cannot prune {error.filename or 'a mailbox'}: {error_reason(error)}",
                hint="fix this and run the command again; it resumes where it stopped",
            ) from error

    def expire(self, older_s: float) -> None:
        """Forget the sessions not seen for ``older_s`` seconds, but keep their mail. *Errors*: SotbusError, OSError."""
        # index now: the mailboxes of forgotten sessions are not scanned again
        self.index.update(RecipientKind.INSTANCE)
        self.instances.forget()
        self.drop_orphans()
        client, before_s = self.client, time.time() - older_s
        find_expired = partial(old_entries, services=True)
        if find_expired(client, client.entries(), older_s):
            old_rows.remove(client, older_s, find_expired)
        leftovers = Leftovers(client, client.entries(), before_s)
        leftovers.records.remove_old(before_s)
        for _, path in leftovers.files():
            with suppress(FileNotFoundError):
                os.unlink(path)

    def drop_orphans(self) -> None:
        """Remove the subagents, mute lists and wake history of sessions that the node no longer knows.

        *Errors*: StoreError.
        """
        self._children.forget()
        self._mutes.forget(lambda owner: parse_instance(owner) is not None and not self.instances.knows(owner))
        woken = {key for (key,) in self.store.read("SELECT session FROM wakes")}
        for key in woken - set(map(wake_key, self.instances)):
            self._wakes.forget(key)
        self.store.flush_deferred()


class _Page:
    def __init__(self, pruner: Pruner, request: PruneRequest) -> None:
        self._pruner = pruner
        self._client = client = pruner.client
        self._request = request
        self._begun = time.monotonic()
        self._now_s = time.time()
        self._before_s = self._now_s - request.older_s
        self._counts: Counter[str] = Counter()
        self._mailboxes: list[PrunedMailbox] = []
        self._inboxes: dict[str, MailboxFiles] = {}
        self._copies: defaultdict[str, list[str]] = defaultdict(list)
        self._registry = RegistryFile(client)
        self._kept: dict[str, Any] = {}
        self._old = old_entries(client, client.entries(), request.older_s)
        if self._old and request.apply:
            self._old = old_rows.remove(client, request.older_s, old_entries)
        self._leftovers = Leftovers(client, self._agents(), self._before_s)
        if not request.after:
            self._counts["registry entries"] = len(self._old)

    def run(self, kind: RecipientKind, after: str) -> Pruned:
        note = self._why_no_inboxes() if kind == RecipientKind.HANDLE else ""
        keys = [] if note else sorted({key for key in self._keys(kind, after) if key > after})
        if kind == RecipientKind.INSTANCE:
            self._find_copies()
        done = self._prune_some(kind, keys)
        if done < len(keys):
            following = f"{kind}/{keys[done - 1]}"
        elif not (following := next(iter(KINDS[KINDS.index(kind) + 1 :]), "")):
            self._finish()
            note = self._remove_job_files()
        return Pruned(counts=dict(+self._counts), mailboxes=self._mailboxes, next=following, note=note)

    def _prune_some(self, kind: RecipientKind, keys: Sequence[str]) -> int:
        """Prune batches of mailboxes until the page is full or its time is over. Return how many keys were taken."""
        now = time.monotonic()
        end = now + PAGE_S * min(MAX_STRETCH, max(1, (now - self._begun) / SETUP_S))
        for start in range(0, len(keys), BATCH):
            if start and (len(self._mailboxes) >= PAGE or time.monotonic() >= end):
                return start
            self._batch(kind, keys[start : start + BATCH])
        return len(keys)

    def _agents(self) -> dict[str, Any]:
        """Return the registry entries that this prune keeps, as they are now."""
        if self._registry.changed():
            gone = () if self._request.apply else self._old
            self._kept = {handle: entry for handle, entry in self._client.entries().items() if handle not in gone}
        return self._kept

    def _find_copies(self) -> None:
        """Find each session's copies of its mail to other nodes. No index has the sender, so all are read at once."""
        for sender, link_id in self._pruner.store.read(f"SELECT sender, link_id FROM crossings WHERE {_IS_OWN_COPY}"):
            self._copies[without_subagent(sender)].append(link_id)

    def _why_no_inboxes(self) -> str:
        try:
            if os.path.isdir(self._client.folder.inboxes):
                prune.check_manager(self._client)
        except SotbusError:
            return "inboxes of handles are kept, because the comm folder does not use this machine's local disk locks"
        return ""

    def _keys(self, kind: RecipientKind, after: str) -> Iterable[str]:
        index = self._pruner.index
        keys = removal.keys_in(index.clients[kind].folder)
        if kind == RecipientKind.SUBAGENT:
            return keys
        keys = chain(keys, index.mailboxes(kind, after))  # also those whose files are gone
        if kind == RecipientKind.HANDLE:
            return filter(is_handle, keys)
        recorded = (os.path.basename(path).removesuffix(".json") for path in paths_in(self._leftovers.records.by_id))
        return chain(keys, recorded, (str(session.instance) for session in self._pruner.instances))

    def _batch(self, kind: RecipientKind, keys: Sequence[str]) -> None:
        folder, request = self._pruner.index.clients[kind].folder, self._request
        keys = self._ended(kind, keys)
        lock = (folder.own_manager or self._client.writer_gate.manager()) if request.apply and keys else None
        with ExitStack() as held:
            found = {key: removal.examine(folder, key, lock, held) for key in keys}
            # Again under the locks: a session announces itself before it reads, so it never sees half of a removal.
            going = [found[key] for key in self._ended(kind, keys) if self._may_go(kind, found[key])]
            if kind == RecipientKind.INSTANCE:
                going = self._forget([mailbox for mailbox in going if not self._has_unread_handle(mailbox.key)])
            # a subagent's index rows point to the parent's copies, and are removed with those
            if kind != RecipientKind.SUBAGENT:
                self._drop_messages(kind, [mailbox.key for mailbox in going])
            if request.apply:
                removal.remove(folder, going)
        for mailbox in going:
            self._counts["mailboxes"] += bool(mailbox.written_at)
            self._counts["cursors, locks and hints"] += len(mailbox.files) - bool(mailbox.written_at)
            if mailbox.unread:
                self._mailboxes.append(PrunedMailbox(kind=kind, key=mailbox.key, unread=mailbox.unread, removed=True))
            if kind == RecipientKind.INSTANCE and os.path.lexists(
                record := self._leftovers.records.path_of_id(mailbox.key)
            ):
                self._remove(LeftoverKind.RECORDS, record)

    def _ended(self, kind: RecipientKind, keys: Sequence[str]) -> list[str]:
        """Return those of the mailbox ``keys`` whose session has not run recently, and awaits no job."""
        leftovers, instances = self._leftovers, self._pruner.instances
        keys = [key for key in keys if key not in leftovers.in_use]
        if kind == RecipientKind.HANDLE:
            listed = self._agents()
            return [key for key in keys if key not in listed]
        if kind == RecipientKind.SUBAGENT:
            return keys
        awaiting = self._pruner.jobs.awaiting()
        return [
            key
            for key in keys
            if (instance := parse_instance(key)) is not None
            and key not in awaiting
            and not leftovers.is_recent(leftovers.records.path_of_id(key))
            and instances.has_ended(instance, self._before_s)
        ]

    def _may_go(self, kind: RecipientKind, mailbox: MailboxFiles) -> bool:
        """Check whether a mailbox can be removed.

        A mailbox that is old enough may have to stay because it has unread mail or a fault. It is then added to the
        prune's report. A mailbox written in the last 24 h always stays, because the node searches it to recognize a
        retried send.
        """
        if mailbox.written_at >= min(self._before_s, self._now_s - KEPT_S) or mailbox.read_at >= self._before_s:
            return False
        if mailbox.problem or (mailbox.unread and (kind == RecipientKind.SUBAGENT or not self._request.unread)):
            stays = PrunedMailbox(
                kind=kind, key=mailbox.key, unread=mailbox.unread, removed=False, problem=mailbox.problem[:100]
            )
            self._mailboxes.append(stays)
            return False
        return True

    def _has_unread_handle(self, instance: str) -> bool:
        """Check whether a handle that this ended session held has unread mail, and no session has taken it since.

        The session would get that handle and its mail back if it were resumed.
        """
        record = (
            None if self._request.unread else records.read(shared_files, self._leftovers.records.path_of_id(instance))
        )
        if record is None:
            return False
        for handle in set(filter(is_handle, record.handles.values())):
            if handle not in self._inboxes:
                with ExitStack() as opened:
                    self._inboxes[handle] = removal.examine(self._client.folder, handle, None, opened)
            inbox = self._inboxes[handle]
            if inbox.unread and handle not in self._leftovers.in_use and inbox.read_at <= record.since:
                return True  # a later read would show that another session has had the handle since
        return False

    def _forget(self, going: list[MailboxFiles]) -> list[MailboxFiles]:
        """Remove the sessions that own these mailboxes from the node's tables, and return the mailboxes to delete.

        A mailbox is left out if its session was resumed meanwhile.
        """
        instances, ids = self._pruner.instances, [mailbox.key for mailbox in going]
        known = [found for key in ids for found in instances.with_id(key)]
        self._counts["addresses"] += instances.drop(known) if self._request.apply else len(known)
        still = set(self._ended(RecipientKind.INSTANCE, ids))
        return [mailbox for mailbox in going if mailbox.key in still]

    def _drop_messages(self, kind: RecipientKind, keys: list[str]) -> None:
        """Delete the database rows about these mailboxes' messages.

        These are their index entries, their acknowledgements, and the copies of mail that their sessions sent to other
        nodes. Held mail outlives its sender.
        """
        index, store = self._pruner.index, self._pruner.store
        ids = index.ids_in(kind, keys)
        copies = [(link_id,) for key in keys for link_id in self._copies.get(key, ())]
        acked = [
            (message_id,) for message_id in ids if store.read("SELECT 1 FROM acks WHERE message_id = ?", (message_id,))
        ]
        self._counts.update({"index rows": len(ids), "acknowledgements": len(acked)})
        self._counts["copies of mail to peers"] += len(copies)

        def work(database: sqlite3.Connection) -> None:
            database.executemany("DELETE FROM acks WHERE message_id = ?", acked)
            database.executemany(f"DELETE FROM crossings WHERE link_id = ? AND {_IS_OWN_COPY}", copies)

        if self._request.apply and keys:
            if acked or copies:
                store.change(work)
            index.drop(kind, keys)

    def _finish(self) -> None:
        index = self._pruner.index
        if self._request.apply:
            self._pruner.drop_orphans()
            index.drop_missing(RecipientKind.SUBAGENT)
        for kind, path in self._leftovers.files(
            *(index.clients[kind].folder.root for kind in (RecipientKind.INSTANCE, RecipientKind.SUBAGENT))
        ):
            self._remove(kind, path)

    def _remove_job_files(self) -> str:
        """Remove the old files of ended jobs. Return a note if any log is kept because its notice is unread."""
        kept = 0
        for file in self._pruner.job_logs.old_files(self._before_s):
            if file.is_unread and not self._request.unread:
                kept += 1
            else:
                self._remove(file.kind, file.path)
        return f"job logs kept because of unread notices: {kept} (--unread removes these too)" if kept else ""

    def _remove(self, kind: LeftoverKind, path: str) -> None:
        self._counts[kind] += 1
        if self._request.apply:
            with suppress(FileNotFoundError):
                os.unlink(path)
