"""``sotbus human feed``: the mail that the user's boxes have filed or sent away, for their owner (docs/inbox.md)."""

from __future__ import annotations

import time
from contextlib import closing
from queue import Queue
from typing import TYPE_CHECKING, NoReturn

from sotbus.bus.feed.box_feed import BoxFeed, make_query
from sotbus.bus.feed.merger import Merger
from sotbus.bus.feed.search import LOOK_S
from sotbus.cli import caller, output
from sotbus.cli.feed_printer import FeedPrinter
from sotbus.cli.reading import DEFAULT_COUNT, MailView, choose_count, format_since
from sotbus.cli.watchdog import watchdog
from sotbus.client.own_boxes import BoxAnswer, list_boxes
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import EX_FAILED
from sotbus.machine import system
from sotbus.machine.text import bounded
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.id_endings import choose_id
from sotbus.wire.oversight import OwnBox, OwnBoxesRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterator

    from sotbus.client.session.client import Client
    from sotbus.wire.feed import FeedEvent, FeedQuery, FeedRow

LIST_S = 3.0
"""Seconds between two looks for boxes that were linked since."""

WAITING_ROWS = 5000
"""Maximum number of other boxes' new rows that wait to be printed."""


def run_feed(client: Client, given: Namespace) -> int:
    """Print the feed. The exit status is 1 if a mailbox or the one box of ``--node`` fails, or a box refuses."""
    folds = caller.sees_output() and not (given.json or given.unfold or given.thread)
    printer = FeedPrinter(as_json=given.json, folds=folds, follows=given.follow)
    feed = Feed(client, given.node, printer)
    query = feed.make_query()
    query.update(since=format_since(given), most=choose_count(given), folds=folds, follows=given.follow)
    if given.grep is not None:
        query["grep"] = given.grep.pattern
    if given.sender is not None:
        query["sender"] = feed.view.nicknames.expand(given.sender)
    if given.target is not None:
        query["party"] = feed.view.nicknames.expand(given.target)
    if given.thread is not None:
        query["threads"] = feed.find_thread(given.thread)
    most = query.most
    is_limited_by_default = bool(most and not given.n)
    if is_limited_by_default:
        query["most"] = DEFAULT_COUNT + 1  # one more shows whether any is left out

    with closing(Merger(query.reader)) as rows:
        feed.read_past(query, rows.add)
        lines, length = printer.choose_lines(rows, most)
        if is_limited_by_default and length > DEFAULT_COUNT and not given.json:
            options = "-n COUNT, --since TIME or --all"
            printer.note(f"note: these are the last {DEFAULT_COUNT} messages; {options} shows more")
        printer.print_past(lines)
        if given.follow:
            feed.follow(query, rows)
    if not (length or given.json):
        output.out("No messages.")
        if given.target:
            output.err("note: 'sotbus recipients' lists the names")
    return EX_FAILED if feed.view.problems else 0


