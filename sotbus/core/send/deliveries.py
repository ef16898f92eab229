"""Delivery of a message whose destination is known.

It goes to a local mailbox or to another node. A reply whose recipient has no mailbox goes to the store.
"""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import trio

from sotbus.core.send import mailbox_check
from sotbus.errors import NoThread, Refused, SotbusError
from sotbus.folder.folder import Folder
from sotbus.links.hub_filing import file_by_hub
from sotbus.links.remote import Remote
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.faults import Fault
from sotbus.plugin.folder_delivery import NODE_WRITER, FolderDelivery
from sotbus.plugin.guards import GuardedDelivery
from sotbus.protocols import Destination
from sotbus.state.filing.unread_limit import Quota
from sotbus.state.messages.receipts import MAX_KEPT
from sotbus.state.values import ANONYMOUS
from sotbus.wire import message
from sotbus.wire.resolve.local import HANDLE, HERE, SUBAGENT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterable, Mapping

    from sotbus.links.links import Links
    from sotbus.protocols import Delivery, Filing, Receipt
    from sotbus.state.filing.writer import FolderWriter
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.hand_over import HandOver
    from sotbus.state.values import Dispatch, Outgoing

THREADS = 4
"""Maximum number of threads that store replies or move a subagent's unread mail to its parent session."""

LOOK_S = 0.5
"""The longest time that a send waits for the check that a plugin has put its message into the mailbox, in seconds."""

LOST = "deliver loses mail"
"""The topic of that check's faults."""

SAMPLE_HANDLE = "anybody"
"""A handle with which to ask a plugin whether it delivers on this node."""


class FolderPlugin(NamedTuple):
    """A delivery plugin that may write to the inboxes of the node's comm folder.

    :param plain: its :class:`FolderDelivery`, if that overrides neither ``reaches`` nor ``deliver``. The node then
        writes the message itself. It must call any other plugin and wait for it, because that may have more to do after
        the message is on disk.
    """

    name: str
    delivery: Delivery
    plain: FolderDelivery | None


