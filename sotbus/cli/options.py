"""The argument parser that commands other than ``send`` share."""

from __future__ import annotations

import argparse
import sys
import time

from sotbus import times
from sotbus.cli import layout
from sotbus.errors import UsageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


def parser(command: str, description: str, examples: str, *, usage_status: int = 2) -> argparse.ArgumentParser:
    """A parser for one command, with examples below its options and no abbreviated options.

    :param usage_status: exit status of a usage error (facts 14: 2 for join, 1 for leave).
    """

    class Formatter(argparse.RawDescriptionHelpFormatter):
        def _fill_text(self, text: str, width: int, indent: str) -> str:
            return layout.wrapped(super()._fill_text(text, width, indent), width)

    class Parser(argparse.ArgumentParser):
        def error(self, text: str) -> None:  # type: ignore[override]
            self.print_usage(sys.stderr)
            error = UsageError(f"{self.prog}: {text}")
            error.exit_status = usage_status
            raise error

    return Parser(
        prog=f"sotbus {command}",
        description=description,
        epilog="examples:\n" + examples,
        formatter_class=Formatter,
        allow_abbrev=False,
    )


def add_form(made: argparse.ArgumentParser) -> None:
    """Add the options for how messages are printed."""
    form = made.add_mutually_exclusive_group()
    form.add_argument("--raw", action="store_true", help="print text as it is stored, control characters included")
    form.add_argument("--json", action="store_true", help="print each message as one JSON object")


def parse(made: argparse.ArgumentParser, words: Sequence[str]) -> argparse.Namespace:
    """The arguments. *Errors*: UsageError; SystemExit after the help."""
    given = made.parse_args(list(words))
    for name, value in vars(given).items():
        if value == []:  # argparse of some versions drops the "--" of "--name=--"
            setattr(given, name, "--")
    return given


def _option_type(read: Callable[[str], float]) -> Callable[[str], float]:
    """Make argparse show the parser's own error message."""

    def convert(text: str) -> float:
        try:
            return read(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(str(error)) from None

    return convert


seconds = _option_type(times.duration_s)
whole_seconds = _option_type(times.whole_seconds)
days = _option_type(lambda text: times.duration_s(text, times.DAY_S) / times.DAY_S)
point_in_time = _option_type(lambda text: times.time_s(text, time.time()))
