"""Delivery of messages by appending them to the mailbox files in a comm folder, such as ``~/.sot-comm``.

:class:`FolderDelivery` has what every such delivery needs. The ``filesystem`` and ``nfs`` plugins subclass
:class:`StorageDelivery`, and add the way to append on their kind of mount.

A command that appends imports this module, so trio is imported only inside async methods.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Self

from sotbus.errors import FILE_HINT, BadRequest, FilingFailed, NoThread
from sotbus.folder.context import Context
from sotbus.folder.folder import Folder
from sotbus.folder.lock.gate import own_identity
from sotbus.folder.mailbox.inbox import Appender, Inbox
from sotbus.folder.registry import handles
from sotbus.folder.settings import NO_TOPOLOGY, Settings, Topology
from sotbus.machine.text import seconds
from sotbus.plugin.defaults import DefaultBox, DefaultFolder
from sotbus.protocols import BoxFacts, Destination, Filing, Inbound, LockManager, Receipt
from sotbus.wire import message
from sotbus.wire.kinds import SendOutcome

if TYPE_CHECKING:
    import trio

    from sotbus.machine.mounts import FileSystem

Write = Callable[[Filing, float, "FolderDelivery"], Awaitable[Receipt]]

DELIVERED = SendOutcome.DELIVERED.value

THREADS = 8
"""The default limit of the threads that wait on a folder's mount."""

NODE_WRITER: ContextVar[tuple[str, Write] | None] = ContextVar("node_writer", default=None)
"""The node's comm folder, and the function that queues a message for the next batch of its inbox.

The variable is set only while the node calls a delivery. It is a context variable so that it passes through a plugin's
wrapper, which knows only the ``Delivery`` protocol.
"""


def line_of(filing: Filing, ts: str) -> bytes:
    """Encode a message to be delivered as one line of an inbox file.

    *Errors*: BadRequest for invalid Unicode or an invalid message ID.
    """
    if filing.message_id is not None:
        message.check_message_id(filing.message_id)
    to = "" if filing.broadcast else filing.to
    try:
        return message.encode(
            filing.sender, to, filing.repo, filing.text, ts, filing.message_id, filing.via, filing.more
        )
    except UnicodeEncodeError as error:
        raise BadRequest(
            f"sender, repo or text is not valid Unicode: {error.reason}; nothing was filed", hint=FILE_HINT
        ) from error


