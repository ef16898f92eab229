"""One box's part of the feed. It runs in the command for its own box, and in or under the node for another."""

from __future__ import annotations

import heapq
import json
import re
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import cached_property
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from sotbus.bus.feed.entry import STORE
from sotbus.bus.feed.filters import build_filter, sift_ending
from sotbus.bus.feed.naming import FeedNaming, cut_text
from sotbus.bus.feed.runs import find_part, is_from_program, is_program_id
from sotbus.bus.feed.selection import NameMatcher, split_name
from sotbus.errors import RegistryUnreadable
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.registry import Registry
from sotbus.wire import message
from sotbus.wire.feed import FeedEvent, FeedRow
from sotbus.wire.id_endings import has_ending
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator, Sequence

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.reader import BoxReader
    from sotbus.wire.feed import FeedQuery
    from sotbus.wire.history import Bearer

LOOK_S = 0.5
"""Seconds between two looks for new mail."""

MAX_FOLDED = 10_000
"""Maximum number of one sender's requests or responses to one recipient that come with a box's last messages.

It bounds the cost of a long run, without hiding what others have sent meanwhile.
"""

COPY, ELSEWHERE, FILED, CHOSEN_ID = range(4)
"""The weights of rows: a copy; a line for another box's handle in a shared folder; a line for a recipient on this
box; the sender's copy of a filed message whose ID the sender chose, since only that copy has this ID."""


class TooLongError(Exception):
    """A search has examined as many messages as it may."""


def encode_event(event: FeedEvent) -> str:
    """Return an event as a line of JSON. It is ASCII, so it can be cut anywhere."""
    return json.dumps(event) + "\n"


