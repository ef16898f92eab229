"""Parsing of durations and points in time as people type them.

Every command-line option and API argument that takes a duration or a time is parsed here.
"""

from __future__ import annotations

import math

from sotbus.text import quoted

DAY_S = 86400

UNITS = {
    name: length_s
    for names, length_s in {
        "ms": 0.001,
        "s sec secs second seconds": 1,
        "m min mins minute minutes": 60,
        "h hr hrs hour hours": 3600,
        "d day days": DAY_S,
        "w week weeks": 7 * DAY_S,
    }.items()
    for name in names.split()
}
"""The length in seconds of each unit of a duration."""

MAX_WHOLE_S = 10**9 * DAY_S
"""The longest duration that can be sent to a node, which stores it in 64 bits."""

MAX_LENGTH = 400
"""Maximum length of a text that is matched against the duration patterns."""

LAST_S = 253402300799
"""The latest supported Unix time, the end of the year 9999. Timestamps have four digits for the year."""

_PART = r"(\d+(?:\.\d+)?|\.\d+) *([a-z]+) *"
_CLOCK = r"(?:(\d+)-)?(\d+):(\d\d):(\d\d)"
"""A duration as Slurm and ps(1) print it: ``[DAYS-]HOURS:MINUTES:SECONDS``."""

_DATE = r"(\d{4}-\d\d-\d\d|(?:19|20)\d{6})(?:[T ](\d[\d:.,]*) ?(Z|[+-][\d:]+)?)?"
_DATE_LIKE = r"\d{10,}|\d+\.\d+|0\d{5}|([0-3]\d[0-3]\d)?20[23]\d|20[23]\d(0[1-9]|1[0-2])"
"""Bare numbers that are rejected as a point in time, because they look more like a date than like seconds ago.

Examples are a Unix time, 5.1, 050127, 05012027, 2027 and 202701.
"""


def duration_s(text: str, bare_s: int = 1) -> float:
    """Parse a positive duration into seconds: ``90``, ``0.5``, ``10m``, ``1h30m``, ``2 days``, ``01:30:00``.

    :param bare_s: the unit of a bare number, in seconds.

    *Errors*: ValueError.
    """
    try:
        length_s = float(text) * bare_s
    except ValueError:
        length_s = sum(float(number) * UNITS.get(unit, math.nan) for number, unit in _parts(with_plain_units(text)))
    if not 0 < length_s < math.inf:
        raise ValueError(f"{quoted(text)} is not a positive duration, such as 90s, 10m, 1h30m, 3d or 01:30:00")
    return length_s


def with_plain_units(text: str) -> str:
    """Rewrite a duration with units in lower case, the form that every release reads. It is not validated.

    *Errors*: ValueError if it is ambiguous.
    """
    lower = text.lower()
    if len(text) > MAX_LENGTH or (lower == text and ":" not in text):
        return text
    import re

    if clock := re.fullmatch(_CLOCK, text.strip()):
        return "".join(f"{int(n)}{unit}" for n, unit in zip(clock.groups("0"), "dhms", strict=True) if int(n))
    if short := re.fullmatch(r"(\d+):(\d\d)", text.strip()):
        first, second = map(int, short.groups())
        raise ValueError(f"{quoted(text)} is ambiguous; write {first}h{second}m or {first}m{second}s")
    if re.search(r"[\d ]M(?![A-Za-z])", text) and not re.search(r"[\d ][hs]", lower):  # unlike 1H30M
        raise ValueError(f"{quoted(text)} is ambiguous; write m for minutes, or d for days if M means months")
    return lower


def _parts(text: str) -> list[tuple[str, str]]:
    """Split a duration into ``(number, unit)`` pairs. Return ``[]`` if it has another form."""
    if len(text) > MAX_LENGTH:
        return []
    if text[:-1].isdecimal():  # the usual form, without the slow import
        return [(text[:-1], text[-1])]
    import re

    return re.findall(_PART, text) if re.fullmatch(f"(?:{_PART})+", text.strip()) else []


def whole_seconds(text: str) -> int:
    """Parse a duration and round it up to whole seconds. *Errors*: ValueError."""
    length_s = duration_s(text)
    if length_s > MAX_WHOLE_S:
        raise ValueError(f"{quoted(text)} is too long; omit the duration for no limit")
    return max(1, math.ceil(round(length_s, 6)))  # 1.1h is 3960.0000000000005


def time_s(text: str, now_s: float) -> float:
    """Parse a point in time into Unix time, clamped to the years 1970 to 9999. *Errors*: ValueError.

    Accepts an ISO 8601 date with an optional time (local unless it has an offset), ``today``, ``yesterday``,
    ``@SECONDS`` since the epoch, and a duration before ``now_s``.
    """
    import re
    from datetime import datetime, timedelta

    word = text.strip()
    examples = "a time such as 2h, yesterday, 2027-01-05, 2027-01-05T17:00:00+01:00 or @1799164800"
    if date := re.fullmatch(_DATE, word.upper().replace("UTC", "Z")):
        try:
            found_s = datetime.fromisoformat(f"{date[1]}T{date[2] or '00'}{date[3] or ''}").timestamp()
        except (ValueError, OverflowError) as error:
            raise ValueError(f"{quoted(text)} is not a valid date ({error}); expected {examples}") from None
    elif word in ("today", "yesterday"):
        midnight = datetime.fromtimestamp(now_s).replace(hour=0, minute=0, second=0, microsecond=0)
        found_s = (midnight - timedelta(days=word == "yesterday")).timestamp()
    elif re.fullmatch(r"@\d{1,11}(\.\d+)?", word):
        found_s = float(word[1:])
    elif re.fullmatch(_DATE_LIKE, word):
        raise ValueError(f"{quoted(text)} is ambiguous; add the unit s for seconds ago, or give {examples}")
    elif re.fullmatch(_CLOCK, word):
        raise ValueError(f"{quoted(text)} is ambiguous; add ' ago' for a duration, or give {examples}")
    else:
        try:
            found_s = now_s - duration_s(word.removesuffix(" ago"))
        except ValueError:
            raise ValueError(f"{quoted(text)} is not a valid time; expected {examples}") from None
    return min(max(found_s, 0), LAST_S)