class Feed:
    """The searches of the boxes that one command covers. This box's runs in the calling thread, and needs no node.

    :param selector: the value of ``--node``. Without it, a command of ``sotbus on`` covers only this box.

    *Errors*: SotbusError.
    """

    def __init__(self, client: Client, selector: str | None, printer: FeedPrinter) -> None:
        self.view = MailView(client, printer.note)
        self._printer = printer
        self._reader = self.view.open_box()
        self._node = make_node_client(client, starts=False)
        self._here = self.view.naming.here
        self._all_boxes = self._list_all()
        self._covers_all = selector is None and not caller.has_named_box
        self._boxes = self._all_boxes if self._covers_all else self._select(selector or self._here)
        self._own_events: Iterator[FeedEvent] = iter(())
        self._others: dict[str, BoxFeed] = {}
        self._missing: set[str] = set()
        self._new_rows: Queue[FeedRow] = Queue(WAITING_ROWS)
        self._began = system.elapsed_s()

    def _list_all(self) -> list[OwnBox]:
        listed = self.view.ask(OwnBoxesRequest())
        return listed.boxes if listed else [OwnBox(node=self._here, box=self._here.rpartition(".")[2], is_here=True)]

    def _select(self, selector: str) -> list[OwnBox]:
        own = self._all_boxes[0]
        return [own] if selector.lower() in (own.node.lower(), own.box.lower()) else list_boxes(self._node, selector)

    def make_query(self) -> FeedQuery:
        """Return a query for all mail."""
        return make_query(self._here, self._all_boxes, self.view.nicknames.read_all())

    def find_thread(self, typed: str) -> list[str]:
        """Return the IDs under which the boxes know the thread of a message, given its ID or ending."""
        threads: dict[str, set[str]] = {}

        def note(row: FeedRow) -> None:
            data = row.message
            names = {data.thread} if data.thread else {data.id, row.link_id} - {""}
            for message_id in {data.id, row.link_id, data.thread} - {""}:
                threads.setdefault(message_id, set()).update(names)

        self.read_past(self.make_query().replace(ending=typed, cut=1), note)
        if found := threads.get(choose_id(typed, threads)):
            return sorted(found)
        from sotbus.wire.resolve.errors import NotFound

        hint = "run 'sotbus human feed' to see the IDs"
        raise NotFound(f"no message has an ID that ends with {bounded(typed)}", hint=hint)

    def read_past(self, query: FeedQuery, take: Callable[[FeedRow], None]) -> None:
        """Search all boxes at once, and give their past mail to ``take``, from several threads."""
        self._others = {}
        for box in self._boxes:
            if box.is_here:
                self._own_events = self.view.search_box(self._reader, query)
            else:
                self._add_box(box, query, take).start()
        self._read_own(take)
        for other in self._others.values():
            other.has_past.wait()
            if other.error is not None and len(self._boxes) == 1 and not query.follows:
                raise other.error
        self._report()

    def _add_box(self, box: OwnBox, query: FeedQuery, take: Callable[[FeedRow], None]) -> BoxFeed:
        other = BoxFeed(self._node, box, query, take, self._new_rows.put, self._began)
        self._others[_identify(box)] = other
        return other

    def _read_own(self, take: Callable[[FeedRow], None]) -> None:
        """Read this box's events up to the next mark."""
        for event in self._own_events:
            if event.mark:
                return
            if event.row is None:
                self._printer.note(f"note: {event.note}")
            else:
                take(event.row)

    def follow(self, query: FeedQuery, rows: Merger) -> NoReturn:
        """Print each new message. ``rows`` has the past mail, which is not printed again."""
        self.view.stop_starting()
        watchdog.stop()
        pin_code()
        listed_at = time.monotonic()
        while True:
            rows.clear()
            if self._new_rows.qsize() < WAITING_ROWS // 2:
                time.sleep(LOOK_S)
            output.check_reader()
            if self._covers_all and time.monotonic() >= listed_at + LIST_S:
                self._add_new_boxes(query)
                listed_at = time.monotonic()
            for _ in range(self._new_rows.qsize()):
                rows.add(self._new_rows.get())
            self._read_own(rows.add)
            self._report()
            self._printer.print_new(rows)

    def _add_new_boxes(self, query: FeedQuery) -> None:
        self._all_boxes = self._list_all()
        for box in self._all_boxes:
            if not (box.is_here or box.problem or _identify(box) in self._others):
                names = self.make_query()
                renamed = query.replace(boxes=names.boxes, nicknames=names.nicknames)
                other = self._add_box(box, renamed, self._new_rows.put)
                other.has_past.set()
                other.start()

    def _report(self) -> None:
        """Print the other boxes' remarks, and say once that a box is missing or has returned."""
        gone: list[BoxAnswer[FeedQuery]] = []
        for name, other in self._others.items():
            error = other.error
            if error is not None and name not in self._missing:
                self._missing.add(name)
                gone.append(BoxAnswer(other.box, error=error))
                if other.has_refused:
                    self.view.problems.add(str(error))
            elif error is None and name in self._missing:
                self._missing.remove(name)
                self._printer.note(f"note: {other.box.box} is included again")
            while other.remarks:
                event = other.remarks.pop(0)
                if event.problem:
                    self.view.problems.add(event.problem)
                    self._printer.note(f"{other.box.box}: {event.problem}")
                else:
                    self._printer.note(f"note: {other.box.box}: {event.note}")
        if gone:
            from sotbus.cli.other_boxes import report_missing  # slow to import

            self._printer.erase()
            report_missing(gone)


def _identify(box: OwnBox) -> str:
    """Return a key for a box. An entry with a problem has the node of the hub, which is listed too."""
    return box.box if box.problem else box.node
