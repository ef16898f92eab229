"""The process in which a node searches its mail for the feed of another box (docs/adr/0026-names-and-feed.md).

It reads a query from standard input, and writes the events to standard output. The node kills it when nobody asks for
them any more.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time

from sotbus.cli.context import load_client
from sotbus.cli.reading import MailView
from sotbus.errors import SotbusError
from sotbus.feed.search import LOOK_S, encode_event
from sotbus.machine.pinned_code import pin_code
from sotbus.wire.feed import FeedEvent, FeedQuery

STUCK_S = 10
"""Seconds after which SIGALRM ends this process, if its node is gone or one match of a pattern takes that long."""

MARK_S = 10.0
"""Seconds between two marks while no mail arrives."""


def main() -> None:
    threading.Thread(target=_postpone_alarm, args=(os.getppid(),), daemon=True).start()
    query = FeedQuery.read(json.loads(sys.stdin.buffer.readline()))
    try:
        _search(query)
    except SotbusError as error:
        _write(FeedEvent(error=str(error), hint=error.hint))


def _postpone_alarm(node: int) -> None:
    """Keep the alarm ahead while the node lives. A match holds the interpreter's lock, and so stops this thread."""
    while os.getppid() == node:
        signal.alarm(STUCK_S)
        time.sleep(1)


def _search(query: FeedQuery) -> None:
    view = MailView(load_client(lambda _: None, lenient=True), notify=lambda text: _write(FeedEvent(problem=text)))
    reader = view.open_box(starts=False)
    marked_at = 0.0
    for event in view.search_box(reader, query):
        if not event.mark:
            _write(event)
            continue
        if event.mark >= marked_at + MARK_S:
            marked_at = event.mark
            _write(event)
        sys.stdout.flush()
        if query.follows:
            pin_code()
            time.sleep(LOOK_S)


def _write(event: FeedEvent) -> None:
    sys.stdout.write(encode_event(event))


if __name__ == "__main__":
    main()
