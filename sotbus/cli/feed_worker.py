"""The process in which a node searches its mail for the feed of another box (docs/adr/0026-names-and-feed.md).

It reads a query from standard input, and then the position at which that resumes, if it does. It writes the events to
standard output. The node kills it when nobody asks for them any more.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from typing import Any

from sotbus.bus.feed.bounded_pattern import CostlyPattern
from sotbus.bus.feed.search import LOOK_S, encode_event
from sotbus.cli.context import load_client
from sotbus.cli.reading import MailView
from sotbus.errors import SotbusError
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.feed import EX_COSTLY_PATTERN, FeedEvent, FeedQuery

MARK_S = 10.0
"""Seconds between two marks while no mail arrives."""


def main() -> None:
    threading.Thread(target=_watch, args=(os.getppid(),), daemon=True).start()
    query = FeedQuery.read(json.loads(sys.stdin.buffer.readline()))
    position = json.loads(sys.stdin.buffer.readline()) if query.resumes else None
    try:
        _search(query, position)
    except CostlyPattern:
        sys.exit(EX_COSTLY_PATTERN)
    except BrokenPipeError:  # the node was killed
        os._exit(1)
    except SotbusError as error:
        _write(FeedEvent(error=str(error), hint=error.hint))


def _watch(node: int) -> None:
    """End this process with its node."""
    while os.getppid() == node:
        time.sleep(1)
    os._exit(1)


def _search(query: FeedQuery, position: dict[str, Any] | None) -> None:
    client = load_client(lambda _: None, lenient=True)
    view = MailView(client, notify=lambda text: _write(FeedEvent(problem=text)), needs_node=True)
    reader = view.open_box(starts=False)
    mark_due_at = time.monotonic()
    for event in view.search_box(reader, query, position):
        if not event.mark:
            _write(event)
            continue
        if event.position or time.monotonic() >= mark_due_at:
            mark_due_at = time.monotonic() + MARK_S
            _write(event)
        sys.stdout.flush()
        if query.follows:
            pin_code()
            time.sleep(LOOK_S)


def _write(event: FeedEvent) -> None:
    sys.stdout.write(encode_event(event))


if __name__ == "__main__":
    main()
