"""The limits on what an agent program passes on to its model, and the size of a page of mail that fits them.

Agent programs cut longer output, so its mail would count as read although the model has not seen it. Each agent's
plugin states its :class:`OutputLimits`, and everything that shows mail to an agent takes its :class:`PageSize` from
those.
"""

from dataclasses import dataclass

SMALLEST_BYTES = 8192
"""The smallest limit of any known agent program, which is assumed where nothing else is known."""

FEWEST_LINES = 2000
"""The same for the number of lines."""

OWN_PERCENT = 90
"""The share of a limit that a page may take. The rest is left for the headers that the agent program adds."""

MAX_PAGE_BYTES = 16_000
"""Maximum size of any page. Larger ones would fill a model's context before it could act on their first message."""


class PageSize:
    """The room for one output to a model: ``room`` bytes, as :meth:`measure` counts them."""

    def __init__(self, limit_bytes: int, limit_lines: int) -> None:
        self.room = min(limit_bytes * OWN_PERCENT // 100, MAX_PAGE_BYTES)
        lines = limit_lines * OWN_PERCENT // 100
        self._newline_bytes = max(2, self.room // lines + 1)  # so that a page which fits has few enough lines too

    def measure(self, text: str) -> int:
        """Return the room that a text takes as a JSON string, since agent programs may cut it in that form."""
        size = len(text.encode("utf-8", "backslashreplace"))
        size += sum(map(text.count, '"\\\t'))
        size += text.count("\n") * (self._newline_bytes - 1)
        if not text.isprintable():
            size += 5 * sum(text.count(chr(code)) for code in range(32) if chr(code) not in "\t\n")
        return size

    def fits(self, text: str) -> bool:
        """Check whether a text fits on a page of its own."""
        return self.measure(text) <= self.room


@dataclass(kw_only=True, eq=False)
class OutputLimits:
    """The most that an agent program passes on to its model uncut, with default settings and any of its models.

    A limit in characters or tokens may be given as bytes, since neither is shorter than one byte of UTF-8.

    :param tool_bytes: of an MCP tool's result.
    :param shell_bytes: of a shell command's output, also if the command fails.
    :param hook_bytes: of the text that a hook adds to the conversation.
    :param lines: of any of these.
    """

    tool_bytes: int = SMALLEST_BYTES
    shell_bytes: int = SMALLEST_BYTES
    hook_bytes: int = SMALLEST_BYTES
    lines: int = FEWEST_LINES

    @property
    def tool_page(self) -> PageSize:
        return PageSize(self.tool_bytes, self.lines)

    @property
    def shell_page(self) -> PageSize:
        return PageSize(self.shell_bytes, self.lines)

    @property
    def hook_page(self) -> PageSize:
        return PageSize(self.hook_bytes, self.lines)
