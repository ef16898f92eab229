"""The editor for the input line of ``sotbus top``. It only holds the text; the app passes it the keys and draws it.

Textual's Input widget is not used, for two reasons. First, it gets keys only while it has the focus, and the focus
moves asynchronously. If the key that opens the input line arrived together with the text, as happens over ssh, the
text's letters could run as commands. Second, the widget drops all but the first line of a paste.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.bus.values import Sent
    from sotbus.wire.results import SendResult

CURSOR = "▏"


@dataclass(eq=False)
class LineEditor:
    """The text that the user is typing, split at the cursor into ``before`` and ``after``.

    The text is a message, which ``deliver`` sends to ``recipient``. If ``deliver`` is None, the text is the filter for
    the list of sessions.
    """

    question: str
    deliver: Callable[[str], Awaitable[Sent | SendResult]] | None = None
    recipient: str = ""
    before: str = ""
    after: str = ""

    @property
    def text(self) -> str:
        return self.before + self.after

    def insert(self, text: str) -> None:
        """Insert text at the cursor, converting the carriage returns that a terminal sends for pasted line breaks."""
        self.before += re.sub(r"\r\n?", "\n", text)

    def edit(self, key: str) -> None:
        """Apply an editing key, such as ``left`` or ``backspace``, to the text. Any other key is ignored."""
        before, after = self.before, self.after
        self.before, self.after = {
            "left": (before[:-1], before[-1:] + after),
            "right": (before + after[:1], after[1:]),
            "home": ("", before + after),
            "end": (before + after, ""),
            "backspace": (before[:-1], after),
            "delete": (before, after[1:]),
            "ctrl+u": ("", after),
            "ctrl+w": (before[: before.rstrip().rfind(" ") + 1], after),
        }.get({"ctrl+a": "home", "ctrl+e": "end"}.get(key, key), (before, after))

    def around_cursor(self, most: int) -> str:
        """Return the text around the cursor: up to ``most`` characters before it, and a quarter as many after it."""
        before, after = (shown(part.replace("\n", "↵")) for part in (self.before[-most - 1 :], self.after[:most]))
        before = before if len(before) <= most else f"…{before[-most:]}"
        return before + CURSOR + (after if len(after) <= most // 4 else f"{after[: most // 4]}…")
