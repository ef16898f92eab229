"""The checks that a new message must pass: the recipient's mute list, the sender's rate limit, and its unread quota.

The rate limit stops a runaway script. Agents are too slow to reach it; the wake budget stops their loops.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from sotbus.comm.registry.entry import Entry
from sotbus.config.all_boxes import is_named_for
from sotbus.errors import EX_TRY_AGAIN, SotbusError
from sotbus.node.filing.unread_limit import Quota
from sotbus.resolve.local import HANDLE
from sotbus.text import seconds
from sotbus.wire.message import OTHER_USER

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from sotbus.node.messages.mutes import MuteLists
    from sotbus.node.send.routing import Router
    from sotbus.node.values import Dispatch, Indexed, Outgoing, Sender
    from sotbus.resolve.local import ResolvedTarget

SENDERS_KEPT = 10_000
"""Maximum number of senders whose rate is tracked. A forgotten sender starts again with a full allowance."""

ANSWERS_KEPT = 10_000
"""Maximum number of messages that are remembered as answered."""


class RateLimited(SotbusError):
    """The sender has sent too much in the last minute; nothing was filed."""

    code = "rate_limited"
    exit_status = EX_TRY_AGAIN

    def __init__(self, text: str, retry_after_s: int) -> None:
        super().__init__(text, hint=f"retry in {seconds(retry_after_s)}")
        self.retry_after_s = retry_after_s


class Rates:
    """A token bucket for each sender, which holds one minute's allowance and starts full. Trio thread only.

    :param clock: a monotonic clock, in seconds.
    """

    def __init__(self, per_minute: int, clock: Callable[[], float]) -> None:
        self._per_minute = per_minute
        self._clock = clock
        self._left: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def take(self, sender: str) -> None:
        """Charge one message to a sender. *Errors*: :class:`RateLimited`, with the time to wait."""
        now = self._clock()
        left, at = self._left.pop(sender, (float(self._per_minute), now))
        left = min(self._per_minute, left + (now - at) * self._per_minute / 60)
        self._left[sender] = (left - 1 if left >= 1 else left, now)
        if len(self._left) > SENDERS_KEPT:
            self._left.popitem(last=False)
        if left < 1:
            wait_s = math.ceil((1 - left) * 60 / self._per_minute)
            raise RateLimited(f"rate limit reached ({self._per_minute} messages a minute); nothing was filed", wait_s)


class PeerCharge:
    """The cost of one request to a peer's rate limit, for a request that may turn out to be a free answer."""

    def __init__(self, rates: Rates, peer: str) -> None:
        self._rates = rates
        self._peer = peer
        self._is_due = True

    def pay(self) -> None:
        """Charge the peer, unless that was done or waived. *Errors*: :class:`RateLimited`."""
        if self._is_due:
            self._is_due = False
            self._rates.take(self._peer)

    def waive(self) -> None:
        self._is_due = False


class FreeAnswers:
    """The record of which messages have had their one free answer. Trio thread only.

    It lists answered messages rather than open ones, so that a backlog from before a restart is free too. Once an entry
    is forgotten, its responder pays for answers to all older messages. Otherwise it could answer them in turn for ever.
    """

    def __init__(self) -> None:
        self._answered: OrderedDict[str, tuple[str, str]] = OrderedDict()  # by ID, the responder and the time stamp
        self._forgotten_to: OrderedDict[str, str] = OrderedDict()  # by responder

    def take(self, question: Indexed, responder: str) -> bool:
        """Use up a message's free answer. Return False if it has none."""
        # A hub has no time stamp for mail within its spokes' shared folder. The asker's node has.
        is_forgotten = bool(question.ts) and question.ts < self._forgotten_to.get(responder, "")
        if question.re or question.message_id in self._answered or is_forgotten:
            return False
        self._answered[question.message_id] = responder, question.ts
        if len(self._answered) > ANSWERS_KEPT:
            self._forget_oldest()
        return True

    def give_back(self, question: Indexed) -> None:
        self._answered.pop(question.message_id, None)

    def _forget_oldest(self) -> None:
        _, (responder, ts) = self._answered.popitem(last=False)
        self._forgotten_to[responder] = max(ts, self._forgotten_to.pop(responder, ""))
        if len(self._forgotten_to) > SENDERS_KEPT:
            self._forgotten_to.popitem(last=False)


