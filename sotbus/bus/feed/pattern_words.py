"""The words that a text must have to match a regular expression."""

from __future__ import annotations

import re
from importlib import import_module
from typing import Any

from sotbus.bus.feed.sieve import ODD_TEXT, Clue, choose_word

MAX_WORDS = 16
"""Maximum number of alternatives. Searching for more would take as long as parsing."""

ENOUGH = 6
"""Length from which a word counts as rare, so that fewer words are better than longer ones."""

_NO_WORDS = [""]


def find_clue(pattern: re.Pattern[str]) -> Clue:
    """Return the clue of a line whose text matches a pattern."""
    try:
        parsed = import_module("re._parser").parse(pattern.pattern, pattern.flags)
        ignores_case = bool(pattern.flags & re.IGNORECASE) or re.search(r"\(\?[a-z]*i", pattern.pattern) is not None
        words = _find_words(parsed, ignores_case=ignores_case)
    except (ImportError, AttributeError, TypeError, ValueError, RecursionError):  # the parser is not a public API
        return Clue(_NO_WORDS)
    return Clue(words, [ODD_TEXT], ignores_case=ignores_case)


def _find_words(sequence: Any, *, ignores_case: bool) -> list[str]:
    """Return words of which each match of a parsed sequence has one. An unknown element only ends a word."""
    choices = []
    runs = [""]
    for operator, argument in sequence:
        if operator.name == "LITERAL":
            runs[-1] += chr(argument)
            continue
        runs.append("")
        if branches := _list_branches(operator.name, argument):
            choices.append([word for branch in branches for word in _find_words(branch, ignores_case=ignores_case)])
    choices += [[choose_word(run, ignores_case=ignores_case)] for run in runs]
    return max((words for words in choices if len(words) <= MAX_WORDS), key=_rate)


def _list_branches(operator: str, argument: Any) -> list[Any]:
    """Return the sequences of which a match of this element must contain one, or none if that is unknown."""
    if operator == "BRANCH":
        return list(argument[1])
    if operator == "SUBPATTERN":
        return [argument[3]]
    if operator in ("MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT") and argument[0] >= 1:
        return [argument[2]]
    return []


def _rate(words: list[str]) -> tuple[int, int, int]:
    shortest = min(map(len, words))
    return min(shortest, ENOUGH), -len(words), shortest
