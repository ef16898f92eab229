"""The checks that a new message must pass: the recipient's mute list, the sender's rate limit, and its unread quota.

The rate limit stops a runaway script. Agents are too slow to reach it; the wake budget stops their loops. A caller that
waits for each answer of a service is paced by that service, so the answer refunds the question.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.config.all_boxes import is_named_for
from sotbus.core.send.paid_copies import PaidCopies
from sotbus.folder.registry.entry import Entry
from sotbus.links.outages import RateLimited
from sotbus.state.filing.unread_limit import Quota
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.message import ASK, FROM_SERVICE, MANY, OTHER_USER

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from contextlib import AbstractContextManager

    from sotbus.links.routing import Router
    from sotbus.state.messages.mutes import MuteLists
    from sotbus.state.values import Dispatch, Indexed, Outgoing, Sender
    from sotbus.wire.resolve.local import ResolvedTarget

SENDERS_KEPT = 10_000
"""Maximum number of senders whose rate is tracked. A forgotten sender starts again with a full allowance."""

ANSWERS_KEPT = 10_000
"""Maximum number of messages that are remembered as answered."""

CHARGES_KEPT = 10_000
"""Maximum number of recent questions whose charge can still be refunded."""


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
        earned = (now - at) * self._per_minute / 60
        left = min(self._per_minute, left + earned)
        is_allowed = left >= 1
        if is_allowed:
            left -= 1
        self._left[sender] = (left, now)
        if len(self._left) > SENDERS_KEPT:
            self._left.popitem(last=False)
        if not is_allowed:
            wait_s = math.ceil((1 - left) * 60 / self._per_minute)
            raise RateLimited(f"rate limit reached ({self._per_minute} messages a minute); nothing was filed", wait_s)

    def refund(self, sender: str) -> None:
        """Give one message back to a sender. :meth:`take` caps the allowance."""
        if sender in self._left:
            left, at = self._left[sender]
            self._left[sender] = (left + 1, at)


class PeerCharge:
    """The cost of one request to a peer's rate limit, for a request that may turn out to be a free answer or copy."""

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
        self._answered[question.message_id] = (responder, question.ts)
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


@dataclass(slots=True)
class Charge:
    """The cost of one message, which is refunded once its sender has waited for a reply and a service has given one."""

    sender: Sender
    is_awaited: bool
    is_answered: bool = False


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
        self._copies = PaidCopies(time.monotonic)
        self._charges: OrderedDict[str, Charge] = OrderedDict()  # by message ID

    def charge(self, new: Outgoing, message_id: str) -> AbstractContextManager[None]:
        """Apply the rate limits to a message. Use the result in a ``with`` block that sends the message.

        The first answer to a message that is not itself a reply is free, because its asker has paid. If it fails, the
        attempt is charged, and the next one is free instead. Beyond the limit it is not, which ends a loop of failures.
        A copy of a message to many is left to :meth:`charge_copy`.

        *Errors*: :class:`RateLimited`.
        """
        if is_copy(new):
            return nullcontext()
        question = new.replied_to
        if question is not None and new.fields.get(FROM_SERVICE):
            self._note_answered(question.message_id)  # before the delivery, after which the asker sends again
        if question is not None and self._take_free_answer(new, question):
            return self._pay_on_failure(new, message_id, question)
        self._pay(new, message_id)
        return nullcontext()

    def charge_copy(self, copy: Outgoing, message_id: str, to: ResolvedTarget) -> None:
        """Apply the rate limits to a copy of a message to many. *Errors*: :class:`RateLimited`."""
        recipient = str(to.address).lower() if to.kind == RecipientKind.REMOTE else to.mailbox
        self._copies.charge(copy, recipient, partial(self._pay, copy, message_id))
        if copy.peer_charge is not None:
            copy.peer_charge.waive()

    @contextmanager
    def _pay_on_failure(self, reply: Outgoing, message_id: str, question: Indexed) -> Iterator[None]:
        """Charge a free answer only if the block fails to send it."""
        try:
            yield
        except BaseException:
            with suppress(RateLimited):
                self._pay(reply, message_id)
                self._free.give_back(question)
            raise
        if reply.peer_charge is not None:
            reply.peer_charge.waive()

    def _take_free_answer(self, reply: Outgoing, question: Indexed) -> bool:
        responder = reply.hop.peer or reply.sender.principal
        return self._free.take(question, responder)

    def _pay(self, new: Outgoing, message_id: str) -> None:
        if new.peer_charge is not None:
            new.peer_charge.pay()
        is_own_notice = "notice" in new.fields and not new.hop.peer
        if is_own_notice:  # a thousand jobs may end together
            return
        self.count(new.sender)
        is_awaited = _counts_as_awaited(new)
        if not is_awaited and not _may_use_http(new.sender):
            return
        self._charges[message_id] = Charge(new.sender, is_awaited)
        if len(self._charges) > CHARGES_KEPT:
            self._charges.popitem(last=False)

    def note_fetched(self, message_id: str) -> None:
        """Note that a message's sender has fetched its replies, which is how a question is asked over HTTP."""
        charge = self._charges.get(message_id)
        if charge is not None:
            charge.is_awaited = True
            self._settle(message_id, charge)

    def _note_answered(self, message_id: str) -> None:
        charge = self._charges.get(message_id)
        if charge is not None:
            charge.is_answered = True
            self._settle(message_id, charge)

    def _settle(self, message_id: str, charge: Charge) -> None:
        if charge.is_awaited and charge.is_answered:
            del self._charges[message_id]
            self._choose_rates(charge.sender).refund(charge.sender.principal)

    def _choose_rates(self, sender: Sender) -> Rates:
        return self._anonymous if sender.is_http_anonymous else self._rates

    def count(self, sender: Sender) -> None:
        """Count one message against its sender's rate limit. A subagent uses its parent session's limit.

        *Errors*: :class:`RateLimited`.
        """
        self._choose_rates(sender).take(sender.principal)

    def check(self, new: Outgoing, to: ResolvedTarget, agents: Mapping[str, Any]) -> None:
        """Check that the recipient has not muted the sender.

        :param agents: the registry's entries, which map a handle to its session.

        *Errors*: Refused with the code ``op_denied``.
        """
        origin: Any = new.fields["origin"]  # mail for a handle may have one too, from another box
        sender = origin["id"]
        if new.hop.peer:
            sender = f"{sender}@{origin['node']}"
        self.mutes.check(_find_mute_owner(to, agents), sender, origin.get("label", ""), origin.get("handle", ""))


