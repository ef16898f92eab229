"""The delivery of a message whose destination is known.

- Mail for a handle goes to the first plugin's delivery (the hook ``sotbus_delivery``) that reaches it. The ``deliver``
  of ``filesystem`` and ``nfs`` (see :mod:`sotbus.plugin.folder_delivery`) queues the message in the node's writer. A
  worker thread then passes all that waits for the inbox to the plugin's ``append``, which takes the lock of
  ``sotbus_lock_manager``, writes and syncs. If the delivery only wraps, or none reaches the handle, the ``append`` of
  whichever of those two suits the mount does that.
- Mail for an ID, a service or a subagent goes straight into the queue of a mailbox in the node's state folder. It ends
  in the ``append`` of ``filesystem`` too.
- Mail for another node goes over a link, which is a plugin's transport.
- A reply whose recipient has no mailbox goes to the store.
"""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from functools import partial
from itertools import product
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.folder.folder import Folder
from sotbus.links.hub_filing import file_by_hub
from sotbus.links.remote import Remote
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.folder_delivery import NODE_WRITER
from sotbus.plugin.guards import GuardedDelivery, has_plain_deliver
from sotbus.protocols import Destination
from sotbus.state.filing.unread_limit import Quota
from sotbus.state.messages.receipts import MAX_KEPT
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message_fields import pick_repeated
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sotbus.links.links import Links
    from sotbus.protocols import Delivery, Filing
    from sotbus.state.filing.writer import FolderWriter
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.hand_over import HandOver
    from sotbus.state.values import Dispatch, Outgoing

THREADS = 4
"""Maximum number of threads that store replies or move a subagent's unread mail to its parent session."""

SAMPLE_HANDLE = "anybody"
"""A handle with which to ask a plugin whether it delivers on this node."""


