"""The pipeline's decision to hold a message for an unreachable node (docs/adr/0019-held-mail.md).

:mod:`sotbus.supervision.held.courier` sends or returns the message later.
"""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.links.outages import is_relay_failure, is_unreachable
from sotbus.links.remote import describe
from sotbus.links.status import link_remedy
from sotbus.machine.text import counted
from sotbus.machine.threads import run_in_thread
from sotbus.protocols import NotSentError
from sotbus.state.messages.held_table import NO_ATTEMPT, Attempt, HeldRecord, ReturnRecord
from sotbus.state.messages.lines import id_on_links
from sotbus.wire import subcodes
from sotbus.wire.address import Address, parse_target
from sotbus.wire.deadline import UNTIL, Moment
from sotbus.wire.message import HELD_FOR
from sotbus.wire.results import RETURNED, HeldSummary, LinkStatus, PeerStatus

if TYPE_CHECKING:
    from sotbus.links.remote import Remote
    from sotbus.links.routing import Router
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Dispatch, Outgoing

Status = TypeVar("Status", LinkStatus, PeerStatus)

THREADS = 32
"""Maximum number of threads that store held messages. Concurrent threads share one commit."""

STILL_HELD_S = 150.0
"""Seconds after another node's last attempt for which its mail counts as held. Nodes try at least once a minute."""

NEEDS_PERSON = "the user must log in again or repair the link ('sotbus held' says how)"
"""The words for a link that will not return by itself. The transport's own remedy may quote the other box."""


class HoldFull(SotbusError):
    """This node already holds as much mail for a peer as it may; nothing was sent."""

    code = "hold_full"


@dataclass(eq=False)
class HeldQueue:
    """The summary of the mail that waits for one node. The messages themselves are only in the store.

    :param peer: the peer that the mail goes to. ``node`` is that peer, or a node behind it.
    :param addresses: the number of messages for each address.
    :param blocked: the addresses that cannot take mail for now, although their node answers. Other mail passes theirs.
    :param since: when the first message was written, in seconds since the epoch.
    :param why: the last reason for which a message could not be delivered.
    :param changed: set when it is worth trying again.
    :param lock: held while a message is being sent or returned, so that it has only one end.
    :param returns: the number of messages that were returned or changed. Those read before it rose may be outdated.
    """

    peer: str
    node: str
    addresses: Counter[str] = field(default_factory=Counter)
    blocked: set[str] = field(default_factory=set)
    size: int = 0
    since: float = 0.0
    why: str = ""
    changed: trio.Event = field(default_factory=trio.Event)
    lock: trio.Lock = field(default_factory=trio.Lock)
    returns: int = 0

    def add(self, address: str, count: int, size: int, at: float) -> None:
        self.since = min(self.since, at) if self.addresses else at
        self.addresses[address] += count
        self.size += size

    def remove(self, record: HeldRecord) -> None:
        self.size -= record.size
        self.addresses[record.address] -= 1
        if not self.addresses[record.address]:
            del self.addresses[record.address]
            self.blocked.discard(record.address)

    def is_ahead_of(self, address: str) -> bool:
        """Check whether a new message to an address must wait for this queue."""
        return address in self.addresses or len(self.addresses) > len(self.blocked)


