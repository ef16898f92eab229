"""How ``sotbus spawn`` starts Claude Code (as of 2.1.358)."""

from collections.abc import Sequence

IDENTITY_VARIABLES = (
    "AI_AGENT",
    "CLAUDECODE",
    "CLAUDE_CODE_CHILD_NOTES_DIR",
    "CLAUDE_CODE_CHILD_SESSION",
    "CLAUDE_CODE_ENTRYPOINT",
    "CLAUDE_CODE_LAUNCHED_BY_SESSION_IDS",
    "CLAUDE_CODE_MESSAGING_SOCKET",
    "CLAUDE_CODE_MESSAGING_TOKEN",
    "CLAUDE_CODE_SESSION_ATTENDED",
    "CLAUDE_CODE_SESSION_ID",
    "CLAUDE_PID",
    "CLAUDE_PROJECT_DIR",
)
"""What Claude Code tells its commands about their session. A spawned session must not inherit these."""

PROMPT = "You were started by 'sotbus spawn' with a task. Read it with 'sotbus poll', then carry it out."


def arguments(given: Sequence[str], *, has_task: bool, has_node: bool) -> list[str]:
    """The arguments to start Claude Code with. A node wakes it for its task; without a node it needs a prompt.

    Claude Code uses only its first prompt, so one that follows the caller's options takes precedence over ours.
    """
    has_prompt = "--" in given or (given and not given[0].startswith("-"))
    return [*given, "--", PROMPT] if has_task and not has_node and not has_prompt else list(given)
