"""What Claude Code's screen shows of its input box."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.api import Prompt, Screen

GLYPH = "❯\xa0"

RULE = "─"
"""What the borders above and below the box are made of."""

MARGIN = 2
"""Columns that stay free behind a line that is typed."""

MAIN = "  ● main"
"""The line of the agents' panel that is marked while the box is the session's own."""


def prompt_of(screen: Screen) -> Prompt | None:
    """The box of one line in which the cursor is, if it is that of the session's main agent."""
    row = screen.row
    if not 0 < row < len(screen.lines) - 1:
        return None
    above, below = screen.lines[row - 1].rstrip(), screen.lines[row + 1].rstrip()
    if not _is_border(above) or not _is_border(below):
        return None
    # A suggestion is dim, and goes away when somebody types.
    line = "".join(
        " " if (row, column) in screen.dim and cell != "\xa0" else cell for column, cell in enumerate(screen.lines[row])
    )
    glyph = len(line) - len(line.lstrip(" "))
    if not line[glyph:].startswith(GLYPH):
        return None
    panel = [text.rstrip() for text in screen.lines[row + 2 :] if "●" in text or "◯" in text]
    if panel and (not all(text.startswith("  ") for text in panel) or [t for t in panel if "●" in t] != [MAIN]):
        return None
    begin = glyph + len(GLYPH)
    text = line[begin:].rstrip(" ")
    if not text and screen.column - glyph not in (1, 2):
        return None
    from sotbus.api import Prompt

    return Prompt(text, len(below) - begin - MARGIN)


def _is_border(line: str) -> bool:
    """Whether a line is a rule from end to end, but for one label with blanks around it."""
    label = line.strip(RULE)
    if label and not (len(label) > 2 and label[0] == label[-1] == " " and RULE not in label):
        return False
    return line.startswith(RULE) and line.endswith(RULE)
