"""The test of a message against the filters of ``log`` and the feed."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from re import Pattern

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.selection import NameMatcher


def build_filter(
    *,
    since: str,
    grep: Pattern[str] | None,
    threads: Collection[str],
    sender: NameMatcher | None,
    party: NameMatcher | None = None,
) -> Callable[[FeedEntry], bool]:
    """Return the test of all filters that are given. ``party`` matches a sender or a recipient."""
    tests: list[Callable[[FeedEntry], object]] = []
    if since:
        tests.append(lambda entry: entry.ts >= since)
    if grep is not None:
        tests.append(lambda entry: grep.search(message.as_written(str(message.message_text(entry.value)))))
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

    return is_wanted
