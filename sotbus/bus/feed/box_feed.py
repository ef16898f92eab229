"""The reading of a box's part of the feed through the node, in a thread that outlasts an outage."""

from __future__ import annotations

import json
import threading
import time
from functools import partial
from typing import TYPE_CHECKING

from sotbus.client.own_boxes import ask_box
from sotbus.errors import BadRequest, SotbusError
from sotbus.wire.feed import FeedEvent, FeedQuery, FeedRequest
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from sotbus.client.node import NodeClient
    from sotbus.wire.feed import FeedPage, FeedRow
    from sotbus.wire.oversight import OwnBox

OVERLAP_S = 60.0
"""Seconds before the last mark at which a search resumes. A message may be stored that long after its time stamp."""

FIRST_RETRY_S, LAST_RETRY_S = 0.5, 4.0
"""Seconds between two attempts to reach a box. They double from the first number to the last."""


def make_query(here: str, boxes: Sequence[OwnBox], nicknames: Mapping[str, str]) -> FeedQuery:
    """Return a query for all mail, under the names that the node ``here`` has for its user's boxes and other nodes."""
    known = [box for box in boxes if not box.problem]
    names = {box.node: box.box for box in known if not box.is_here}
    return FeedQuery(reader=here, boxes=[box.node for box in known], nicknames={**nicknames, **names})


def read_events(ask: Callable[[FeedRequest], FeedPage], query: FeedQuery) -> Iterator[FeedEvent]:
    """Have a box search its mail, and yield the events. *Errors*: SotbusError."""
    request = FeedRequest(query=json.dumps(query))
    rest = ""
    while True:
        page = ask(request)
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
        request = FeedRequest(search=page.search)


class BoxFeed:
    """A thread that reads a box's part of the feed, so that no box waits for another.

    ``error`` says why the box is not being read now, or is None. ``remarks`` collects the events with a problem or a
    note. ``has_past`` is set when the past mail has been given, or the first attempt has failed.

    :param take_past: gets each row until ``has_past`` is set, in the thread. It may raise SotbusError.
    :param take_new: gets each later row, if the query follows. After an outage, some come again.
    :param began: when the following began, in seconds since the epoch. A box that is reached only later gives its
        mail from then on, in place of its last messages.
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
        self._resume_s = began - OVERLAP_S if query.most else 0.0

    def start(self) -> None:
        """Begin with the past mail, or without it if ``has_past`` is set already."""
        threading.Thread(target=self._run, name=f"feed of {self.box.box}", daemon=True).start()

    def _run(self) -> None:
        delay_s = FIRST_RETRY_S
        while True:
            try:
                for event in read_events(self._ask, self._choose_query()):
                    self.error = None
                    delay_s = FIRST_RETRY_S
                    self._take(event)
            except SotbusError as error:
                self.error = error
            finally:
                self.has_past.set()
            is_hopeless = self.error is not None and self.error.code == BadRequest.code
            if is_hopeless or not self._query.follows:
                return
            time.sleep(delay_s)
            delay_s = min(2 * delay_s, LAST_RETRY_S)

    def _choose_query(self) -> FeedQuery:
        if not self.has_past.is_set():
            return self._query
        return self._query.replace(most=None, since=max(self._query.since, stamp(self._resume_s)))

    def _take(self, event: FeedEvent) -> None:
        if event.row is not None:
            take = self._take_new if self.has_past.is_set() else self._take_past
            take(event.row)
        elif event.mark:
            if not self.has_past.is_set():
                self._resume_s = event.mark  # older mail was left out on purpose
            self._resume_s = max(self._resume_s, event.mark - OVERLAP_S)
            self.has_past.set()
        else:
            self.remarks.append(event)
