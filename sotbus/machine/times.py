"""Parsing of durations and points in time as people type them, and formatting of times for people.

Every command-line option and API argument that takes a duration or a time is parsed here. People see local time;
JSON, files and the wire have UTC.
"""

from __future__ import annotations

import math
import re
import time
from typing import TYPE_CHECKING

from sotbus.machine.text import quoted

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import date, datetime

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

_ISO_DATE = r"(\d{4}-\d\d-\d\d|(?:19|20)\d{6})(?:[T ](\d\d[\d:.,]*) ?(Z|[+-][\d:]+)?)?"
_DATE_LIKE = (
    r"\d{10,}|\d+\.\d+|0\d+|([01]?\d|2[0-4])([0-5]\d){0,2}"
    r"|([0-3]\d[0-3]\d)?20[23]\d|20[23]\d(0[1-9]|1[0-2])|(19|20)\d{6}"
)
"""Bare numbers that are rejected as a point in time, because they look more like a date or time than like seconds ago.

Examples are a Unix time, 5.1, 0930, 9, 1430, 05012027, 2027 and 202701.
"""

_TIME_OF_DAY = r"(?<![^ ])(\d\d?(?::\d\d){0,2} ?[ap]m|\d\d?(?::\d\d){1,2}) ?(z|utc|gmt|[+-]\d\d:?\d\d)?(?![^ ])"
"""A time of day and its optional zone, as whole words."""

_TIME_FORMATS = ("%H:%M", "%H:%M:%S", "%I%p", "%I:%M%p", "%I:%M:%S%p")

_DAY_FORMATS = ("%b %d", "%B %d", "%d %b", "%d %B", "%a %b %d", "%a %d %b")
"""The formats of a day that may have a year after it. Day and month in digits are ambiguous unless the year leads."""

_DATE_FORMATS = ("%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", *(f"{day} %Y" for day in _DAY_FORMATS))

_EXAMPLES = "a time such as 2h, 09:30, yesterday, '2027-01-05 17:00', 2027-01-05T17:00:00+01:00 or @1799164800"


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
    """Rewrite a duration with units in lower case. It is not validated.

    *Errors*: ValueError if it is ambiguous.
    """
    lower = text.lower()
    if len(text) > MAX_LENGTH or (lower == text and ":" not in text):
        return text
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
    return re.findall(_PART, text) if re.fullmatch(f"(?:{_PART})+", text.strip()) else []


def whole_seconds(text: str) -> int:
    """Parse a duration and round it up to whole seconds. *Errors*: ValueError."""
    length_s = duration_s(text)
    if length_s > MAX_WHOLE_S:
        raise ValueError(f"{quoted(text)} is too long; omit the duration for no limit")
    return max(1, math.ceil(round(length_s, 6)))  # 1.1h is 3960.0000000000005


def time_s(text: str, now_s: float) -> float:
    """Parse a past point in time into Unix time, at the earliest 0. *Errors*: ValueError, also for a future one.

    Accepts a day, a time of day or both (local unless there is an offset), ``@SECONDS`` since the epoch, and a duration
    before ``now_s``. That covers every form in which a command prints a time.
    """
    word = " ".join(text[: MAX_LENGTH + 1].split()).strip("[](),")
    if re.fullmatch(r"@\d{1,11}(\.\d+)?", word):
        found_s = float(word[1:])
    elif (moment_s := _moment_s(word, now_s)) is not None:
        found_s = moment_s
    elif re.fullmatch(_DATE_LIKE, word):
        raise ValueError(f"{quoted(text)} is ambiguous; add the unit s for seconds ago, or give {_EXAMPLES}")
    elif re.match(r"\d\d?[./-]\d\d?[./-]\d|\d\d?/\d", word):
        raise ValueError(f"{quoted(text)} is ambiguous; write the year first, in {_EXAMPLES}")
    else:
        try:
            found_s = now_s - duration_s(re.sub(r"(?i) ago$", "", word))
        except ValueError:
            raise ValueError(f"{quoted(text)} is not a valid time; expected {_EXAMPLES}") from None
        if ":" in word and not word.lower().endswith(" ago"):
            raise ValueError(f"{quoted(text)} is ambiguous; add ' ago' for a duration, or give {_EXAMPLES}")
    if found_s > now_s:
        raise ValueError(f"{quoted(text)} is in the future; it is now {local_minute(now_s)}")
    return max(found_s, 0)


def _moment_s(word: str, now_s: float) -> float | None:
    """Parse a day, a time of day or both into Unix time. Return None if the text is none of these.

    A text that fits several days, such as ``23:00`` or ``monday``, means the last such time up to ``now_s``.
    """
    from datetime import datetime

    lower = word.lower().replace(", ", " ").replace("noon", "12:00").replace("midnight", "00:00")
    if lower in ("now", "just now"):
        return now_s
    try:
        if iso := re.fullmatch(_ISO_DATE, word.upper().replace("UTC", "Z")):
            return datetime.fromisoformat(f"{iso[1]}T{iso[2] or '00'}{iso[3] or ''}").timestamp()
        found = re.search(_TIME_OF_DAY, lower)
        clock = _parse(found[1].replace(" ", "") if found else "00:00", _TIME_FORMATS)
        offset = found[2] if found else None
        zone = _parse(re.sub("z|utc|gmt", "Z", offset), ["%z"]).tzinfo if offset else None
        rest = " ".join(re.sub(_TIME_OF_DAY, "", lower, count=1).split())
        if not (found or rest):
            return None
        days = _list_days(rest, datetime.fromtimestamp(now_s, zone).date())
        moments = [datetime.combine(day, clock.time(), zone).timestamp() for day in days]
        return max((moment_s for moment_s in moments if moment_s <= now_s), default=min(moments))
    except (ValueError, OverflowError):
        return None


def _list_days(text: str, today: date) -> list[date]:
    """Return the recent days that a text may mean. An empty one fits every day. *Errors*: ValueError."""
    from datetime import timedelta

    week = [today - timedelta(days=days_ago) for days_ago in range(8)]
    if not text:
        return week
    if text == "today":
        return [today]
    if text == "yesterday":
        return [week[1]]
    days = [day for day in week if text in (f"{day:%a}".lower(), f"{day:%A}".lower())]
    for year in (today.year, today.year - 1):
        try:
            days.append(_parse(f"{text} {year}", _DATE_FORMATS).date())
        except ValueError:
            continue
    return days or [_parse(text, _DATE_FORMATS).date()]


def _parse(text: str, formats: Iterable[str]) -> datetime:
    """Parse a text with the first of strptime's formats that fits. *Errors*: ValueError."""
    from datetime import datetime

    for form in formats:
        try:
            return datetime.strptime(text, form)
        except ValueError:
            continue
    raise ValueError(text)


def local_stamp(stamp: str) -> str:
    """Convert a stored UTC timestamp to local time, such as ``2027-01-05T17:00:00+01:00``. Other text is unchanged."""
    if not stamp.endswith("Z"):
        return stamp
    from datetime import datetime

    try:
        local = datetime.fromisoformat(stamp).astimezone()
    except (ValueError, OverflowError):
        return stamp
    return local.isoformat() if local.utcoffset() else stamp


def local_minute(at_s: float) -> str:
    """Format a Unix time for a sentence, as local time. It names the zone, since another box may show the sentence."""
    local = time.localtime(at_s)
    return time.strftime("%Y-%m-%d %H:%M %z" if local.tm_gmtoff else "%Y-%m-%d %H:%M UTC", local)
