"""The hand-over of a subagent's unread mail to its parent session when the turn ends, each message exactly once.

The messages are filed in the parent's mailbox under IDs derived from their lines, and then the subagent's cursor is
moved past them. If the node is killed in between, it starts again and finds that those IDs are already filed.
"""

from __future__ import annotations

import os
import threading
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.client.state_folder import moved_id
from sotbus.errors import Conflict, SotbusError
from sotbus.folder.mailbox import reader
from sotbus.protocols import Filing
from sotbus.state.filing import removal
from sotbus.state.filing.batch import FilingQueue, GroupCommit, WaitingFiling
from sotbus.state.standstill import elapsed_s
from sotbus.state.tasks import TaskStep
from sotbus.wire.address import Subagent, parse
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.directory import Child
from sotbus.wire.resolve.local import for_parent, subagent_header
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.client import Client
    from sotbus.folder.folder import Folder
    from sotbus.state.filing.batch import WriteTarget
    from sotbus.state.sessions.subagents import Children

MUTEXES = 64
"""Number of mutexes that guard the moving of subagents' mail, and so the most moves that can run at once.

A mailbox always maps to the same mutex.
"""

BOUND_S = 3600.0
"""Timeout for writing a subagent's unread mail to its parent's mailbox, in seconds.

It is effectively unlimited, because no sender waits for the write.
"""


class HandOver:
    """The mover of unread mail from subagents to their parent sessions. Call it from worker threads.

    ``waiting`` holds the mailboxes whose mail the next :meth:`retry` will move.

    :param client: the template for a new client that reads the subagents' mailboxes. Its own folder is ignored.
    :param targets: where this node files mail, by kind of recipient.
    """

    def __init__(self, client: Client, targets: Mapping[RecipientKind, WriteTarget], children: Children) -> None:
        self.waiting: set[str] = set()
        self.version = 0  # rises after mail has moved
        self._folder = targets[RecipientKind.SUBAGENT].folder
        self._client = client.with_folder(self._folder)
        # This mail has already been accepted, so it must not be refused because the parent's mailbox is full.
        self._target = replace(targets[RecipientKind.INSTANCE], unread_limit=None)
        self._children = children
        self._mutexes = tuple(threading.Lock() for _ in range(MUTEXES))

    def __repr__(self) -> str:
        return f"<HandOver, {len(self.waiting)} waiting>"

    def is_due(self, mailbox: str) -> bool:
        """Check whether a subagent's mail must move to its parent session, because the subagent is not in a turn."""
        return not _find_subagent(mailbox, self._children).active

    def run(self, mailbox: str) -> None:
        """Move a subagent's unread mail to its parent session's mailbox, unless the subagent has started another turn.

        *Durability*: the mail is on disk in the parent's mailbox when this returns.
        *Errors*: SotbusError; the next :meth:`retry` hands over the rest.
        """
        with self._mutexes[hash(mailbox) % MUTEXES]:
            child = _find_subagent(mailbox, self._children)
            if child.active:
                return
            self.waiting.add(mailbox)
            seen = reader.look_at(self._client, mailbox, _ignore)
            if seen.has_lines:
                for block in seen.new_blocks():
                    self._file(child, mailbox, block)
                self.version += 1
                reader.advance(self._client, mailbox, seen)
            self.waiting.discard(mailbox)

    def retry(self) -> None:
        """Move to the parent sessions the subagent mail that is still due to be moved.

        This covers the mailboxes in ``waiting``, and those of subagents whose session ended during their turn. Such
        turns are ended first.

        *Errors*: SotbusError, the first one, after all were tried.
        """
        ended = {f"{child.parent}/{child.agent_id}" for child in self._children.end_lost()}
        errors = []
        for mailbox in sorted(ended | self.waiting):
            try:
                with TaskStep(f"mail of {mailbox}"):
                    self.run(mailbox)
            except SotbusError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def find(self) -> None:
        """Add each subagent mailbox that has unread mail to ``waiting``, for the next :meth:`retry`.

        Call this at start-up.

        *Errors*: OSError.
        """
        for stem in _stems(self._folder):
            try:
                seen = reader.look_at(self._client, stem, _ignore)
            except SotbusError:
                continue  # the error is reported when the mailbox is read
            mailbox = StoredMessage.parse_or_empty(seen.last).to if seen.has_lines else ""
            if "/" in mailbox:
                self.waiting.add(mailbox)

    def remove_old(self, before: float) -> None:
        """Remove the subagent mailboxes that have no unread mail and were last written before the time ``before``.

        :param before: in seconds since the epoch. It must be earlier than the oldest message IDs that the store keeps
            for recognising retries, because the mailboxes of those messages are still needed.

        *Errors*: OSError.
        """
        folder = self._folder
        for stem in _stems(folder):
            with suppress(OSError), ExitStack() as held:  # after an error, the mailbox stays until the next call
                if os.stat(folder.inbox(stem)).st_mtime < before:
                    found = removal.examine(folder, stem, folder.own_manager, held)
                    if found.written_at < before and not (found.unread or found.problem):
                        removal.remove(folder, [found])

    def _file(self, child: Child, mailbox: str, lines: bytes) -> None:
        """Write complete lines from a subagent's mailbox to its parent session's mailbox.

        *Errors*: SotbusError; some of the lines may already have been written.
        """
        target, parent = self._target, str(child.parent)
        queue = FilingQueue()
        several = []
        for line in lines[:-1].split(b"\n"):
            stored = StoredMessage.parse(line)
            if stored is not None:
                filing = _filing(child, stored, moved_id(mailbox, line))
                key = (target.folder.root, parent)
                several.append(WaitingFiling(filing, key, stored.ts, elapsed_s() + BOUND_S))
                queue.put(several[-1])
        while len(queue):
            GroupCommit(target, parent, queue, waits=True).run()
            for queued in several:
                if queued.error is not None and not isinstance(
                    queued.error, Conflict
                ):  # a Conflict means that a sender chose this ID for another message
                    queued.check()


def _stems(folder: Folder) -> list[str]:
    """Return the names of a folder's mailbox files without ``.jsonl``. *Errors*: OSError.

    Each name can be used as a mailbox key, as in ``folder.inbox(name)``.
    """
    return [name.removesuffix(".jsonl") for name in os.listdir(folder.root) if name.endswith(".jsonl")]


def _find_subagent(mailbox: str, children: Children) -> Child:
    """Return the subagent that owns a mailbox. If it is no longer registered, return an unnamed, idle placeholder."""
    recipient = parse(mailbox).recipient
    assert isinstance(recipient, Subagent)
    return children.find(recipient.parent, recipient.child) or Child(recipient.parent, "", recipient.child)


def _filing(child: Child, stored: StoredMessage, message_id: str) -> Filing:
    """Readdress a subagent's message to its parent."""
    more = stored.copy_fields(without=("id", "via"))
    more.setdefault("thread", stored.filing_id or message_id)
    text = for_parent(stored.text, subagent_header(child))
    return Filing(stored.sender, str(child.parent), stored.repo, text, message_id=message_id, via=stored.via, more=more)


def _ignore(_: str) -> None:
    """Discard a warning from reading a mailbox, since there is no user to show it to."""