class Deliveries:
    """The pipeline's delivery stage, which passes a message to the right writer, plugin or link.

    :param writers: the node's mailbox writers, by kind of recipient. Each collects the messages for a mailbox into
        batches, which share one lock and one sync.
    """

    def __init__(
        self,
        node: str,
        links: Links,
        writers: Mapping[RecipientKind, FolderWriter],
        receipts: Receipts,
        hand_over: HandOver,
    ) -> None:
        self._node = node
        self._links = links
        self.remote = Remote(links, receipts)
        self._writers = writers
        self._receipts = receipts
        self._hand_over = hand_over
        self._threads = trio.CapacityLimiter(THREADS)
        self._root = writers[RecipientKind.HANDLE].target.folder.root
        self._plugins = {name: plugin for name, plugin in links.deliveries.items() if _may_write(plugin, self._root)}

    def find_unused(self, handles: Iterable[str]) -> dict[str, str]:
        """Find the plugins that would deliver mail for handles, but get none because an earlier plugin takes it.

        Return the earlier plugin's name by the name of each. A plugin that also reaches a peer is in use.

        :param handles: handles of this node, since a plugin may deliver only for some.
        """
        mailboxes = [SAMPLE_HANDLE, *handles]
        unused = {}
        for name, plugin in self._plugins.items():
            if _only_appends(plugin) or self._reaches_a_peer(plugin, mailboxes):
                continue
            offered = [Destination(self._node, mailbox) for mailbox in mailboxes]
            takers = [self._choose(destination) for destination in offered if plugin.reaches(destination)]
            if takers and takers[0] is not None and name not in takers:
                unused[name] = takers[0]
        return unused

    def _reaches_a_peer(self, delivery: Delivery, mailboxes: list[str]) -> bool:
        destinations = product(self._links.peers, mailboxes)
        return any(delivery.reaches(Destination(peer, mailbox)) for peer, mailbox in destinations)

    def _choose(self, destination: Destination) -> str | None:
        """Return the name of the first plugin that delivers to a handle of this node, if any does."""
        for name, plugin in self._plugins.items():
            if plugin.reaches(destination):
                return name
        return None

    async def deliver(self, new: Outgoing, sent: Dispatch, quota: Quota) -> Dispatch:
        """Deliver a message. Once it is on disk, return ``sent`` with what the delivery has found out.

        :param quota: the part of the mailbox's limit on unread mail that the message may use.

        *Errors*: SotbusError: not filed, unless ``outcome_unknown``.
        """
        bound_s = max(0.0, new.deadline - trio.current_time())
        if sent.node != HERE:
            return await self._to_other_box(new, sent)
        if sent.kind == RecipientKind.HANDLE:
            await self._to_handle(new.filing(sent, self._node), bound_s, quota, is_live=not sent.waits)
        elif sent.kind == RecipientKind.ANONYMOUS:
            return await self._to_anonymous(new, sent)
        elif sent.kind == RecipientKind.SUBAGENT:
            await self._to_subagent(new.filing(sent), bound_s, quota)
        elif "re" in new.fields:
            return await self._write_reply(new, sent, bound_s, quota)
        else:
            await self._writers[sent.kind].write(new.filing(sent), bound_s, quota=quota)
        return sent

    async def _to_other_box(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        if sent.is_filed_by_hub and await file_by_hub(self._links, new, sent):
            return sent
        return await self.remote.file(new, sent)

    async def _write_reply(self, reply: Outgoing, sent: Dispatch, bound_s: float, quota: Quota) -> Dispatch:
        """File a reply for a session or service. The result has its line, so a waiting asker need not read it back."""
        written: list[bytes] = []
        await self._writers[sent.kind].write(reply.filing(sent), bound_s, on_written=written.append, quota=quota)
        if not written:  # an earlier attempt wrote it
            return sent
        return sent._replace(reply_line=written[0].removesuffix(b"\n"))

    async def _to_anonymous(self, reply: Outgoing, sent: Dispatch) -> Dispatch:
        line = await self.keep(reply, sent.message_id)
        if not line:
            raise Refused(
                f"the thread has reached its limit of {MAX_KEPT} stored replies; nothing was sent", "mailbox_full"
            )
        return sent._replace(reply_line=line)

    async def _to_subagent(self, filing: Filing, bound_s: float, quota: Quota) -> None:
        await self._writers[RecipientKind.SUBAGENT].write(filing, bound_s, quota=quota)
        if self._hand_over.is_due(filing.to):  # its turn has ended meanwhile
            with suppress(SotbusError):  # the message is filed, and handed over later
                await run_in_thread(partial(self._hand_over.run, filing.to), self._threads)

    async def _to_handle(self, filing: Filing, bound_s: float, quota: Quota, *, is_live: bool) -> None:
        """Pass a message to the first plugin's delivery that reaches its handle.

        During the call, ``NODE_WRITER`` gives the delivery the node's writer, even if another plugin wraps it.
        """
        write = partial(self._writers[RecipientKind.HANDLE].write, quota=quota)
        name = self._choose(Destination(self._node, filing.to, is_live))
        if name is None:  # an unknown kind of mount; a default plugin's delivery still appends the batch
            await write(filing, bound_s)
            return
        lent = NODE_WRITER.set((self._root, write))
        try:
            await self._plugins[name].deliver(filing, bound_s)
        finally:
            NODE_WRITER.reset(lent)

    async def keep(self, reply: Outgoing, message_id: str = "") -> bytes:
        """Store a reply with its thread, for a recipient without a mailbox.

        Return its line, or ``b""`` if the thread is full.

        :param message_id: the reply's ID. The default is a hash of the reply, so that a retry is not stored twice.
        """
        sender, to = reply.sender, reply.replied_to
        assert to is not None
        same = [sender.name, to.message_id, reply.id, reply.key, reply.text, *pick_repeated(reply.fields).items()]
        message_id = message_id or hashlib.sha256(json.dumps(same).encode()).hexdigest()

        def store() -> bytes:
            more = {**reply.fields, message.TO_NAME: to.label or self._receipts.crossings.find_label(to.message_id)}
            ts = message.stamp()
            line = message.encode(sender.name, to.sender, sender.repo, reply.text, ts, message_id, more=more)[:-1]
            is_kept = self._receipts.keep(message_id, to.message_id, to.thread, line)
            return line if is_kept else b""

        return await run_in_thread(store, self._threads)


def _may_write(delivery: Delivery, root: str) -> bool:
    """Check whether a delivery may write to the comm folder ``root``. A link does not, nor one for another folder."""
    if hasattr(delivery, "ask"):
        return False
    folder = getattr(_unguarded(delivery), "folder", None)
    return not isinstance(folder, Folder) or folder.root == root


def _only_appends(delivery: Delivery) -> bool:
    """Check whether a delivery does nothing that any other folder delivery would not do."""
    return has_plain_deliver(_unguarded(delivery))


def _unguarded(delivery: Delivery) -> Delivery:
    return delivery.inner if isinstance(delivery, GuardedDelivery) else delivery
