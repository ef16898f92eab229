"""Delivery of messages by appending them to the mailbox files in a comm folder, such as ``~/.sot-comm``.

The ``filesystem`` and ``nfs`` plugins use this module, and other plugins may too.
"""

from __future__ import annotations

import os
import time
from contextvars import ContextVar

import trio

from sotbus.errors import FILE_HINT, BadRequest, FilingFailed, NoThread
from sotbus.folder.folder import Folder
from sotbus.folder.lock.gate import WriterGate
from sotbus.folder.lock.managers import inbox_lock_manager
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.folder.mailbox.search import append_once
from sotbus.folder.registry import handles
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.machine.box import Box
from sotbus.machine.text import seconds
from sotbus.machine.threads import run_in_thread
from sotbus.protocols import BoxFacts, Destination, Filing, Inbound, LockManager, Receipt
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

DELIVERED = "delivered"

NODE_WRITER: ContextVar[tuple[str, Callable[..., Awaitable[Receipt]]] | None] = ContextVar("node_writer", default=None)
"""The node's comm folder, and the function with which the node appends messages to its mailboxes in batches.

The variable is set only while the node calls a delivery.

It is a context variable so that it passes through a plugin's wrapper, which knows only the ``Delivery`` protocol.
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
        self._limiter = limiter or trio.CapacityLimiter(8)
        self._max_text_bytes = max_text_bytes

    @classmethod
    def of(cls, facts: BoxFacts, kind: str, topology: Topology = NO_TOPOLOGY) -> FolderDelivery | None:
        """Create a delivery into this machine's comm folder (``facts.comm_home``), if its mount is of the given kind.

        Return None if the folder is on another kind of mount, or does not exist yet.

        :param kind: the kind of mount, named by the way that files are locked on it, such as ``nfs4``. It matches if
            the ``identity`` string of the folder's lock manager starts with it.
        :param topology: says which machine owns the folder; ``facts.topology`` by default.
        """
        box = Box.here(os.environ, facts.machine_id)
        box.lock_managers = facts.lock_managers
        folder = Folder(facts.comm_home)
        manager = inbox_lock_manager(folder.inboxes, box)
        if manager is None or not manager.identity.startswith(kind):
            return None
        gate = WriterGate(folder, box, facts.topology if topology is NO_TOPOLOGY else topology)
        return cls(folder, facts.name, gate.manager)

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
        if (lent := NODE_WRITER.get()) is not None and lent[0] == self.folder.root:
            return await lent[1](filing, deadline_s, manager=self.manager)  # the node has applied its own limits
        message.check_sender(filing.sender)
        message.check_text(filing.text, self._max_text_bytes)
        deadline = time.monotonic() + deadline_s
        with trio.move_on_after(max(0.0, deadline_s)):  # cancels the wait for a thread, but not a running append
            try:
                await run_in_thread(lambda: self._append(filing, deadline), self._limiter, abandon_on_cancel=False)
            except NoThread as error:
                raise FilingFailed(f"{error} — nothing was appended", hint=error.hint) from error
            return Receipt(DELIVERED, self.folder.inbox(filing.to))
        raise FilingFailed(
            f"no worker thread for {self.folder.root} was free within {seconds(deadline_s)} to append for "
            f"@{filing.to} — nothing was appended"
        )

    def _append(self, filing: Filing, deadline: float) -> None:
        line = line_of(filing, message.stamp())
        if not os.path.isdir(self.folder.inboxes):
            self.folder.ensure()
        inbox = Inbox(self.folder, filing.to, self.manager())
        if filing.message_id is None:
            inbox.append(line, max(0.0, deadline - time.monotonic()))
        else:
            append_once(inbox, filing.message_id, line, deadline)

    async def serve(self, inbound: Inbound) -> None:
        """Return immediately; a folder has no incoming requests."""
        del inbound
        await trio.lowlevel.checkpoint()
