"""The matching of a user's regular expression in bounded time and memory.

:mod:`re` backtracks, so a short pattern can take years or all memory. It has no limits of its own, but it runs signal
handlers while it matches. So a CPU timer samples the matches, and costs those that end in time nothing.
"""

from __future__ import annotations

import atexit
import re
import signal
import time

from sotbus.errors import BadRequest
from sotbus.machine import system

SAMPLE_S = 0.02
"""Seconds of CPU time between two samples. A match can take some 50 MB in that time."""

MAX_CREDIT_S = 1.0
"""Seconds of CPU time that one match may take at most."""

CHARACTER_S = 50e-6
"""Seconds of CPU time that matches may take on average for each character. An ordinary pattern needs a thousandth."""

MAX_MATCH_BYTES = 200 << 20
"""Memory that one match may take. A repeated group needs about 30 MB for a text of the maximum size."""

_LEADING_ANY = re.compile(r"\A(\(\?[aimsu]+\))?\.\*\??+(?!\+)")
"""A leading ``.*``. It changes no result of a search, but makes its time quadratic in the length of a line."""


class CostlyPattern(BadRequest):
    """A pattern has exceeded its limit of time or memory."""

    def __init__(self) -> None:
        super().__init__(
            "the pattern takes too long or too much memory on one of the messages",
            hint="give --grep a simpler pattern, without a repetition inside another",
        )


class BoundedPattern:
    """A pattern whose matches earn time by the length of their texts, so that the amount of mail does not matter.

    Use it in the main thread. It takes over the signal SIGPROF.
    """

    def __init__(self, pattern: re.Pattern[str]) -> None:
        self._pattern = re.compile(_LEADING_ANY.sub(r"\1", pattern.pattern), pattern.flags)
        self._credit_s = MAX_CREDIT_S
        self._is_matching = False
        self._armed_at: float | None = None
        self._bytes_before: int | None = None
        atexit.register(signal.setitimer, signal.ITIMER_PROF, 0)  # the signal kills a process that is shutting down

    def is_in(self, text: str) -> bool:
        """Check whether the pattern matches anywhere in a text. *Errors*: CostlyPattern."""
        self._credit_s += len(text) * CHARACTER_S
        self._bytes_before = None
        self._is_matching = True
        try:
            if self._armed_at is None:
                self._arm()
            return self._pattern.search(text) is not None
        except MemoryError:
            raise CostlyPattern from None
        finally:
            self._is_matching = False

    def _arm(self) -> None:
        self._armed_at = time.thread_time()
        signal.signal(signal.SIGPROF, self._sample)
        signal.setitimer(signal.ITIMER_PROF, SAMPLE_S)

    def _sample(self, *_: object) -> None:
        armed_at = self._armed_at
        self._armed_at = None
        if not self._is_matching or armed_at is None:
            return
        self._credit_s = min(self._credit_s, MAX_CREDIT_S) - (time.thread_time() - armed_at)
        resident = system.resident_bytes()
        if self._bytes_before is None:
            self._bytes_before = resident
        if self._credit_s < 0 or resident - self._bytes_before > MAX_MATCH_BYTES:
            raise CostlyPattern
        self._arm()
