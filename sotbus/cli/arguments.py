"""The value types and options that several commands share."""

from __future__ import annotations

import re
import time
from argparse import ArgumentTypeError
from collections.abc import Callable

from sotbus.cli.parser import Parser

NAMED_HELP = "a session or service, or @handle for only that inbox (default: yours, and an agent can name no other)"

TARGET_HELP = "a name from 'sotbus recipients', NAME@NODE, or @handle"


def checked(read: Callable[[str], object]) -> Callable[[str], object]:
    """Wrap a conversion function for argparse's ``type``, so that the user sees the message of its ValueError."""

    def convert(text: str) -> object:
        try:
            return read(text)
        except ValueError as error:
            raise ArgumentTypeError(str(error)) from None

    return convert


@checked
def seconds(text: str) -> float:
    from sotbus.machine import times

    return times.duration_s(text)


@checked
def whole_seconds(text: str) -> int:
    from sotbus.machine import times

    return times.whole_seconds(text)


@checked
def days(text: str) -> float:
    from sotbus.machine import times

    return times.duration_s(text, times.DAY_S) / times.DAY_S


class TypedTime(float):
    """A time in seconds since the epoch, with the text that the user gave for it."""

    typed: str


@checked
def point_in_time(text: str) -> float:
    from sotbus.machine import times

    at = TypedTime(times.time_s(text, time.time()))
    at.typed = text
    return at


@checked
def _pattern(text: str) -> object:
    try:
        return re.compile(text)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"{text!r} is not a valid regular expression: {error}") from None


@checked
def count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise ValueError(f"{text!r} is not a valid count; expected 1 or more")
    return int(text)


def peer_value(name: str) -> Callable[[str], object]:
    """Return the argparse ``type`` function for the option that sets the key ``name`` in the peers file.

    The function splits lists at commas. An empty argument means no value.
    """
    from sotbus.config.peers import KEYS

    def read(text: str) -> object:
        try:
            return text and KEYS[name].read(text.split(",") if name in ("allow", "targets") else text)
        except ValueError as error:
            raise ValueError(f"{text!r} is invalid; expected {str(error).replace(' in quotes', '')}") from None

    return checked(read)


class AgentNames(tuple[str, ...]):
    """The agent names that help and shell completion offer, as argparse ``choices`` that accept any value.

    Plugins can add agents that are not listed here. So the name is validated when the command runs, not by argparse.
    """

    def __contains__(self, _: object) -> bool:
        return True


def add_form(parser: Parser) -> None:
    form = parser.add_mutually_exclusive_group()
    parser.flag("--raw", "print the text unescaped, including control characters", group=form)
    parser.flag("--json", "print each message as one JSON object", group=form)


def add_filters(parser: Parser, scope: str = "") -> None:
    about = f"{scope}show only messages whose text matches this regular expression; (?i) ignores case"
    parser.add("--grep", about, type=_pattern, metavar="PATTERN")
    about = f"{scope}show only messages from this sender, in any form that sotbus prints"
    parser.add("--from", about, "handle", dest="sender", metavar="NAME")
    about = f"{scope}show only messages since TIME: 2h, 09:32 or 2027-01-05 in local time, or 2027-01-05T17:00:00Z"
    parser.add("--since", about, type=point_in_time, metavar="TIME")
