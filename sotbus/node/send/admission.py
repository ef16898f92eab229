"""Admits a new message by its sender's rate, since two agents may answer each other for ever, and by mutes."""

from __future__ import annotations

import math
from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from sotbus.comm.registry.entry import Entry
from sotbus.errors import EX_TRY_AGAIN, SotbusError
from sotbus.node.values import ANONYMOUS
from sotbus.resolve.local import HANDLE
from sotbus.text import seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.node.messages.mutes import MuteLists
    from sotbus.node.values import Outgoing, Sender
    from sotbus.resolve.local import ResolvedTarget

SENDERS_KEPT = 10_000
"""Senders whose last messages are remembered; any other one may send a minute's number at once."""


class RateLimited(SotbusError):
    """The sender has sent too much in the last minute; nothing was filed."""

    code = "rate_limited"
    exit_status = EX_TRY_AGAIN

    def __init__(self, text: str, retry_after_s: int) -> None:
        super().__init__(text, hint=f"retry in {seconds(retry_after_s)}")
        self.retry_after_s = retry_after_s


class Rates:
    """A token bucket for each sender, which holds a minute's number and is full at first. For the trio thread.

    :param clock: in seconds, never set back.
    """

    def __init__(self, per_minute: int, clock: Callable[[], float]) -> None:
        self._per_minute = per_minute
        self._clock = clock
        self._left: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def take(self, sender: str) -> None:
        """Count a message. *Errors*: :class:`RateLimited`, which says how long to wait."""
        now = self._clock()
        left, at = self._left.pop(sender, (float(self._per_minute), now))
        left = min(self._per_minute, left + (now - at) * self._per_minute / 60)
        self._left[sender] = (left - 1 if left >= 1 else left, now)
        if len(self._left) > SENDERS_KEPT:
            self._left.popitem(last=False)
        if left < 1:
            wait_s = math.ceil((1 - left) * 60 / self._per_minute)
            raise RateLimited(f"rate limit reached ({self._per_minute} messages a minute); nothing was filed", wait_s)


class Admission:
    """For new messages; a repeat of one that was filed is responded to before.

    :param rates: of attested senders, and ``anonymous`` of the others.
    """

    def __init__(self, mutes: MuteLists, rates: Rates, anonymous: Rates) -> None:
        self.mutes = mutes
        self._rates = rates
        self._anonymous = anonymous

    def count(self, sender: Sender) -> None:
        """Count a message of a sender, one of a subagent as its session's. *Errors*: :class:`RateLimited`."""
        (self._anonymous if sender.kind == ANONYMOUS else self._rates).take(sender.principal)

    def check(self, new: Outgoing, to: ResolvedTarget, agents: Mapping[str, Any]) -> None:
        """*Errors*: Refused under ``op_denied`` where the recipient takes nothing from the sender.

        :param agents: the registry's entries, which say whose a handle is.
        """
        recipient = to.mailbox.partition("/")[0]
        if to.kind == HANDLE:
            recipient = Entry.find_or_empty(agents, to.mailbox).instance or recipient
        origin: Any = new.fields["origin"]  # mail for a handle may have one too, from another box
        sender = f"{origin['id']}@{origin['node']}" if new.hop.peer else origin["id"]
        self.mutes.check(recipient, sender, origin.get("label", ""))
