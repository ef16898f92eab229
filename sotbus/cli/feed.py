"""``sotbus human feed``: the mail that this box has filed or sent away, for its owner (docs/inbox.md)."""

from __future__ import annotations

import json
import time
from itertools import chain, islice
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.messages import CONTINUATION, as_json
from sotbus.cli.reading import DEFAULT_COUNT, MailView, choose_count, format_since
from sotbus.cli.watchdog import watchdog
from sotbus.display import layout
from sotbus.errors import EX_FAILED
from sotbus.feed.naming import Naming, format_route, format_time
from sotbus.machine.pinned_code import pin_code
from sotbus.wire import message
from sotbus.wire.id_endings import SHOWN_ENDING

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterable
    from typing import NoReturn

    from sotbus.comm.session.client import Client
    from sotbus.feed.entry import FeedEntry
    from sotbus.feed.reader import BoxReader
    from sotbus.wire.results import PastMessage

LOOK_S = 0.5
"""Seconds between two looks for new mail."""

MEASURED = 100
"""Number of messages whose names are measured before the first is printed, to align the texts."""

WIDEST_ROUTE = 44
"""Number of columns beyond which the names of one message do not push the other texts to the right."""


def run_feed(client: Client, given: Namespace) -> int:
    """Print the feed. The exit status is 1 if a mailbox could not be read."""
    view = MailView(client)
    reader = view.open_box()
    is_wanted = view.build_filter(given, reader, given.target)
    printer = FeedPrinter(view.naming, as_json=given.json)
    if given.follow:
        _follow(given, reader, is_wanted, printer, view)
    if not (_print_past(given, reader, is_wanted, printer, lambda _: True) or given.json):
        output.out("No messages.")
        if given.target:
            output.err("note: 'sotbus recipients' lists the names; 'sotbus on BOX human feed' reads another box")
    return EX_FAILED if view.problems else 0


class FeedPrinter:
    """The printer of the feed's messages. A text's further lines are indented, so that none can pose as a message."""

    def __init__(self, naming: Naming, *, as_json: bool) -> None:
        self._naming = naming
        self._as_json = as_json
        self._width = 0

    def print(self, entries: Iterable[FeedEntry]) -> bool:
        """Print messages, and return whether there were any."""
        messages = map(self._naming.describe, entries)
        first = list(islice(messages, MEASURED))
        for data in first:
            self._measure(format_route(data))
        for data in chain(first, messages):
            output.out(as_json(json.dumps(data).encode()) if self._as_json else self._format(data))
        return bool(first)

    def _measure(self, route: str) -> None:
        if layout.cells(route) <= WIDEST_ROUTE:
            self._width = max(self._width, layout.cells(route))

    def _format(self, data: PastMessage) -> str:
        route = format_route(data)
        self._measure(route)
        ending = data.id[-SHOWN_ENDING:] if message.is_token(data.id) else "-"
        heading = f"{format_time(data.at)}  {ending:<{SHOWN_ENDING}}  {layout.padded(route, self._width)}"
        text = message.shown_text(data.text).removesuffix("\n").replace("\n", f"\n{CONTINUATION}")
        return f"{output.colour(heading, output.BOLD)}  {text}"


def _print_past(
    given: Namespace,
    reader: BoxReader,
    is_wanted: Callable[[FeedEntry], bool],
    printer: FeedPrinter,
    is_first_copy: Callable[[FeedEntry], bool],
) -> bool:
    """Print the stored messages, and return whether there were any."""
    most = choose_count(given)
    is_limited_by_default = bool(most and not given.n)
    if is_limited_by_default:
        most = DEFAULT_COUNT + 1  # one more shows whether any is left out
    with reader.search(is_wanted, most, format_since(given)) as found:
        entries: Iterable[FeedEntry] = filter(is_first_copy, found)
        if is_limited_by_default:
            last = list(entries)
            if len(last) > DEFAULT_COUNT and not given.json:
                options = "-n COUNT, --since TIME or --all"
                output.err(f"note: these are the last {DEFAULT_COUNT} messages; {options} shows more")
            entries = last[-DEFAULT_COUNT:]
        return printer.print(entries)


def _follow(
    given: Namespace, reader: BoxReader, is_wanted: Callable[[FeedEntry], bool], printer: FeedPrinter, view: MailView
) -> NoReturn:
    """Print the stored messages, and then each new one."""
    from sotbus.feed.follower import FeedFollower

    follower = FeedFollower(reader)
    _print_past(given, reader, is_wanted, printer, follower.note_seen)
    output.flush()
    view.stop_starting()
    watchdog.stop()
    pin_code()
    while True:
        time.sleep(LOOK_S)
        output.check_reader()
        printer.print(filter(is_wanted, follower.read_new()))
        output.flush()
