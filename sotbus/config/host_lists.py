"""Translation of Slurm's host lists, such as ``login[01-12]``, into the shell patterns that a login pool stores."""

from __future__ import annotations

import math
import re
from itertools import groupby, product

from sotbus.machine.text import quoted

MAX_PATTERNS = 500
"""The most shell patterns that a host list may become, each for up to ten hosts. Hooks match all of them."""

EXAMPLES = "expected a form such as 'login*', 'login[01-12]' or 'ln[1,3],head'"

_NAME = r"(?:[\w.*?!-]|\[[\w.!,-]+\])+"
_NUMBERS = r"\d{1,9}(?:-\d{1,9})?"


def to_shell_patterns(text: str) -> str:
    """Return comma-separated shell patterns for a mixture of those and host lists. *Errors*: ValueError.

    Brackets hold a host list if they have a comma, or one rising range with a bound of several digits. Others, such as
    ``[12]`` and ``[0-35-9]``, match one character, as in a shell.
    """
    if not re.fullmatch(r"[^\[\]]*(?:\[[^\[\]]*\][^\[\]]*)*", text):
        raise ValueError(f"{quoted(text)} has an unmatched bracket; {EXAMPLES}")
    if not re.fullmatch(f"{_NAME}(?:,{_NAME})*", text, re.ASCII):
        raise ValueError(f"{quoted(text)} is not a pattern of host names; {EXAMPLES}")
    patterns: list[str] = []
    for name in re.findall(_NAME, text):
        parts = [_alternatives(part) for part in re.split(r"(\[.*?\])", name)]
        if math.prod(map(len, parts)) > MAX_PATTERNS:
            raise _too_many(name)
        patterns += map("".join, product(*parts))
    return ",".join(patterns)


def _alternatives(part: str) -> list[str]:
    """Return the shell patterns for one pair of brackets, or for the text between two."""
    inside = part[1:-1] if part.startswith("[") else ""
    if "," in inside:
        return [pattern for numbers in inside.split(",") for pattern in _range_patterns(numbers, part)]
    if "-" in inside and re.fullmatch(_NUMBERS, inside):
        low, high = inside.split("-")
        is_shell_set = int(low) > int(high) and low[-1] < high[0]  # [13-5] is 1, 3, 4 or 5
        if not is_shell_set:
            return _range_patterns(inside, part)
    return [part]


def _range_patterns(numbers: str, part: str) -> list[str]:
    """Return the shell patterns for ``N`` or ``LOW-HIGH``. As in Slurm, numbers are padded to the width of ``LOW``."""
    low, _, high = numbers.partition("-")
    if not re.fullmatch(_NUMBERS, numbers) or int(low) > int(high or low):
        raise ValueError(f"{quoted(numbers)} in {quoted(part)} is not a number or a rising range; {EXAMPLES}")
    wanted = range(int(low), int(high or low) + 1)
    if len(wanted) > 10 * MAX_PATTERNS:
        raise _too_many(part)
    patterns = []
    for start, names in groupby((str(number).zfill(len(low)) for number in wanted), lambda name: name[:-1]):
        digits = [name[-1] for name in names]
        patterns.append(start + (f"[{digits[0]}-{digits[-1]}]" if len(digits) > 1 else digits[0]))
    return patterns


def _too_many(text: str) -> ValueError:
    return ValueError(f"{quoted(text)} lists too many hosts; use a pattern such as 'login*'")