class BoxSearch:
    """The search of the mail of the node ``here``. It blocks. *Errors*: SotbusError, TooLongError.

    :param find_name: returns the name for the ID of one of the node's sessions, or ``""``.
    :param find_bearers: returns the node's sessions that have or had a name.
    :param budget: the number of messages that it may examine, or None for any.
    """

    def __init__(
        self,
        query: FeedQuery,
        reader: BoxReader,
        here: str,
        find_name: Callable[[str], str],
        find_bearers: Callable[[str], Sequence[Bearer]],
        budget: int | None = None,
    ) -> None:
        self._query = query
        self._reader = reader
        self._find_bearers = find_bearers
        self._budget = budget
        self._numbers = count()
        self._naming = FeedNaming(here, find_name, self._find_nickname, reader=query.reader, locate=self._locate)
        self._filter = build_filter(
            since="",  # the reader applies it, to the past mail only
            grep=None if query.grep is None else re.compile(query.grep),
            threads=query.threads,
            sender=self._build_matcher(query.sender),
            party=self._build_matcher(query.party),
        )
        self._sieve = self._filter.sieve if query.ending is None else sift_ending(query.ending)

    def run(self, position: dict[str, Any] | None = None) -> Generator[FeedEvent]:
        """Yield the past mail, oldest first, and a mark. If the query follows, go on with new mail and marks.

        The caller waits ``LOOK_S`` after each mark.

        :param position: that of an earlier search which followed. The mail after it takes the place of the past mail.
        """
        began = time.time()
        if not self._query.follows:
            yield from self._read_past(lambda _: True)
            yield FeedEvent(mark=began)
            return
        from sotbus.bus.feed.follower import FeedFollower  # slow to import

        follower = FeedFollower(self._reader, position)
        if position is None:
            yield from self._read_past(follower.note_seen)
            yield FeedEvent(mark=began, position=follower.take_changes())
        while True:
            looked = time.time()
            vars(self).pop("_agents", None)  # sessions have joined since
            yield from map(self._make_event, filter(self._is_wanted, follower.read_new()))
            yield FeedEvent(mark=looked, position=follower.take_changes())

    def _read_past(self, is_first_copy: Callable[[FeedEntry], bool]) -> Iterator[FeedEvent]:
        query = self._query
        with ExitStack() as opened:
            if query.folds and query.most:
                entries = yield from self._search_beside_runs(query.most, opened)
            else:
                entries = opened.enter_context(
                    self._reader.search(self._is_wanted, query.most, query.since, self._sieve)
                )
            yield from map(self._make_event, filter(is_first_copy, entries))

    def _search_beside_runs(self, most: int, opened: ExitStack) -> Generator[FeedEvent, None, Iterable[FeedEntry]]:
        """Return the last messages that cannot be part of a run, with those since then that can."""
        parts_seen = 0

        def is_ordinary(entry: FeedEntry) -> bool:
            nonlocal parts_seen
            if not self._is_wanted(entry):
                return False
            is_part = bool(find_part(entry.stored))
            parts_seen += is_part
            return not is_part

        ordinary = opened.enter_context(self._reader.search(is_ordinary, most, self._query.since, self._sieve))
        if not parts_seen:
            return ordinary
        since = max(self._query.since, ordinary.floor[: len(message.stamp())])
        counts: Counter[tuple[str, str]] = Counter()

        def is_counted_part(entry: FeedEntry) -> bool:
            if not (self._is_wanted(entry) and find_part(entry.stored)):
                return False
            pair = (entry.stored.sender, entry.mailbox)
            counts[pair] += 1
            return counts[pair] <= MAX_FOLDED

        parts = opened.enter_context(self._reader.search(is_counted_part, None, since, self._sieve))
        if max(counts.values(), default=0) > MAX_FOLDED:
            yield FeedEvent(note=f"only the last {MAX_FOLDED} requests of a run are counted; --since counts all")
        return heapq.merge(ordinary, parts, key=attrgetter("place"))

    def _is_wanted(self, entry: FeedEntry) -> bool:
        if self._budget is not None:
            self._budget -= 1
            if self._budget < 0:
                raise TooLongError
        ending = self._query.ending
        if ending is not None:
            return any(has_ending(known, ending) for known in (entry.id, entry.thread, entry.link_id))
        return self._filter.is_wanted(entry)

    def _build_matcher(self, typed: str | None) -> NameMatcher | None:
        if typed is None:
            return None
        return NameMatcher(self._naming, typed, self._find_bearers(split_name(typed)[0]))

    def _make_event(self, entry: FeedEntry) -> FeedEvent:
        data = self._naming.describe(entry)
        data["node"] = self._naming.here
        if self._query.cut:
            cut_text(data, self._query.cut)
        place = f"{entry.place} {next(self._numbers):012}"
        row = FeedRow(message=data, key=entry.key, place=place, weight=self._weigh(entry))
        if entry.link_id not in ("", entry.id):
            row["link_id"] = entry.link_id
        if self._query.folds and (part := find_part(entry.stored)):
            row.update(part=part, from_program=is_from_program(entry.stored), to_program=self._is_for_program(entry))
        return FeedEvent(row=row)

    def _weigh(self, entry: FeedEntry) -> int:
        if entry.kind == STORE and entry.link_id != entry.id and not entry.state:
            return CHOSEN_ID
        if entry.is_copy:
            return COPY
        return ELSEWHERE if entry.kind == RecipientKind.HANDLE and self._locate(entry.mailbox) else FILED

    def _is_for_program(self, entry: FeedEntry) -> bool:
        if entry.kind == RecipientKind.SERVICE or entry.stored.is_for_service:
            return True
        if entry.kind == RecipientKind.HANDLE:
            return Entry.find_or_empty(self._agents, entry.mailbox).is_service
        return is_program_id(entry.mailbox.partition("@")[0])

    def _find_nickname(self, node: str) -> str:
        return self._query.nicknames.get(node, node)

    def _locate(self, handle: str) -> str:
        """Return the user's other node on which a handle of a shared comm folder has joined, or ``""``."""
        others = [node for node in self._query.boxes if node != self._naming.here]
        if not others:
            return ""
        entry = Entry.find_or_empty(self._agents, handle)
        if entry.is_on(self._naming.here.rpartition(".")[2]):
            return ""
        return next((node for node in others if entry.is_on(node.rpartition(".")[2])), "")

    @cached_property
    def _agents(self) -> dict[str, Any]:
        folder = next(folder for folder in self._reader.folders if folder.kind == RecipientKind.HANDLE)
        with suppress(RegistryUnreadable):
            return Registry(folder.client.folder, folder.client.box).agents()
        return {}
