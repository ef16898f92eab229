"""Default instructions to agents about sotbus's commands and tools. A harness may replace them.

Each text names both, because a hook cannot tell whether its agent's shell is sandboxed or denied.
"""

READ_MAIL = "run sotbus poll (in a sandbox or without a shell, use the sotbus tool 'inbox')"
"""The part of a wake, a notice or a held turn that asks the agent to read its mail."""

TOOLS = "'send', 'ask', 'inbox' to read your mail, 'reply', and 'list' for addresses"

USAGE = (
    "Write with: sotbus send NAME@NODE 'TEXT'. Wait for an answer with: sotbus ask --wait 90s NAME@NODE 'TEXT'. "
    "Read your mail with sotbus poll, and answer with: sotbus reply ID 'TEXT'. sotbus recipients lists addresses. "
    f"In a sandbox or without a shell, use the sotbus tools instead: {TOOLS}."
)
"""The greeting's instructions for reading and sending mail."""
