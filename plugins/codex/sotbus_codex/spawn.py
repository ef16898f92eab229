"""How ``sotbus spawn`` starts Codex (as of 0.177.3)."""

from collections.abc import Sequence

PROMPT = "You were started by 'sotbus spawn' with a task. Read it with the sotbus tool 'inbox', then carry it out."

WAIT_FOR_TOOLS = "--config=mcp_optional_startup_grace_ms=60000"
"""Without this, the first turn can start before ``sotbus mcp`` does, and then has no tool to read the task with."""

VALUE_OPTIONS = {
    "-a", "--ask-for-approval", "-c", "--config", "-C", "--cd", "-i", "--image", "-m", "--model", "-p", "--profile",
    "-s", "--sandbox", "--add-dir", "--disable", "--enable", "--local-provider",
}  # fmt: skip
"""Options that take the next argument as their value."""


def arguments(given: Sequence[str], *, has_task: bool) -> list[str]:
    """The arguments to start Codex with.

    The shared daemon gives every conversation the environment of the terminal that started it, so a spawned session
    runs without it. Codex runs no hook before its first prompt, so a task needs one even if a node is running.
    """
    options, operands = _split(given)
    if options & {"--remote", "--cloud"} or operands[:1] in (["exec"], ["e"], ["review"]):
        return list(given)
    words = list(given) if "--no-daemon" in options else ["--no-daemon", *given]
    before_prompt = 0
    if operands[:1] in (["resume"], ["fork"]):
        before_prompt = 1 if "--last" in options else 2
    if has_task and len(operands) == before_prompt:
        words += [PROMPT] if "--" in given else ["--", PROMPT]
    return [WAIT_FOR_TOOLS, *words] if has_task else words


def _split(given: Sequence[str]) -> tuple[set[str], list[str]]:
    """The names of the options, and the positional arguments."""
    options: set[str] = set()
    operands: list[str] = []
    words = iter(given)
    for word in words:
        if word == "--":
            operands += words
        elif word.startswith("-"):
            options.add(word.partition("=")[0])
            if word in VALUE_OPTIONS:
                next(words, None)
        else:
            operands.append(word)
    return options, operands
