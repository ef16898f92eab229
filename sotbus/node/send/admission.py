"""The checks that a new message must pass: the recipient's mute list and the sender's rate limit.

The rate limit stops a runaway script. Agents are too slow to reach it; the wake budget stops their loops.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from sotbus.comm.registry.entry import Entry
from sotbus.errors import EX_TRY_AGAIN, SotbusError
from sotbus.resolve.local import HANDLE
from sotbus.text import seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.node.messages.mutes import MuteLists
    from sotbus.node.values import Outgoing, Sender
    from sotbus.resolve.local import ResolvedTarget

SENDERS_KEPT = 10_000
"""Maximum number of senders whose rate is tracked. A forgotten sender starts again with a full allowance."""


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


class Admission:
    """The rate-limit and mute checks for new messages. A retry of an already filed message skips them.

    :param rates: the rate limits for sessions and services. All anonymous scripts together count as one of these.
    :param anonymous: the rate limits for anonymous HTTP senders.
    """

    def __init__(self, mutes: MuteLists, rates: Rates, anonymous: Rates) -> None:
        self.mutes = mutes
        self._rates = rates
        self._anonymous = anonymous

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
        self.mutes.check(recipient, sender, origin.get("label", ""))