def is_copy(new: Outgoing) -> bool:
    """Check whether a message is a copy of a message to many, from a sender that has a rate limit."""
    return MANY in new.fields and new.replied_to is None and new.sender.kind != SenderKind.CLAIMED


def _find_mute_owner(to: ResolvedTarget, agents: Mapping[str, Any]) -> str:
    """Return the recipient whose mute list applies: a subagent's parent, a handle's session, or the recipient."""
    if to.kind == RecipientKind.SUBAGENT and to.child is not None:
        return str(to.child.parent)
    if to.kind == RecipientKind.HANDLE:
        return Entry.find_or_empty(agents, to.mailbox).instance or to.mailbox
    return to.mailbox


def _counts_as_awaited(new: Outgoing) -> bool:
    """Check whether a new message is a question, or must be taken for one.

    An HTTP client asks by fetching the reply. Only its own node sees that, and so only that node limits its other mail
    to a service that replies.
    """
    return bool(new.fields.get(ASK)) or (new.sender.is_remote and _may_use_http(new.sender))


def _may_use_http(sender: Sender) -> bool:
    return sender.is_http_anonymous or sender.kind == SenderKind.SERVICE


def choose_quota(router: Router, new: Outgoing, sent: Dispatch) -> Quota:
    """Choose how much of the limit on unread mail a message may use.

    sot-comm has none for one's own handles. Of these, only a service has it, and not for plain mail, which its sender
    could append without the node.
    """
    person = router.recipients.person
    if _is_from_other_user(router, new):
        return Quota.GUARDED if person.has_received(sent) else Quota.WHOLE
    if not person.name and person.has_received(sent):  # the person may read such answers only in the inbox
        return Quota.UNLIMITED
    if sent.kind != RecipientKind.HANDLE:
        return Quota.WHOLE
    if "origin" in new.fields and _is_service(router, sent.mailbox):
        return Quota.WHOLE
    return Quota.UNLIMITED


def _is_service(router: Router, handle: str) -> bool:
    snapshot = router.view.last
    return snapshot is not None and Entry.find_or_empty(snapshot.agents, handle).is_service


def _is_from_other_user(router: Router, new: Outgoing) -> bool:
    """Check whether a message is another user's. An entry may lack ``same_user``, so names count too."""
    if not new.hop.peer:
        return False
    origin = new.fields.get("origin")
    if not isinstance(origin, dict):
        return OTHER_USER in new.fields
    if new.fields.get("same_user"):
        return False
    if is_other_users_peer(router, new.hop.peer):
        return True
    return not is_named_for(origin["node"], router.recipients.own.user)


def is_other_users_peer(router: Router, node: str) -> bool:
    """Check whether a node is a peer that belongs to another user. Entries without ``allow`` do not say."""
    peer = router.links.federated.get(node)
    return peer is not None and router.nodes.spokes.is_colleague(peer)