class Admission:
    """The rate-limit and mute checks for new messages. A retry of an already filed message skips them.

    :param rates: the rate limits for sessions and services. All anonymous scripts together count as one of these.
    :param anonymous: the rate limits for anonymous HTTP senders.
    """

    def __init__(self, mutes: MuteLists, rates: Rates, anonymous: Rates) -> None:
        self.mutes = mutes
        self._rates = rates
        self._anonymous = anonymous
        self._free = FreeAnswers()

    @contextmanager
    def charge(self, new: Outgoing) -> Iterator[None]:
        """Apply the rate limits to a message that the block sends.

        The first answer to a message that is not itself a reply is free, because its asker has paid. If it fails, the
        attempt is charged, and the next one is free instead. Beyond the limit it is not, which ends a loop of failures.

        *Errors*: :class:`RateLimited`.
        """
        question = new.replied_to
        if question is None or not self._free.take(question, new.hop.peer or new.sender.principal):
            self._pay(new)
            yield
            return
        try:
            yield
        except BaseException:
            with suppress(RateLimited):
                self._pay(new)
                self._free.give_back(question)
            raise
        if new.peer_charge is not None:
            new.peer_charge.waive()

    def _pay(self, new: Outgoing) -> None:
        if new.peer_charge is not None:
            new.peer_charge.pay()
        if "notice" not in new.fields or new.hop.peer:  # a thousand jobs may end together
            self.count(new.sender)

    def count(self, sender: Sender) -> None:
        """Count one message against its sender's rate limit. A subagent uses its parent session's limit.

        *Errors*: :class:`RateLimited`.
        """
        (self._anonymous if sender.is_http_anonymous else self._rates).take(sender.principal)

    def check(self, new: Outgoing, to: ResolvedTarget, agents: Mapping[str, Any]) -> None:
        """Check that the recipient has not muted the sender.

        :param agents: the registry's entries, which map a handle to its session.

        *Errors*: Refused with the code ``op_denied``.
        """
        recipient = to.mailbox.partition("/")[0]
        if to.kind == HANDLE:
            recipient = Entry.find_or_empty(agents, to.mailbox).instance or recipient
        origin: Any = new.fields["origin"]  # mail for a handle may have one too, from another box
        sender = f"{origin['id']}@{origin['node']}" if new.hop.peer else origin["id"]
        self.mutes.check(recipient, sender, origin.get("label", ""), origin.get("handle", ""))


def choose_quota(router: Router, new: Outgoing, sent: Dispatch) -> Quota:
    """Choose how much of the limit on unread mail a message may use. sot-comm has none for one's own handles."""
    if not _is_from_other_user(router, new):
        return Quota.UNLIMITED if sent.kind == HANDLE else Quota.WHOLE
    return Quota.GUARDED if router.recipients.person.has_received(sent) else Quota.WHOLE


def _is_from_other_user(router: Router, new: Outgoing) -> bool:
    """Check whether a message is another user's. An entry may lack ``same_user``, so names count too."""
    if not new.hop.peer:
        return False
    origin = new.fields.get("origin")
    if not isinstance(origin, dict):
        return OTHER_USER in new.fields
    if new.fields.get("same_user"):
        return False
    return is_other_users_peer(router, new.hop.peer) or not is_named_for(origin["node"], router.recipients.own.user)


def is_other_users_peer(router: Router, node: str) -> bool:
    """Check whether a node is a peer that belongs to another user. Entries without ``allow`` do not say."""
    peer = router.links.federated.get(node)
    return peer is not None and router.nodes.spokes.is_colleague(peer)
