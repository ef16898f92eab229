"""The pipeline's decision to hold a message for an unreachable node (docs/adr/0019-held-mail.md).

:mod:`sotbus.supervision.held.courier` sends or returns the message later.
"""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, TypeVar

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.links.outages import is_relay_failure, is_unreachable
from sotbus.links.remote import describe
from sotbus.links.status import LinkReports
from sotbus.machine.text import counted
from sotbus.machine.threads import run_in_thread
from sotbus.protocols import NotSentError
from sotbus.state.messages.held_table import NO_ATTEMPT, Attempt, HeldRecord, ReturnRecord
from sotbus.state.messages.lines import id_on_links
from sotbus.wire import subcodes
from sotbus.wire.address import Address, parse, parse_target
from sotbus.wire.deadline import UNTIL, Moment
from sotbus.wire.message import HELD_FOR
from sotbus.wire.resolve.local import ANY_BOX
from sotbus.wire.results import RETURNED, HeldSummary, LinkStatus, PeerStatus

if TYPE_CHECKING:
    from sotbus.links.remote import Remote
    from sotbus.links.routing import Router
    from sotbus.state.messages.askers import AskedQuestion
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Dispatch, Outgoing
    from sotbus.wire.address import Target
    from sotbus.wire.results import ReceiptReport

Status = TypeVar("Status", LinkStatus, PeerStatus)

THREADS = 32
"""Maximum number of threads that store held messages. Concurrent threads share one commit."""

STILL_HELD_S = 150.0
"""Seconds after another node's last attempt for which its mail counts as held. Nodes try at least once a minute."""

ATTEMPT_S = 1.0
"""Seconds for which a question's new deadline waits for an attempt in progress, whose result decides its receipt."""

NEEDS_PERSON = "the user must log in again or repair the link ('sotbus held' says how)"
"""The words for a link that will not return by itself. The transport's own remedy may quote the other box."""


class HoldFull(SotbusError):
    """This node already holds as much mail for a peer as it may; nothing was sent."""

    code = "hold_full"