class Deliveries:
    """The pipeline's delivery stage, which passes a message to the right writer, plugin or link.

    :param writers: the node's mailbox writers, by kind of recipient. The writer for handles is used through a delivery
        plugin. Those for session IDs, services and subagents are called directly.
    """

    def __init__(
        self, node: str, links: Links, writers: Mapping[str, FolderWriter], receipts: Receipts, hand_over: HandOver
    ) -> None:
        self._node = node
        self._links = links
        self.remote = Remote(links, receipts)
        self._writers = writers
        self._receipts = receipts
        self._hand_over = hand_over
        self._threads = trio.CapacityLimiter(THREADS)
        self._looks = trio.CapacityLimiter(THREADS)  # not shared, since the comm folder may hang
        self._root = writers[HANDLE].target.folder.root
        self._plugins = list(_for_folder(links.deliveries, self._root, node))

    def find_unused(self, handles: Iterable[str]) -> dict[str, str]:
        """Find the plugins that would deliver mail for handles, but get none because an earlier plugin takes it.

        Return the earlier plugin's name by the name of each. A plugin that also reaches a peer is in use.

        :param handles: handles of this node, since a plugin may deliver only for some.
        """
        mailboxes = [SAMPLE_HANDLE, *handles]
        unused = {}
        for plugin in self._plugins[1:]:
            if plugin.plain is not None or self._reaches_a_peer(plugin.delivery, mailboxes):
                continue
            offered = [Destination(self._node, mailbox) for mailbox in mailboxes]
            wanted = filter(plugin.delivery.reaches, offered)
            takers = [self._choose(destination) for destination in wanted]
            if takers and takers[0] is not None and plugin not in takers:
                unused[plugin.name] = takers[0].name
        return unused

    def _reaches_a_peer(self, delivery: Delivery, mailboxes: list[str]) -> bool:
        destinations = product(self._links.peers, mailboxes)
        return any(delivery.reaches(Destination(peer, mailbox)) for peer, mailbox in destinations)

    def _choose(self, destination: Destination) -> FolderPlugin | None:
        """Return the first plugin that delivers to a handle of this node, if any does."""
        for plugin in self._plugins:
            if plugin.plain is not None or plugin.delivery.reaches(destination):
                return plugin
        return None

    async def deliver(self, new: Outgoing, sent: Dispatch, quota: Quota) -> Dispatch:
        """Deliver a message. Once it is on disk, return ``sent`` with what the delivery has found out.

        :param quota: the part of the mailbox's limit on unread mail that the message may use.

        *Errors*: SotbusError: not filed, unless ``outcome_unknown``.
        """
        bound_s = max(0.0, new.deadline - trio.current_time())
        if sent.node != HERE:
            return await self._to_other_box(new, sent)
        if sent.kind == HANDLE:
            await self._to_folder(new.filing(sent, self._node), not sent.waits, bound_s, quota)
        elif sent.kind == ANONYMOUS:
            return await self._to_anonymous(new, sent)
        elif sent.kind == SUBAGENT:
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
        await self._writers[SUBAGENT].write(filing, bound_s, quota=quota)
        if self._hand_over.is_due(filing.to):  # its turn has ended meanwhile
            with suppress(SotbusError):  # the message is filed, and handed over later
                await run_in_thread(partial(self._hand_over.run, filing.to), self._threads)

    def _to_folder(self, filing: Filing, live: bool, bound_s: float, quota: Quota) -> Awaitable[object]:
        """Write a message to a handle's mailbox, using the first delivery plugin that can deliver to that handle.

        If no plugin can, the node's own writer is used.
        """
        writer = self._writers[HANDLE]
        plugin = self._choose(Destination(self._node, filing.to, live))
        if plugin is None:  # a plugin may provide only the lock manager
            return writer.write(filing, bound_s, quota=quota)
        if plugin.plain is not None:
            return writer.write(filing, bound_s, plugin.plain.manager, quota=quota)
        return self._lending(writer, plugin.delivery, filing, bound_s, quota)

    async def _lending(
        self, writer: FolderWriter, delivery: Delivery, filing: Filing, bound_s: float, quota: Quota
    ) -> None:
        """Call a delivery plugin's ``deliver`` method, and lend the plugin the node's mailbox writer.

        During the call, the plugin can get the writer from the context variable ``NODE_WRITER``. Its messages are then
        written in batches with the node's other mail. If it does not use the writer, the mailbox is checked afterwards.
        """
        deadline, since, is_written = trio.current_time() + bound_s, message.stamp(), False

        def write(*arguments: Any, **named: Any) -> Awaitable[Receipt]:
            nonlocal is_written
            is_written = True
            return writer.write(*arguments, quota=quota, **named)

        lent = NODE_WRITER.set((self._root, write))
        try:
            await delivery.deliver(filing, bound_s)
        finally:
            NODE_WRITER.reset(lent)
        if not isinstance(delivery, GuardedDelivery):
            return
        path = writer.target.folder.inbox(filing.to)
        look = partial(mailbox_check.is_missing, path, filing, since)
        with trio.move_on_at(min(deadline, trio.current_time() + LOOK_S)), suppress(NoThread):
            if is_written or not await run_in_thread(look, self._looks):
                delivery.faults.end(delivery.plugin, LOST, filing.to)
            else:
                problem = mailbox_check.PROBLEM.format(handle=filing.to, path=path)
                fault = Fault.of(delivery.plugin, "deliver", problem, delivery.inner, mailbox_check.HINT)
                delivery.faults.add(fault, filing.to, LOST)

    async def keep(self, reply: Outgoing, message_id: str = "") -> bytes:
        """Store a reply with its thread, for a recipient without a mailbox.

        Return its line, or ``b""`` if the thread is full.

        :param message_id: the reply's ID. The default is a hash of the reply, so that a retry is not stored twice.
        """
        sender, to = reply.sender, reply.replied_to
        assert to is not None
        same = [sender.name, to.message_id, reply.id, reply.key, reply.text]
        message_id = message_id or hashlib.sha256(json.dumps(same).encode()).hexdigest()

        def store() -> bytes:
            more = {**reply.fields, message.TO_NAME: to.label or self._receipts.crossings.find_label(to.message_id)}
            ts = message.stamp()
            line = message.encode(sender.name, to.sender, sender.repo, reply.text, ts, message_id, more=more)[:-1]
            is_kept = self._receipts.keep(message_id, to.message_id, to.thread, line)
            return line if is_kept else b""

        return await run_in_thread(store, self._threads)


def _for_folder(deliveries: Mapping[str, Delivery], root: str, node: str) -> Iterable[FolderPlugin]:
    """Yield each delivery plugin that may write to the comm folder ``root``; skip those for links or other folders."""
    for name, delivery in deliveries.items():
        inner = getattr(delivery, "inner", delivery)
        folder = getattr(inner, "folder", None)
        if not hasattr(delivery, "ask") and not (isinstance(folder, Folder) and folder.root != root):
            is_plain = isinstance(inner, FolderDelivery) and inner.node == node
            is_plain &= all(
                _function(inner, method) is vars(FolderDelivery)[method] for method in ("reaches", "deliver")
            )
            yield FolderPlugin(name, delivery, cast("FolderDelivery", inner) if is_plain else None)


def _function(delivery: object, method: str) -> object:
    return getattr(getattr(delivery, method, None), "__func__", None)