class FolderDelivery:
    """A delivery that appends to the mailboxes of one comm folder (such as ``~/.sot-comm``), in a worker thread.

    Normally each call of :meth:`deliver` locks and syncs the mailbox separately. Inside the node that serves this
    folder, concurrent messages for a mailbox share one lock acquisition and one sync. That holds even if the node calls
    this class through a subclass or a wrapper.

    :param folder: the comm folder.
    :param node: the node that owns the mailboxes.
    :param manager: returns the lock manager with which to lock the mailbox for the next append. It raises if this
        process is not allowed to append. Several threads may call it at once.
    :param limiter: limits the threads that wait on this folder's mount; a new limiter by default.
    """

    def __init__(
        self,
        folder: Folder,
        node: str,
        manager: Callable[[], LockManager],
        limiter: trio.CapacityLimiter | None = None,
        max_text_bytes: int = message.MAX_TEXT_BYTES,
    ) -> None:
        self.folder = folder
        self.node = node
        self.manager = manager
        self._limiter = limiter
        self._max_text_bytes = max_text_bytes
        self._clock: Callable[[], float] = time.time
        self._notify: Callable[[str], object] = lambda _note: None
        self._lock_wait_s = math.inf

    @property
    def appender(self) -> StorageDelivery | None:
        """The delivery that opens, locks and appends for this one; None to leave that to a default plugin's."""
        return None

    @classmethod
    def of(cls, facts: BoxFacts, kind: str, topology: Topology = NO_TOPOLOGY) -> FolderDelivery | None:
        """Create a delivery into this machine's comm folder (``facts.comm_home``), if its mount is of the given kind.

        Return None if the folder is on another kind of mount, or does not exist yet.

        :param kind: the kind of mount, named by the way that files are locked on it, such as ``nfs4``. It matches if
            the ``identity`` string of the folder's lock manager starts with it.
        :param topology: says which machine owns the folder; ``facts.topology`` by default.
        """
        context = _find_context(facts, topology)
        return cls._in_context(context, facts.name) if _is_locked_as(context, kind) else None

    @classmethod
    def for_box(cls, facts: BoxFacts) -> Self:
        """Create a delivery into this machine's comm folder, on whichever mount that is."""
        return cls._in_context(_find_context(facts), facts.name)

    @classmethod
    def _in_context(cls, context: Context, node: str) -> Self:
        delivery = cls(context.folder, node, context.writer_gate.manager)
        delivery._max_text_bytes = context.settings.max_text_bytes
        delivery._lock_wait_s = context.settings.inbox_lock_wait_s
        delivery._clock = context.clock
        delivery._notify = context.notify
        return delivery

    def reaches(self, destination: Destination) -> bool:
        """Return whether the destination's node is ``self.node``, and its mailbox name is a valid handle."""
        return destination.node == self.node and handles.is_handle(destination.mailbox)

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        """Append a message to the recipient's inbox, and return after it is synced to disk.

        A message with an ID is appended only once. Delivering it again returns the same receipt, for as long as the
        first copy is in the inbox.

        *Errors*: BadHandle, BadRequest, TooLarge, Conflict (the ID belongs to another message) or FilingFailed. The
        message was then not stored, unless the error's ``outcome_unknown`` is set, in which case it may have been.
        *Cancellation*: an append that has started completes in its thread, and its receipt is still returned.
        """
        handles.check(filing.to)
        root, write = NODE_WRITER.get() or ("", None)
        if write is not None and root == self.folder.root:
            return await write(filing, deadline_s, self)  # the node has applied its own limits
        message.check_sender(filing.sender)
        message.check_text(filing.text, self._max_text_bytes)
        return await self._file_in_thread(filing, deadline_s)

    _plain_deliver = deliver
    """This class's own :meth:`deliver`, by which callers see whether a subclass has replaced it."""

    def file(self, filing: Filing, deadline_s: float) -> Receipt:
        """Append a valid message in the calling thread, as a command does.

        A command calls this instead of :meth:`deliver`, unless that is overridden. To see all mail, override that.
        """

        def note_cut(count: int) -> None:
            self._notify(f"note: cut {count} bytes of an unterminated line a dead writer left in @{filing.to}'s inbox")

        bound_s = min(deadline_s, self._lock_wait_s)
        line = line_of(filing, message.stamp(self._clock()))
        inbox = Inbox(self.folder, filing.to, self.manager(), note_cut, self.appender)
        if filing.message_id is None:
            inbox.append(line, bound_s)
        else:
            from sotbus.folder.mailbox.search import append_once

            append_once(inbox, filing.message_id, line, time.monotonic() + bound_s)
        return Receipt(DELIVERED, inbox.path)

    async def _file_in_thread(self, filing: Filing, deadline_s: float) -> Receipt:
        import trio

        from sotbus.machine.threads import run_in_thread

        deadline = time.monotonic() + deadline_s

        def work() -> Receipt:
            if not os.path.isdir(self.folder.inboxes):
                self.folder.ensure()
            return self.file(filing, max(0.0, deadline - time.monotonic()))

        self._limiter = self._limiter or trio.CapacityLimiter(THREADS)
        with trio.move_on_after(max(0.0, deadline_s)):  # cancels the wait for a thread, but not a running append
            try:
                return await run_in_thread(work, self._limiter, abandon_on_cancel=False)
            except NoThread as error:
                raise FilingFailed(f"{error} — nothing was appended", hint=error.hint) from error
        raise FilingFailed(
            f"no worker thread for {self.folder.root} was free within {seconds(deadline_s)} to append for "
            f"@{filing.to} — nothing was appended"
        )

    async def serve(self, inbound: Inbound) -> None:
        """Return immediately; a folder has no incoming requests."""
        import trio

        del inbound
        await trio.lowlevel.checkpoint()


class StorageDelivery(FolderDelivery, Appender):
    """A folder delivery that itself opens, locks and appends, in the way that one kind of mount needs.

    :meth:`deliver` and :meth:`file` end in :meth:`append`, for one message or for a batch.
    """

    @classmethod
    def for_mount(cls, facts: BoxFacts, kind: type[FileSystem]) -> Self:
        """Create the delivery for the mounts that are locked as this kind of file system is.

        It exists on any mount, because it may still suit other mailboxes, such as those in the node's state folder.
        """
        context = _find_context(facts)
        delivery = cls._in_context(context, facts.name)
        delivery.is_for_comm_folder = _is_locked_as(context, f"{kind.lock_name} ")
        return delivery

    @property
    def appender(self) -> StorageDelivery:
        return self


def _find_context(facts: BoxFacts, topology: Topology = NO_TOPOLOGY) -> Context:
    """Return the caller's context, or make one if a plugin asks for another folder or topology."""
    folder = DefaultFolder(facts.comm_home)
    topology = facts.topology if topology is NO_TOPOLOGY else topology
    own = facts.context
    if own is not None and own.folder.root == folder.root and own.topology is topology:
        return own
    box = DefaultBox.here(os.environ, facts.machine_id)
    box.lock_managers = facts.lock_managers
    settings = Settings(inbox_lock_wait_s=math.inf)  # only the deadline of each call limits its wait
    return Context(folder, box, os.environ, settings, notify=lambda _note: None, topology=topology)


def _is_locked_as(context: Context, kind: str) -> bool:
    identity = own_identity(context.folder, context.box)
    return identity is not None and identity.startswith(kind)
