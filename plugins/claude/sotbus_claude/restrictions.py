"""The options that can restrict Claude Code (as of 2.1.358), including those that its help omits.

It restores none of them on a resume, and of its permission modes only ``plan``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import decode_json, read_tail, select_options

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

SPARE = "--bg-spare"
"""Marks a background process that got its options from the daemon, and not in its command line."""

FLAGS = ("--restricted", "--safe-mode", "--bare", "--strict-mcp-config", "--disable-slash-commands", "--no-chrome")

VALUES = (
    *("--settings", "--managed-settings", "--setting-sources", "--project-config-root", "--agent", "--agents"),
    *("--plugin-dir", "--plugin-dir-no-mcp", "--plugin-url", "--only-plugins"),  # a plugin's hooks may deny
    *("--system-prompt", "--append-system-prompt", "--append-subagent-system-prompt", "--plan-mode-instructions"),
    *("--system-prompt-file", "--append-system-prompt-file", "--append-subagent-system-prompt-file"),
)

LISTS = ("--disallowedTools", "--disallowed-tools", "--tools", "--mcp-config")
"""The last may replace a configured server with a narrower one."""

PRINT_ONLY = (
    *("--max-budget-usd", "--max-turns", "--task-budget", "--permission-prompts"),
    *("--permission-prompt-tool", "--input-format", "--initialize-fields"),  # the calling program may deny
)
"""Limits that a session in a terminal cannot have."""

MODE = "--permission-mode"

MODES = ("plan", "dontAsk", "default", "manual", "acceptEdits", "auto")
"""The permission modes that are stricter than some other. ``default`` is the hooks' name for ``manual``."""


def restricting_options(environ: Mapping[str, str], arguments: Sequence[str]) -> list[list[str]]:
    """Return the restricting options of a process. They include ``SPARE`` if they cannot be found."""
    if SPARE in arguments:
        try:
            arguments = decode_json(read_tail(f"{environ['CLAUDE_JOB_DIR']}/state.json"))["respawnFlags"]
        except (ValueError, LookupError, TypeError):
            return [[SPARE]]
    options = select_options(arguments, flags=FLAGS, values=(MODE, *VALUES, *PRINT_ONLY), lists=LISTS)
    return [option for option in options if option[0] != MODE or option[-1] in MODES]