class HeldWithdrawal(NamedTuple):
    """The end of a wait that another node has yet to learn. It has been tried since ``since``, on trio's clock."""

    question: AskedQuestion
    crossing: Crossing
    since: float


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
    :param withdrawals: the withdrawals for that node, by message ID. They go before the mail.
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
    withdrawals: dict[str, HeldWithdrawal] = field(default_factory=dict)

    def has_work(self) -> bool:
        return bool(self.addresses or self.withdrawals)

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
        has_unblocked_mail = len(self.addresses) > len(self.blocked)
        return address in self.addresses or has_unblocked_mail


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
            queue = queues.setdefault((peer, node), HeldQueue(peer, node))
            queue.add(address, count=count, size=size, at=at)
        self.queues += queues.values()

    def summary(self, peer: str) -> HeldSummary | None:
        """Describe the mail that waits for a peer and for the nodes behind it, or return None if there is none."""
        queues = [queue for queue in self.queues if queue.peer == peer and queue.addresses]
        if not queues:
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
        held = self.summary(status.node)
        if held is not None:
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

    def remedies(self) -> dict[str, str]:
        """Return, by peer, what the person must do before its held mail can leave; ``""`` if waiting may be enough."""
        reports = LinkReports(self._router.links)
        return {queue.peer: reports.remedy(queue.peer) for queue in self.queues if queue.addresses}

    async def send(self, new: Outgoing, sent: Dispatch, *, is_repeat: bool, resolved: Target | None = None) -> Dispatch:
        """Send a message to another node, or hold it if it may be held and must wait.

        :param is_repeat: the sender has sent this message before.
        :param resolved: ``sent.address`` as a value, unless that was read from the store.

        *Durability*: a held message is synced when this returns.
        *Errors*: those of :meth:`Remote.send`; :class:`HoldFull`; StoreError; Refused for a returned message.
        """
        is_held_elsewhere = bool(new.hop.peer) and HELD_FOR in new.fields and "notice" not in new.fields
        if is_held_elsewhere:
            return await self._forward_held(new, sent)

        earlier = None
        if is_repeat and not new.hop.peer:
            link_id = id_on_links(sent.message_id, new.sender.node)
            state, earlier = await run_in_thread(partial(self._look_up, link_id), self._threads)
            if isinstance(state, HeldRecord):
                return await self._keep_holding(new, sent, earlier)
            if isinstance(state, ReturnRecord):
                raise Refused(f"this message was returned ({state.reason}): {state.detail}", RETURNED)

        was_filed = earlier is not None and earlier.filed
        if was_filed or not self._may_hold(new, sent):
            return await self._remote.send(new, sent)
        address = resolved if isinstance(resolved, Address) else parse(sent.address)
        return await self._send_or_hold(new, sent, address.node, earlier)

    async def _keep_holding(self, new: Outgoing, sent: Dispatch, earlier: Crossing | None) -> Dispatch:
        """Answer the repeat of a message that is still held. If it is a question, its asker waits again."""
        until = Moment.read(new.fields.get(UNTIL))
        if earlier is not None and until is not None:
            await self.set_deadline(earlier, until, new.deadline)
        return self._report_held(new, sent, "it is already held")

    async def _send_or_hold(self, new: Outgoing, sent: Dispatch, node: str, earlier: Crossing | None) -> Dispatch:
        """Send a message to ``node``. Hold it if that is unreachable, or if it would overtake held mail.

        :param earlier: the record of an earlier attempt, which may have filed the message.
        """
        began = Attempt.now()
        tried = None
        if earlier is not None:
            tried = Attempt(earlier.at, elapsed=float("inf"))  # the elapsed time of that attempt is not known

        queue = self._find_queue(sent.node, node)
        if queue is not None and queue.is_ahead_of(sent.address):
            why = f"it follows {counted(queue.addresses.total(), 'message')} held for {node}"
            return await self._hold(new, sent, node, why=why, at=began.at, tried=tried)

        new = replace(new, is_first=not new.is_repeatable)
        try:
            return await self._remote.send(new, sent, once=True)
        except SotbusError as error:
            if not self._is_worth_waiting(error, sent, node):
                raise
            failure = error

        if tried is None and failure.outcome_unknown:
            tried = began
        why = self._explain(failure, peer=sent.node, node=node)
        try:
            return await self._hold(new, sent, node, why=why, at=began.at, tried=tried)
        except SotbusError as error:
            if failure.outcome_unknown:
                raise failure from error
            raise

    def _is_worth_waiting(self, failure: SotbusError, sent: Dispatch, node: str) -> bool:
        """Check whether a failed send may succeed later."""
        # An inbox is never down, so its former node has failed to pass the message on.
        has_moved = failure.code == NotSentError.code and sent.address == self._router.full_inbox_address()
        return has_moved or is_unreachable(failure, sent.node, node)

    def _explain(self, failure: SotbusError, *, peer: str, node: str) -> str:
        """Say why a message must wait, given the failure to send it through ``peer`` to ``node``."""
        if failure.subcode == subcodes.INBOX_AWAY or not is_unreachable(failure, peer, node):
            return f"{node} cannot reach the inbox"
        if is_relay_failure(failure, peer, node) and not failure.outcome_unknown:
            return f"{failure.raised_by} cannot pass it on"
        if node != peer and isinstance(failure, NotSentError):
            if self._router.nodes.spokes.on_host(node):
                return f"{node} is reached through {peer}, which is unreachable"
            return f"{node} is not a known box, and {peer}, which may know it, is unreachable"
        if failure.outcome_unknown:
            return f"{node} did not answer"
        return f"{node} is unreachable"

    def _report_held(self, new: Outgoing, sent: Dispatch, why: str) -> Dispatch:
        """Return the result for a held message, which says why it waits and what will happen to it."""
        return sent._replace(mailbox="", waits=f"{why}; {self._promise(new, sent.node)}")

    def _promise(self, new: Outgoing, peer: str) -> str:
        needs_person = bool(LinkReports(self._router.links).remedy(peer))
        if new.wait_s:  # the asker is told the rest when its wait ends
            return NEEDS_PERSON if needs_person else "the question waits for it"
        when = f"{NEEDS_PERSON}; it will be delivered then" if needs_person else "it will be delivered later"
        return f"{when}, or you will get a notice. Do not send it again"

    async def set_deadline(self, crossing: Crossing, until: Moment, deadline: float) -> None:
        """Change when a question's wait ends, if it is held. An attempt in progress is awaited briefly.

        *Durability*: synced when this returns.
        *Errors*: StoreError.
        """
        if crossing.filed:
            return
        queue = self._find_queue(crossing.peer, crossing.node)
        if queue is None:
            return
        with trio.CancelScope(shield=True):
            await run_in_thread(partial(self._table.set_deadline, crossing.link_id, until), self._threads)
        queue.returns += 1
        with trio.move_on_at(min(deadline, trio.current_time() + ATTEMPT_S)):
            async with queue.lock:
                pass

    async def withdraw(self, crossing: Crossing, deadline: float) -> ReceiptReport:
        """Try once to withdraw a question that is held or was sent to another node, and return its receipt.

        *Errors*: StoreError.
        """
        await self.set_deadline(crossing, Moment.now(), deadline)
        return await self._remote.receipt(crossing, deadline, withdraw=True)

    def hold_withdrawal(self, question: AskedQuestion, crossing: Crossing) -> bool:
        """Queue a withdrawal that has failed, for the courier. Return False if no linked node may have its question."""
        linked = self._router.links.federated
        if crossing.peer != ANY_BOX:
            routes = [(crossing.peer, crossing)]
        elif crossing.filed:
            routes = [(crossing.node, crossing)]
        else:  # it was offered to all, and none has answered
            routes = [(peer, crossing._replace(node=peer)) for peer in linked]
        routes = [(peer, sent) for peer, sent in routes if peer in linked]
        for peer, sent in routes:
            queue = self._find_queue(peer, sent.node) or self._add_queue(peer, sent.node, why="")
            queue.withdrawals[question.message_id] = HeldWithdrawal(question, sent, trio.current_time())
            queue.changed.set()
        return bool(routes)

    async def _forward_held(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Forward a message that its sender's node holds. Only this node can tell why it still waits."""
        key = (sent.node, new.sender.node)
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
        if not new.may_hold or not self.hold_s(sent.node):
            return False
        if new.replied_to is not None:
            return True
        target = self._router.recipients.person.expand(parse_target(new.to))
        return isinstance(target, Address) and bool(target.node)

    def _find_queue(self, peer: str, node: str) -> HeldQueue | None:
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

        peers_queues = [queue for queue in self.queues if queue.peer == peer]
        counted_together = [queue for queue in peers_queues if is_colleagues(queue.node) == is_colleagues(node)]
        held_count = sum(queue.addresses.total() for queue in counted_together)
        held_bytes = sum(queue.size for queue in counted_together)
        return held_count < self._max_count and held_bytes + size <= self._max_bytes

    async def _hold(
        self, new: Outgoing, sent: Dispatch, node: str, *, why: str, at: float, tried: Attempt | None
    ) -> Dispatch:
        """Put a message into the queue for ``node``.

        :param at: when it was written, in seconds since the epoch.
        :param tried: the first attempt that may have filed it, if any.
        """
        peer = sent.node
        link_id = id_on_links(sent.message_id, new.sender.node)
        crossing, line = describe(new, sent, link_id=link_id, node=node, at=at)
        if not self._has_room(peer, node, len(line)):
            raise HoldFull(
                f"{why}, and no more mail can be held for {peer} (limit: {self._max_count} messages or "
                f"{self._max_bytes} bytes); nothing was sent",
                hint="run 'sotbus held' to list or cancel what waits",
            )
        queue = self._find_queue(peer, node) or self._add_queue(peer, node, why)
        queue.why = queue.why or why
        tried = tried or NO_ATTEMPT
        record = HeldRecord(
            number=0,  # the store assigns it
            link_id=link_id,
            peer=peer,
            node=queue.node,
            address=sent.address,
            got=new.replied_to.mailbox if new.replied_to else "",
            size=len(line),
            at=at,
            until=self._return_time(new, peer, at),
            tried_at=tried.at,
            tried_elapsed=tried.elapsed,
        )
        await self._store(queue, record, crossing, line)
        return self._report_held(new, sent, why)

    def _add_queue(self, peer: str, node: str, why: str) -> HeldQueue:
        queue = HeldQueue(peer, node, why=why)
        self.queues.append(queue)
        self.added.set()
        return queue

    def _return_time(self, new: Outgoing, peer: str, written_at: float) -> float:
        """Return when a held message goes back to its sender: after the peer's hold time, or when it expires."""
        until = written_at + self.hold_s(peer)
        expires = new.fields.get("exp")
        if isinstance(expires, str):
            return min(until, datetime.fromisoformat(expires).timestamp())
        return until

    async def _store(self, queue: HeldQueue, record: HeldRecord, crossing: Crossing, line: bytes) -> None:
        """Add a message to its queue's summary and to the store."""
        queue.add(record.address, count=1, size=record.size, at=record.at)  # first, so that none overtakes it
        try:
            with trio.CancelScope(shield=True):  # the summary must agree with the store
                await run_in_thread(partial(self._table.add, record, crossing, line), self._threads)
        except SotbusError:
            queue.remove(record)
            raise
        finally:
            queue.changed.set()
