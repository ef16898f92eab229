"""Codex's command line (as of 0.177.3)."""

from collections.abc import Mapping, Sequence

VALUE_OPTIONS = {
    "-a", "--ask-for-approval", "-c", "--config", "-C", "--cd", "-i", "--image", "-m", "--model", "-p", "--profile",
    "-s", "--sandbox", "--add-dir", "--disable", "--enable", "--local-provider",
}  # fmt: skip
"""Options that take the next argument as their value."""

ELSEWHERE = {"--remote", "--cloud"}
"""Options with which the conversation runs on another machine."""


def split(given: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """Return the options with their values, and the positional arguments."""
    options: dict[str, str] = {}
    operands: list[str] = []
    words = iter(given)
    for word in words:
        if word == "--":
            operands += words
        elif word.startswith("-"):
            name, _, value = word.partition("=")
            options[name] = next(words, "") if word in VALUE_OPTIONS else value
        else:
            operands.append(word)
    return options, operands


def operands_before_prompt(options: Mapping[str, str], operands: Sequence[str]) -> int:
    """Return how many positional arguments choose the conversation."""
    if list(operands[:1]) in (["resume"], ["fork"]):
        return 1 if "--last" in options else 2
    return 0


def unprompted_folder(given: Sequence[str]) -> str | None:
    """Return the folder if the arguments open a local terminal without a prompt, else None."""
    options, operands = split(given)
    if options.keys() & ELSEWHERE or len(operands) > operands_before_prompt(options, operands):
        return None
    return options.get("-C") or options.get("--cd") or "."


def is_terminal(given: Sequence[str]) -> bool:
    """Return whether the arguments certainly open a local terminal. A prompt alone could be a server's subcommand."""
    return "--no-daemon" in split(given)[0] or unprompted_folder(given) is not None
