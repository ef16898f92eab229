"""How ``sotbus spawn`` starts Codex (as of 0.177.3)."""

from collections.abc import Sequence

from sotbus_codex.command_line import ELSEWHERE, GRACE, operands_before_prompt, split

PROMPT = "You were started by 'sotbus spawn' with a task. Read it with the sotbus tool 'inbox', then carry it out."

WAIT_FOR_TOOLS = f"--config={GRACE}=60000"
"""Without this, the first turn can start before ``sotbus mcp`` does, and then has no tool to read the task with."""


def arguments(given: Sequence[str], *, has_task: bool) -> list[str]:
    """The arguments to start Codex with.

    The shared daemon gives every conversation the environment of the terminal that started it, so a spawned session
    runs without it. Codex runs no hook before its first prompt, so a task needs one even if a node is running.
    """
    options, operands = split(given)
    if options.keys() & ELSEWHERE or operands[:1] in (["exec"], ["e"], ["review"]):
        return list(given)
    words = list(given) if "--no-daemon" in options else ["--no-daemon", *given]
    if has_task and len(operands) == operands_before_prompt(options, operands):
        words += [PROMPT] if "--" in given else ["--", PROMPT]
    return [WAIT_FOR_TOOLS, *words] if has_task else words
