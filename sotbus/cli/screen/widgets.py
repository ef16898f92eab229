"""The widgets of ``sotbus top``. They draw plain text, and never parse markup."""

from __future__ import annotations

import re
from bisect import bisect_right
from functools import lru_cache
from itertools import accumulate
from typing import TYPE_CHECKING, Generic, TypeVar

from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.segment import Segment
from rich.style import Style
from rich.text import Text
from textual.geometry import Region, Size
from textual.scroll_view import ScrollView
from textual.strip import Strip
from textual.widget import Widget

from sotbus.cli.screen.tables import StyledLine

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable, Sequence

T = TypeVar("T")

MARGIN = 2
"""Columns before each line of a list, for the selection mark."""

_CONTINUED = re.compile(r"^ {0,9}(?:│ )?")
"""Pattern for a line's indentation and vertical bar, which are repeated on each continuation when it is wrapped."""

_CONSOLE = Console()


def wrapped(lines: Iterable[StyledLine], width: int) -> list[StyledLine]:
    """Wrap styled lines to ``width`` columns. Lines break between words, and a word is split only if it is too long."""
    return [StyledLine(part, style) for text, style in lines for part in _parts(text, width)]


@lru_cache(4096)  # each refresh and each key draws the same messages again
def _parts(text: str, width: int) -> list[str]:
    rest = _CONTINUED.sub("", text, count=1)
    head = text[: len(text) - len(rest)]
    return [head + part.plain.rstrip() for part in Text(rest).wrap(_CONSOLE, max(2, width - len(head)))]


def _strip(text: str, style: Style, width: int) -> Strip:
    if cell_len(text) > width:
        text = set_cell_size(text, max(0, width - 1)) + "…"
    return Strip([Segment(text, style)]).adjust_cell_length(width, style)


class Lines(Widget):
    """A widget that shows a few lines of text, each clipped to its width. Its height is the number of lines."""

    lines: Sequence[StyledLine] = ()

    def show(self, *lines: StyledLine) -> None:
        if lines != self.lines:
            self.lines = lines
            self.styles.height = len(lines)
            self.refresh()

    def render_line(self, y: int) -> Strip:
        text, style = self.lines[y] if y < len(self.lines) else StyledLine("")
        return _strip(text, self.rich_style + Style.parse(style), self.size.width)


class Items(ScrollView, Generic[T], can_focus=False):
    """A scrolling list whose items have one or more lines, and of which one is selected.

    Only the visible items are laid out. Textual's DataTable measures every cell after each change, which takes too long
    for a thousand rows.
    """

    DEFAULT_CSS = "Items { height: 1fr; overflow: hidden scroll; scrollbar-size-vertical: 1; }"

    def __init__(self) -> None:
        super().__init__()
        self.items: Sequence[T] = ()
        self._starts = [0]
        self._lines_of: Callable[[T], Sequence[StyledLine]] = lambda _: ()
        self._key_of: Callable[[T], Hashable] = id
        self._at = 0  # the selected line
        self.chosen: Hashable = None  # the key of the item that was selected last, even while it is missing

    @property
    def text_width(self) -> int:
        return self.app.size.width - MARGIN - 1

    @property
    def selected(self) -> T | None:
        return self.items[self._index(self._at)] if self.items else None

    @property
    def visible_items(self) -> Sequence[T]:
        top = round(self.scroll_y)
        return self.items[self._index(top) : self._index(top + self.size.height - 1) + 1]

    def show(
        self,
        items: Sequence[T],
        heights: Iterable[int],
        lines_of: Callable[[T], Sequence[StyledLine]],
        key_of: Callable[[T], Hashable],
    ) -> None:
        """Replace the list's items.

        The selected item stays selected if it is still in the list. Otherwise the selection stays on the same line.
        """
        within, below_top = self._at - self._starts[self._index(self._at)], self._at - round(self.scroll_y)
        self.items, self._lines_of, self._key_of = items, lines_of, key_of
        self._starts = list(accumulate(heights, initial=0))
        self.virtual_size = Size(self.text_width, self._starts[-1])
        index = next((index for index, item in enumerate(items) if key_of(item) == self.chosen), None)
        line = self._at if index is None else min(self._starts[index] + within, self._starts[index + 1] - 1)
        if line != self._at:
            self.scroll_to(y=line - below_top, animate=False, immediate=True)
        self._at = max(0, min(line, self._starts[-1] - 1))
        self.refresh()

    def clear(self) -> None:
        """Remove all items, and reset the selection, so that the next :meth:`show` selects its first item."""
        self.items, self._starts, self._at, self.chosen = (), [0], 0, None
        self.scroll_to(y=0, animate=False, immediate=True)

    def move(self, lines: int) -> None:
        """Move the selection down by ``lines`` lines, or up if the number is negative.

        An item can have several lines. If the item that is reached fits on the screen, the selection moves to its first
        line. Within a taller item, the selection can stop on any line, so that all of the item can be read.
        """
        if not self.items:
            return
        line = max(0, min(self._at + lines, self._starts[-1] - 1))
        start, end = self._span(line)
        if end - start <= self.size.height and lines > 0 and start <= self._at and end < self._starts[-1]:
            start, end = self._span(line := end)
        if end - start > self.size.height:
            start, end = line, line + 1
        self._at, self.chosen = start, self._key_of(self.items[self._index(start)])
        self.scroll_to_region(Region(0, start, 1, end - start), animate=False, immediate=True)
        self.refresh()

    def on_resize(self) -> None:
        """Keep the selection in view when the list's height changes."""
        if self.chosen is not None and self.selected is not None and self._key_of(self.selected) == self.chosen:
            self.move(0)

    def render_line(self, y: int) -> Strip:
        line, width = y + round(self.scroll_y), self.size.width - 1
        if line >= self._starts[-1]:
            return Strip.blank(width, self.rich_style)
        index = self._index(line)
        text, style = self._lines_of(self.items[index])[line - self._starts[index]]
        is_selected = line == self._at
        whole = self.rich_style + Style.parse(style) + Style(reverse=is_selected)
        return _strip(f"{'>' if is_selected else '':<{MARGIN}}{text}", whole, width)

    def _index(self, line: int) -> int:
        return bisect_right(self._starts, line) - 1

    def _span(self, line: int) -> tuple[int, int]:
        index = self._index(line)
        return self._starts[index], self._starts[index + 1]
