"""Codex's command line (as of 0.177.3)."""

from collections.abc import Mapping, Sequence

from sotbus.api import select_options

VALUE_OPTIONS = {
    "-a", "--ask-for-approval", "-c", "--config", "-C", "--cd", "-i", "--image", "-m", "--model", "-p", "--profile",
    "-s", "--sandbox", "--add-dir", "--disable", "--enable", "--local-provider",
}  # fmt: skip
"""Options that take the next argument as their value."""

ELSEWHERE = {"--remote", "--cloud"}
"""Options with which the conversation runs on another machine."""

SETTINGS = ("-c", "--config", "-p", "--profile", "--disable", "--enable")
"""Options that change its settings. A terminal that has one runs without the daemon, or passes it on to the daemon."""

RESTORED_KEYS = ("sandbox_mode", "approval_policy", "approvals_reviewer", "default_permissions")
"""Settings that a resume restores from the last turn, as it does ``--sandbox`` and ``--ask-for-approval``.

Repeating one would undo a later change, such as a stricter choice in ``/permissions``.
"""

GRACE = "mcp_optional_startup_grace_ms"
"""The setting that ``sotbus spawn`` adds at each start."""

WEB_SEARCH = "--web-search"
"""An option of ``codex exec``. Each of its modes except ``live`` restricts."""


def restricting_options(given: Sequence[str], flags: Sequence[str]) -> list[list[str]]:
    """Return the options that change its settings, unless a resume restores them, and any of ``flags``."""
    flags = [flag for flag in flags if flag != WEB_SEARCH]
    options = select_options(given, flags=flags, values=(*SETTINGS, WEB_SEARCH))
    options = [option for option in options if option != [WEB_SEARCH, "live"]]
    return [option for option in options if option[-1].partition("=")[0].strip() not in (*RESTORED_KEYS, GRACE)]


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
