"""The test of a message against the filters of ``log`` and the feed."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.sieve import Sieve
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from re import Pattern

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.selection import NameMatcher


class MailFilter(NamedTuple):
    """The test of a parsed message, and a sieve that passes at least the lines that it accepts."""

    is_wanted: Callable[[FeedEntry], bool]
    sieve: Sieve


def sift_ending(typed: str) -> Sieve:
    """Return the sieve for :func:`sotbus.wire.id_endings.has_ending` on a message's ID or thread."""
    return Sieve.of_ids([typed, typed.upper()])


def build_filter(
    *,
    since: str,
    grep: Pattern[str] | None,
    threads: Collection[str],
    sender: NameMatcher | None,
    party: NameMatcher | None = None,
) -> MailFilter:
    """Return the test of all filters that are given. ``party`` matches a sender or a recipient.

    With ``grep``, the test must run in the main thread, and may raise CostlyPattern.
    """
    tests: list[Callable[[FeedEntry], object]] = []
    if since:
        tests.append(lambda entry: entry.ts >= since)
    if grep is not None:
        from sotbus.bus.feed.bounded_pattern import BoundedPattern

        pattern = BoundedPattern(grep)
        tests.append(lambda entry: pattern.is_in(message.as_written(entry.stored.text)))
    if threads:
        tests.append(lambda entry: entry.thread in threads)
    if sender is not None:
        tests.append(sender.has_sent)
    if party is not None:
        tests.append(party.has_sent_or_received)

    def is_wanted(entry: FeedEntry) -> bool:
        for test in tests:  # noqa: SIM110 (a generator would take a fifth of a search's time)
            if not test(entry):
                return False
        return True

    sieve = Sieve.of_ids(threads)
    if grep is not None:
        from sotbus.bus.feed.pattern_words import find_clue

        sieve = sieve.adding([find_clue(grep)])
    if sender is not None:
        sieve = sieve.adding([sender.find_clue(may_receive=False)])
    if party is not None:
        sieve = sieve.adding([party.find_clue(may_receive=True)])
    return MailFilter(is_wanted, sieve)
