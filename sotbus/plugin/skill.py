"""The skill that teaches an agent to use sotbus, with or without the MCP tools."""

from __future__ import annotations

import re
from importlib import resources

TOOL_COLUMN = re.compile(r"[^|\n]*\|$", re.MULTILINE)
"""The last cell of each row of the skill's table."""

WITHOUT_TOOLS = {
    "In a sandbox or without a shell, use the tools.\n\n": "",
    " (`idempotency_key`)": "",
}
"""The other passages about the tools, and their replacements."""


def read_skill(*, is_shell_only: bool) -> str:
    """Return the text of ``SKILL.md``, without the passages about the tools if the agent lacks them."""
    text = resources.files("sotbus.plugin").joinpath("SKILL.md").read_text("utf-8")
    if not is_shell_only:
        return text
    for passage, replacement in WITHOUT_TOOLS.items():
        text = text.replace(passage, replacement)
    return TOOL_COLUMN.sub("", text)