class HeldMail:
    """The sender of messages that may be held, and the summary of those that are. Trio thread only.

    :param max_count: the most messages that may wait for one peer, including those for nodes behind it.
    :param max_bytes: their maximum size together.

    ``added`` is set when a queue is added to ``queues``.
    """

    def __init__(self, router: Router, remote: Remote, receipts: Receipts, max_count: int, max_bytes: int) -> None:
        self.queues: list[HeldQueue] = []
        self.added = trio.Event()
        self._router = router
        self._remote = remote
        self._table = receipts.held
        self._crossings = receipts.crossings
        self._max_count = max_count
        self._max_bytes = max_bytes
        self._threads = trio.CapacityLimiter(THREADS)
        self._not_forwarded: dict[tuple[str, str], float] = {}  # by the next peer and the sender's node

    def restore(self, totals: list[tuple[str, str, str, int, int, float]]) -> None:
        """Take up the mail that an earlier run held, given the result of :meth:`HeldTable.totals`."""
        queues: dict[tuple[str, str], HeldQueue] = {}
        for peer, node, address, count, size, at in totals:
            queues.setdefault((peer, node), HeldQueue(peer, node)).add(address, count, size, at)
        self.queues += queues.values()

    def summary(self, peer: str) -> HeldSummary | None:
        """Describe the mail that waits for a peer and for the nodes behind it, or return None if there is none."""
        if not (queues := [queue for queue in self.queues if queue.peer == peer and queue.addresses]):
            return None
        oldest = min(queues, key=lambda queue: queue.since)
        return HeldSummary(
            count=sum(queue.addresses.total() for queue in queues),
            bytes=sum(queue.size for queue in queues),
            oldest_s=max(0, round(time.time() - oldest.since)),
            why=oldest.why,
        )

    def add_to(self, status: Status) -> Status:
        """Add the field ``held`` to a peer's status if mail waits for it, and return the status."""
        if (held := self.summary(status.node)) is not None:
            status["held"] = held
        return status

    def newest_number(self, queue: HeldQueue) -> int:
        """Return the number of a queue's last message. This blocks. *Errors*: StoreError."""
        return self._table.newest_number(queue.peer, queue.node)

    def held_elsewhere(self) -> list[tuple[str, str]]:
        """Return each peer to which this node cannot forward another node's held mail, together with that node."""
        since = trio.current_time() - STILL_HELD_S
        self._not_forwarded = {key: at for key, at in self._not_forwarded.items() if at > since}
        return sorted(self._not_forwarded)

    def hold_s(self, peer: str) -> float:
        """Return for how many seconds mail that cannot reach a peer is held; 0 if it is not."""
        entry = self._router.links.federated.get(peer)
        return entry.hold_s if entry is not None else 0.0

    def remedy(self, peer: str) -> str:
        """Return what the person must do before mail for a peer can leave, or ``""`` if waiting may be enough."""
        return link_remedy(self._router.links, peer)

    def _promise(self, new: Outgoing, peer: str) -> str:
        if new.wait_s:  # the asker is told the rest when its wait ends
            return NEEDS_PERSON if self.remedy(peer) else "the question waits for it"
        when = f"{NEEDS_PERSON}; it will be delivered then" if self.remedy(peer) else "it will be delivered later"
        return f"{when}, or you will get a notice. Do not send it again"

    async def send(self, new: Outgoing, sent: Dispatch, *, is_repeat: bool) -> Dispatch:
        """Send a message to another node, or hold it if it may be held and must wait.

        :param is_repeat: the sender has sent this message before.

        *Durability*: a held message is synced when this returns.
        *Errors*: those of :meth:`Remote.send`; :class:`HoldFull`; StoreError; Refused for a returned message.
        """
        if new.hop.peer and HELD_FOR in new.fields and "notice" not in new.fields:
            return await self._forward_held(new, sent)
        attempt, earlier = None, None
        if is_repeat and not new.hop.peer:
            link_id = id_on_links(sent.message_id, new.sender.node)
            state, earlier = await run_in_thread(partial(self._look_up, link_id), self._threads)
            if isinstance(state, HeldRecord):
                until = Moment.read(new.fields.get(UNTIL))
                if earlier is not None and until is not None:  # its asker waits again
                    await self.set_deadline(earlier, until, new.deadline)
                return sent._replace(mailbox="", waits=f"it is already held; {self._promise(new, sent.node)}")
            if isinstance(state, ReturnRecord):
                raise Refused(f"this message was returned ({state.reason}): {state.detail}", RETURNED)
            if earlier is not None:  # the elapsed time of that attempt is not known
                attempt = Attempt(earlier.at, float("inf"))
        if not self._may_hold(new, sent) or (earlier is not None and earlier.filed):
            return await self._remote.send(new, sent)
        node = sent.address.rpartition("@")[2]
        began = Attempt.now()
        if (queue := self._queue(sent.node, node)) is not None and queue.is_ahead_of(sent.address):
            why = f"it follows {counted(queue.addresses.total(), 'message')} held for {node}"
            return await self._hold(new, sent, attempt, why, began.at)
        new = replace(new, is_first=not new.is_repeatable)
        try:
            return await self._remote.send(new, sent, once=True)
        except SotbusError as error:
            # An inbox is never down, so its former node has failed to pass the message on.
            has_moved = error.code == NotSentError.code and sent.address == self._router.full_inbox_address()
            if not (has_moved or is_unreachable(error, sent.node, node)):
                raise
            failure = error
        why = f"{node} did not answer" if failure.outcome_unknown else f"{node} is unreachable"
        if failure.subcode == subcodes.INBOX_AWAY or not is_unreachable(failure, sent.node, node):
            why = f"{node} cannot reach the inbox"
        elif is_relay_failure(failure, sent.node, node) and not failure.outcome_unknown:
            why = f"{failure.raised_by} cannot pass it on"
        elif node != sent.node and isinstance(failure, NotSentError):
            why = f"{node} is not a known box, and {sent.node}, which may know it, is unreachable"
            if self._router.nodes.spokes.on_host(node):
                why = f"{node} is reached through {sent.node}, which is unreachable"
        try:
            return await self._hold(new, sent, attempt or (began if failure.outcome_unknown else None), why, began.at)
        except SotbusError as error:
            if failure.outcome_unknown:
                raise failure from error
            raise

    async def set_deadline(self, crossing: Crossing, until: Moment, deadline: float) -> None:
        """Change when a question's wait ends, if it is held. An attempt in progress is awaited until ``deadline``.

        *Durability*: synced when this returns.
        *Errors*: StoreError.
        """
        queue = None if crossing.filed else self._queue(crossing.peer, crossing.node)
        if queue is None:
            return
        with trio.CancelScope(shield=True):
            await run_in_thread(partial(self._table.set_deadline, crossing.link_id, until), self._threads)
        queue.returns += 1
        with trio.move_on_at(deadline):
            async with queue.lock:
                pass

    async def _forward_held(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Forward a message that its sender's node holds. Only this node can tell why it still waits."""
        key = sent.node, new.sender.node
        try:
            forwarded = await self._remote.send(new, sent)
        except SotbusError as error:
            if is_unreachable(error, sent.node, sent.node):
                self._not_forwarded[key] = trio.current_time()
            raise
        self._not_forwarded.pop(key, None)
        return forwarded

    def _look_up(self, link_id: str) -> tuple[HeldRecord | ReturnRecord | None, Crossing | None]:
        return self._table.state(link_id), self._crossings.on_link(link_id)

    def _may_hold(self, new: Outgoing, sent: Dispatch) -> bool:
        """Check whether a message may be held. It must name its node, as a reply and the person's inbox do."""
        if not (new.may_hold and self.hold_s(sent.node)):
            return False
        if new.replied_to is not None:
            return True
        target = self._router.recipients.person.expand(parse_target(new.to))
        return isinstance(target, Address) and bool(target.node)

    def _queue(self, peer: str, node: str) -> HeldQueue | None:
        """Return the queue for a node. Behind a peer, the spellings of one node's name share one."""
        for queue in self.queues:
            is_behind = peer not in (node, queue.node) and self._router.nodes.spokes.is_same(node, queue.node)
            if queue.peer == peer and (queue.node == node or is_behind):
                return queue
        return None

    def _has_room(self, peer: str, node: str, size: int) -> bool:
        """Check the limits. Behind the hub, mail for colleagues is counted apart, so it cannot crowd out one's own."""
        spokes = self._router.nodes.spokes

        def is_colleagues(node: str) -> bool:
            return peer == spokes.hub and node != peer and "." in node and not spokes.is_own(node)

        queues = [queue for queue in self.queues if queue.peer == peer]
        queues = [queue for queue in queues if is_colleagues(queue.node) == is_colleagues(node)]
        count = sum(queue.addresses.total() for queue in queues)
        return count < self._max_count and size + sum(queue.size for queue in queues) <= self._max_bytes

    async def _hold(self, new: Outgoing, sent: Dispatch, attempt: Attempt | None, why: str, at: float) -> Dispatch:
        peer, node = sent.node, sent.address.rpartition("@")[2]
        crossing, line = describe(new, sent, id_on_links(sent.message_id, new.sender.node), node, at)
        if not self._has_room(peer, node, len(line)):
            raise HoldFull(
                f"{why}, and no more mail can be held for {peer} (limit: {self._max_count} messages or "
                f"{self._max_bytes} bytes); nothing was sent",
                hint="run 'sotbus held' to list or cancel what waits",
            )
        if (queue := self._queue(peer, node)) is None:
            self.queues.append(queue := HeldQueue(peer, node, why=why))
            self.added.set()
        until = crossing.at + self.hold_s(peer)
        if isinstance(expires := new.fields.get("exp"), str):
            until = min(until, datetime.fromisoformat(expires).timestamp())
        got = new.replied_to.mailbox if new.replied_to else ""
        place = (crossing.link_id, peer, queue.node, sent.address, got)
        record = HeldRecord(0, *place, len(line), crossing.at, until, *(attempt or NO_ATTEMPT))
        queue.add(sent.address, 1, record.size, record.at)  # first, so that no later message overtakes it
        try:
            with trio.CancelScope(shield=True):  # the summary must agree with the store
                await run_in_thread(partial(self._table.add, record, crossing, line), self._threads)
        except SotbusError:
            queue.remove(record)
            raise
        finally:
            queue.changed.set()
        return sent._replace(mailbox="", waits=f"{why}; {self._promise(new, peer)}")
