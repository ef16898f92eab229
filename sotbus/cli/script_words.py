"""The words of ``sotbus comm`` and the wrappers, which are those of sot-comm's scripts, as ``sotbus`` takes them.

The scripts take more for text than ``sotbus`` does, and agents that learned them go on calling them so (facts
8.2 and 8.4).
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

JOIN_VALUES = ("--name", "--expertise", "--pid")
"""Options of ``join`` that take the word after them."""


def as_sotbus(command: str, words: list[str]) -> list[str]:
    """A command's words after ``sotbus comm``, as the same command of ``sotbus`` is to have them."""
    if command == "send":
        return _send(words)
    return _join(words) if command == "join" else words


def _send(words: Sequence[str]) -> list[str]:
    """``--broadcast`` counts anywhere; a first ``@word`` is the target; every other word is text, ``--`` too.

    Help and ``--id ID`` count where they come first, as of ``sotbus send``: no script would send anything for them.
    """
    if words[:1] in (["-h"], ["--help"]):
        return list(words)
    first = 2 if words[:1] == ["--id"] else 0
    target: list[str] = []
    text: list[str] = []
    broadcast = False
    for word in words[first:]:
        if word == "--broadcast":
            broadcast = True
        elif word.startswith("@") and not (target or text or broadcast):
            target.append(word)
        elif word or text:
            text.append(word)
    to = ["--broadcast"] if broadcast else target
    return [*words[:first], *to, *(text if text in ([], ["-"]) else ["--", *text])]


def _join(words: Sequence[str]) -> list[str]:
    """The first word that is no option is the name, unless ``--name`` gives one; further ones are passed over."""
    options: list[str] = []
    names: list[str] = []
    rest = iter(words)
    for word in rest:
        if word in JOIN_VALUES:
            options += [word, *[value for value in (next(rest, None),) if value is not None]]
        else:
            (options if word.startswith("-") else names).append(word)
    named = any(option.partition("=")[0] == "--name" for option in options)
    return options if named or not names else [*options, f"--name={names[0]}"]
