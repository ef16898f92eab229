"""The record by which the copies of a message to many cost their sender's rate only once.

Copies carry no common ID, which a sender could reuse anyway. They are recognised by their sender, topic and text. One
payment covers one copy for each recipient, so no recipient gets more messages than the rate allows.
"""

from __future__ import annotations

import hashlib
import math
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sotbus.links.outages import RateLimited
from sotbus.wire.message import TOPIC

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.state.values import Outgoing

MAX_RECIPIENTS = 1000
"""Maximum number of recipients that share a payment. A hub cannot tell whether those behind it exist."""

MAX_LAG = 64
"""Maximum number of payments for one text that a recipient can catch up with. Equal messages may interleave."""

COUNTS_KEPT = 20_000
"""Maximum size of the record, in texts and their recipients. The next copy of a forgotten text pays again."""


@dataclass(slots=True)
class _Payments:
    """The payments for one text, and the number of them that each recipient has used."""

    count: int = 0
    used: dict[str, int] = field(default_factory=dict)
    refusal: str = ""
    refused_until: float = 0.0


class PaidCopies:
    """The payments for the latest messages to many. Trio thread only.

    :param clock: a monotonic clock, in seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._texts: OrderedDict[tuple[str, object, bytes], _Payments] = OrderedDict()
        self._size = 0

    def charge(self, copy: Outgoing, recipient: str, pay: Callable[[], None]) -> None:
        """Call ``pay``, unless an earlier payment covers this copy. *Errors*: :class:`RateLimited`, from ``pay``."""
        payments = self._find(copy)
        is_new = recipient not in payments.used
        if is_new and len(payments.used) >= MAX_RECIPIENTS:
            self._size -= len(payments.used)
            payments.count = 0
            payments.used = {}
        used = max(payments.used.get(recipient, 0), payments.count - MAX_LAG)
        if used == payments.count:
            self._pay(payments, pay)
        payments.used[recipient] = used + 1
        self._size += is_new

    def _find(self, copy: Outgoing) -> _Payments:
        while self._size > COUNTS_KEPT:
            _, oldest = self._texts.popitem(last=False)
            self._size -= 1 + len(oldest.used)
        key = (copy.sender.principal, copy.fields.get(TOPIC), hashlib.sha256(copy.text.encode()).digest())
        if key not in self._texts:
            self._texts[key] = _Payments()
            self._size += 1
        self._texts.move_to_end(key)
        return self._texts[key]

    def _pay(self, payments: _Payments, pay: Callable[[], None]) -> None:
        """Pay for a text once more. A refusal lasts for the time that it names, so that it covers the other copies."""
        left_s = payments.refused_until - self._clock()
        if left_s > 0:
            raise RateLimited(payments.refusal, math.ceil(left_s))
        try:
            pay()
        except RateLimited as error:
            payments.refusal = str(error)
            payments.refused_until = self._clock() + error.retry_after_s
            raise
        payments.count += 1
