"""The prompt that tells a resumed agent to go on. Hooks import it, to tell it from a prompt that the person typed."""

from __future__ import annotations

RESUMED = "You were interrupted, and 'sotbus spawn --resume' has brought you back."


def resume_prompt(words: str) -> str:
    """Return the prompt, given the agent program's phrase for reading mail."""
    return (
        f"{RESUMED} Check what was already done before you repeat a step. Mail may be waiting: {words}. "
        "Then go on with your work."
    )
