"""The lines of ``sotbus human feed``: messages, and runs of requests that are folded into one line each."""

from __future__ import annotations

import json
import os
import time
from itertools import chain, islice
from typing import TYPE_CHECKING

from sotbus.bus.feed.naming import format_route, format_time, mark_sender
from sotbus.bus.feed.runs import PAUSE_S, Folded, RequestRun, Runs
from sotbus.cli import layout, output
from sotbus.cli.messages import CONTINUATION, as_json
from sotbus.machine.text import counted
from sotbus.wire import message
from sotbus.wire.id_endings import SHOWN_ENDING

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from sotbus.bus.feed.merger import Merger
    from sotbus.wire.feed import FeedRow
    from sotbus.wire.results import PastMessage

MEASURED = 100
"""Number of lines whose names are measured before the first is printed, to align the texts."""

WIDEST_ROUTE = 44
"""Number of columns beyond which the names of one message do not push the other texts to the right."""

EXCERPT = 60
"""Number of characters of a run's last request or error that its line shows."""

MAX_LIVE = 8
"""Maximum number of runs that are shown while they grow. The others appear when they end."""

ERASE_LINE_ABOVE = b"\x1b[A\r\x1b[K"


class FeedPrinter:
    """The printer of the feed. A text's further lines are indented, so that none can pose as a message.

    While it follows, each run that may still grow has a line at the bottom, which is redrawn.
    """

    def __init__(self, *, as_json: bool, folds: bool, follows: bool) -> None:
        self._as_json = as_json
        self._folds = folds
        self._follows = follows
        self._width = 0
        self._runs = Runs()
        self._growing: dict[RequestRun, float] = {}  # each with the monotonic time of its last row
        self._drawn: list[str] = []

    def choose_lines(self, rows: Merger, most: int | None) -> tuple[Iterator[PastMessage | RequestRun], int]:
        """Return the last ``most`` lines of the past mail, or all, and the number of lines that it has."""
        lines: Iterable[PastMessage | RequestRun]
        if self._folds:
            lines = Folded(rows, self._runs)
            length = len(lines)
        else:
            lines = (row.message for row in rows)
            length = len(rows)
        return islice(lines, max(0, length - most) if most else 0, None), length

    def print_new(self, rows: Iterable[FeedRow]) -> None:
        """Print the mail that has arrived, and the runs that have ended."""
        self._print(self._fold_new(rows))

    def _fold_new(self, rows: Iterable[FeedRow]) -> Iterator[PastMessage | RequestRun]:
        rest = iter(rows)
        while batch := list(islice(rest, MEASURED)):
            runs = [self._runs.add(row) for row in batch]  # first, so that the beginning of a fast run is folded too
            for row, run in zip(batch, runs, strict=True):
                if run is not None and run.is_folded:
                    self._growing[run] = time.monotonic()
                else:
                    yield row.message
        for run, at in list(self._growing.items()):
            if run.is_closed or time.monotonic() - at > PAUSE_S:
                run.is_closed = True
                del self._growing[run]
                yield run

    def print_past(self, lines: Iterable[PastMessage | RequestRun]) -> None:
        """Print the result of :meth:`choose_lines`."""
        self._print(self._keep_growing(lines) if self._follows else lines)

    def _keep_growing(self, lines: Iterable[PastMessage | RequestRun]) -> Iterator[PastMessage | RequestRun]:
        for line in lines:
            if isinstance(line, RequestRun) and not line.is_over(time.time()):
                self._growing[line] = time.monotonic()
            else:
                yield line

    def _print(self, lines: Iterable[PastMessage | RequestRun]) -> None:
        """Print lines, and then redraw the runs that may still grow."""
        self._print_now(lines)
        live = [_clip(self._format(run, is_bold=False)) for run in list(self._growing)[-MAX_LIVE:]]
        if live != self._drawn and os.environ.get("TERM") != "dumb":
            self.erase()
            self._drawn = live
            for line in live:
                output.out(line)
        output.flush()

    def note(self, text: str) -> None:
        """Print a line on standard error."""
        self.erase()
        output.err(output.shown(text))

    def erase(self) -> None:
        """Remove the lines of the growing runs from the screen, before anything else is printed."""
        if self._drawn:
            output.out_lines(ERASE_LINE_ABOVE * len(self._drawn))
            self._drawn = []

    def _print_now(self, lines: Iterable[PastMessage | RequestRun]) -> None:
        rest = iter(lines)
        first = list(islice(rest, MEASURED))
        for line in first:
            self._measure(_format_route(line))
        for line in chain(first, rest):
            self.erase()
            output.out(as_json(json.dumps(line).encode()) if self._as_json else self._format(line))

    def _measure(self, route: str) -> None:
        if layout.cells(route) <= WIDEST_ROUTE:
            self._width = max(self._width, layout.cells(route))

    def _format(self, line: PastMessage | RequestRun, *, is_bold: bool = True) -> str:
        route = _format_route(line)
        self._measure(route)
        if isinstance(line, RequestRun):
            at = line.ended
            ending = "-"
            text = _summarise(line)
        else:
            at = line.at
            ending = line.id[-SHOWN_ENDING:] if message.is_token(line.id) else "-"
            text = message.shown_text(line.text).removesuffix("\n").replace("\n", f"\n{CONTINUATION}")
        heading = f"{format_time(at)}  {ending:<{SHOWN_ENDING}}  {layout.padded(route, self._width)}"
        return f"{output.colour(heading, output.BOLD) if is_bold else heading}  {text}"


def _format_route(line: PastMessage | RequestRun) -> str:
    if not isinstance(line, RequestRun):
        return format_route(line)
    return message.shown(f"{mark_sender(line.asker, is_verified=line.is_verified)} -> {line.responder}")


def _summarise(run: RequestRun) -> str:
    counts = [f"{counted(run.requests, 'request')} since {format_time(run.began)}"]
    counts += (f"{number} {message.shown(trouble)}" for trouble, number in run.troubles.items())
    if run.last_error is None:
        what, text = "last", run.last.text
    else:
        what, text = "last error", run.last_error.text.removeprefix("error: ")
    return f"[{', '.join(counts)}] {what}: {message.shown_line(text[:EXCERPT])}"


def _clip(line: str) -> str:
    """Shorten a line so that it takes one row of the terminal."""
    width = (output.terminal_width(1) or 80) - 1
    line = line[:width]
    while layout.cells(line) > width:
        line = line[:-1]
    return line
