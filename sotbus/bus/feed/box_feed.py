"""The reading of a box's part of the feed through the node, in a thread that outlasts an outage."""

from __future__ import annotations

import json
import threading
import time
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.client.own_boxes import ask_box
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine import system
from sotbus.wire.feed import FeedEvent, FeedQuery, FeedRequest
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from sotbus.client.node import NodeClient
    from sotbus.wire.feed import FeedPage, FeedRow
    from sotbus.wire.oversight import OwnBox

PIECE_CHARACTERS = 256 * 1024
"""Maximum length of a piece of a position. Quoting can double it, and a request is limited to 1 MiB."""

FIRST_RETRY_S, LAST_RETRY_S = 0.5, 4.0
"""Seconds between two attempts to reach a box. They double from the first number to the last."""


def make_query(here: str, boxes: Sequence[OwnBox], nicknames: Mapping[str, str]) -> FeedQuery:
    """Return a query for all mail, under the names that the node ``here`` has for its user's boxes and other nodes."""
    known = [box for box in boxes if not box.problem]
    names = {box.node: box.box for box in known if not box.is_here}
    return FeedQuery(reader=here, boxes=[box.node for box in known], nicknames={**nicknames, **names})


def read_events(
    ask: Callable[[FeedRequest], FeedPage], query: FeedQuery, position: Mapping[str, Any] | None = None
) -> Iterator[FeedEvent]:
    """Have a box search its mail, and yield the events. *Errors*: SotbusError.

    :param position: where an earlier search that followed has stopped, to go on from there.
    """
    page = ask(FeedRequest(query=json.dumps(query.replace(resumes=True) if position else query)))
    text = json.dumps(position) + "\n" if position else ""
    for start in range(0, len(text), PIECE_CHARACTERS):
        if page.search:
            page = ask(FeedRequest(query=text[start : start + PIECE_CHARACTERS], search=page.search))
    rest = ""
    while True:
        *lines, rest = (rest + page.text).split("\n")
        for line in lines:
            try:
                event = FeedEvent.read(json.loads(line))
            except (ValueError, TypeError, RecursionError) as error:
                raise SotbusError(f"invalid response to a search of the feed ({error})") from None
            if event.error:
                raise SotbusError(event.error, hint=event.hint)
            yield event
        if not page.search:
            return
        page = ask(FeedRequest(search=page.search))


class BoxFeed:
    """A thread that reads a box's part of the feed, so that no box waits for another.

    ``error`` says why the box is not being read now, or is None. ``remarks`` collects the events with a problem or a
    note. ``has_past`` is set when the past mail has been given, or the first attempt has failed.

    :param take_past: gets each row until ``has_past`` is set, in the thread. It may raise SotbusError.
    :param take_new: gets each later row, if the query follows. After an outage, some come again.
    :param began: when the following began, in seconds since this box's boot. A box that is reached only later gives
        its mail from then on, in place of its last messages.
    """

    def __init__(
        self,
        node: NodeClient,
        box: OwnBox,
        query: FeedQuery,
        take_past: Callable[[FeedRow], None],
        take_new: Callable[[FeedRow], None] = lambda _: None,
        began: float = 0.0,
    ) -> None:
        self.box = box
        self.error: SotbusError | None = None
        self.remarks: list[FeedEvent] = []
        self.has_past = threading.Event()
        self._ask = partial(ask_box, node, box)
        self._query = query
        self._take_past = take_past
        self._take_new = take_new
        self._began = began
        self._position: dict[str, Any] = {}

    def start(self) -> None:
        """Begin with the past mail, or without it if ``has_past`` is set already."""
        threading.Thread(target=self._run, name=f"feed of {self.box.box}", daemon=True).start()

    @property
    def has_refused(self) -> bool:
        """Whether the box has refused the query itself, as for its pattern. It is not asked again."""
        return self.error is not None and self.error.code == BadRequest.code

    def _run(self) -> None:
        delay_s = FIRST_RETRY_S
        while True:
            try:
                for event in read_events(self._ask, self._choose_query(), self._position):
                    self.error = None
                    delay_s = FIRST_RETRY_S
                    self._take(event)
            except SotbusError as error:
                self.error = error
            finally:
                self.has_past.set()
            if self.has_refused or not self._query.follows:
                return
            time.sleep(delay_s)
            delay_s = min(2 * delay_s, LAST_RETRY_S)

    def _choose_query(self) -> FeedQuery:
        if self._position or not self.has_past.is_set():
            return self._query
        began = stamp(self._read_clock() - (system.elapsed_s() - self._began))
        since = began if self._query.most else min(self._query.since, began)
        return self._query.replace(most=None, since=since)

    def _read_clock(self) -> float:
        """Return the time on the box's clock, which may differ from this one's. *Errors*: SotbusError."""
        return max((event.mark for event in read_events(self._ask, FeedQuery(most=1, cut=1))), default=0.0)

    def _take(self, event: FeedEvent) -> None:
        if event.row is not None:
            take = self._take_new if self.has_past.is_set() else self._take_past
            take(event.row)
        elif event.mark:
            self._position.update(event.position)
            self.has_past.set()
        else:
            self.remarks.append(event)
