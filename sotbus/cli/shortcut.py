"""A fast parser for well-formed command lines that avoids importing argparse (docs/adr/0002-cold-start.md).

It uses the command declarations in :mod:`sotbus.cli.commands`, so its result equals that of the full parser,
:func:`sotbus.cli.commands.parse`. A command line is left to the full parser if it needs an error, a note or the help
printed, or if argparse might interpret it differently.
"""

from __future__ import annotations

import sys

from sotbus.cli import commands
from sotbus.cli.base_parser import LITERAL, BaseParser
from sotbus.errors import UsageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Container
    from typing import Any, NoReturn
else:
    Namespace = type(sys.implementation)  # types.SimpleNamespace, without the import


def parse(words: list[str]) -> Namespace | None:
    """Parse a command line without argparse, and without printing anything. Return None if argparse is needed."""
    parser: Any = LeanParser()
    try:
        options, rest = parser.split_options(words)
        script = rest[:1] == ["comm"]
        name, *rest = rest[script:] or [""]
        if name == "comm" or name not in (commands.COMM_COMMANDS if script else commands.COMMANDS):
            return None
        parser.set_defaults(script=script, config=parser.parse(options).config)
        commands.declare_branch(parser, name, script=script)
        given: Namespace = parser.read(parser, rest)
    except (NeedsArgparse, UsageError):
        return None
    return given


class NeedsArgparse(Exception):
    """Raised if :class:`LeanParser` cannot handle a command line or a command's declaration."""


class LeanArgument:
    """An option or a positional argument, with the settings of argparse's ``add_argument``."""

    def __init__(
        self,
        name: str,
        *,
        action: object = None,
        nargs: int | str | None = None,
        dest: str = "",
        type: Callable[[str], object] = str,
        choices: Container[object] | None = None,
        required: bool = False,
        const: object = None,
        **more: object,
    ) -> None:
        is_flag = action == "store_true"
        if (action and not is_flag) or nargs not in (None, "?", "*") or more.keys() - {"default", "help", "metavar"}:
            raise NeedsArgparse
        self.dest = dest or name.lstrip("-").replace("-", "_")
        self.nargs = 0 if is_flag else nargs
        self.const = True if is_flag else const
        self.default = more.get("default", False if is_flag else [] if nargs == "*" else None)
        self.required = required or (name[0] != "-" and nargs is None)
        self.type, self.choices = type, choices
        self.group: Group | None = None
        if isinstance(self.default, str) and type is not str:  # argparse applies type to a default string
            raise NeedsArgparse

    def convert(self, word: str) -> object:
        try:
            value = self.type(word.removeprefix(LITERAL))
        except Exception:  # let argparse report the invalid value
            raise NeedsArgparse from None
        if self.choices is not None and value not in self.choices:
            raise NeedsArgparse
        return value


class Group:
    """A group of mutually exclusive arguments."""

    def __init__(self, parser: LeanParser) -> None:
        self._parser = parser

    def add_argument(self, name: str, **settings: Any) -> LeanArgument:
        argument = self._parser.add_argument(name, **settings)
        argument.group = self
        return argument


class LeanParser(BaseParser):
    """A minimal replacement for argparse's parser.

    It accepts options, then positional arguments, then more options. Any other form raises :class:`NeedsArgparse`.
    """

    prog = "sotbus"

    def __init__(self) -> None:
        self.read = LeanParser.parse
        self._defaults: dict[str, object] = {}
        self._arguments: list[LeanArgument] = []
        self._positionals: list[LeanArgument] = []
        self._option_string_actions = {name: LeanArgument(name, action="store_true") for name in ("-h", "--help")}
        self.add_argument("--config")

    def set_defaults(self, **defaults: object) -> None:
        self._defaults |= defaults

    def add_argument(self, name: str, **settings: Any) -> LeanArgument:
        argument = LeanArgument(name, **settings)
        self._arguments.append(argument)
        if name[0] == "-":
            self._option_string_actions[name] = argument
        else:
            self._positionals.append(argument)
        return argument

    def add_mutually_exclusive_group(self, *, required: bool = False) -> Group:
        if required:
            raise NeedsArgparse
        return Group(self)

    def add_subparsers(self, **_: object) -> NoReturn:
        raise NeedsArgparse

    def format_usage(self) -> NoReturn:
        raise NeedsArgparse

    def error(self, message: str) -> NoReturn:
        raise NeedsArgparse(message)

    def note(self, text: str) -> None:
        raise NeedsArgparse(text)

    def parse(self, words: list[str]) -> Namespace:
        rest = list(words)
        found = self._take_options(rest)
        found += self._take_positionals(rest)
        found += self._take_options(rest)
        given = {argument for argument, _ in found}
        groups = [argument.group for argument in given if argument.group]
        if rest or len(groups) > len(set(groups)) or any(arg.required and arg not in given for arg in self._arguments):
            raise NeedsArgparse
        defaults = {argument.dest: argument.default for argument in self._arguments} | self._defaults
        return Namespace(**defaults | {argument.dest: value for argument, value in found})

    def _take_options(self, rest: list[str]) -> list[tuple[LeanArgument, object]]:
        found = []
        while rest and rest[0].startswith("-"):
            name, equals, word = rest.pop(0).partition("=")
            option = self._option_string_actions.get(name)
            if option is None or option not in self._arguments or (equals and option.nargs == 0):
                raise NeedsArgparse
            if not equals and (option.nargs == 0 or (option.nargs == "?" and (not rest or self.option(rest[0])))):
                found.append((option, option.const))
                continue
            if not equals and rest and not rest[0].startswith("-"):
                word = rest.pop(0)
            if not word or option.nargs == "*":
                raise NeedsArgparse
            found.append((option, option.convert(word)))
        return found

    def _take_positionals(self, rest: list[str]) -> list[tuple[LeanArgument, object]]:
        end = next((at for at, word in enumerate(rest) if word.startswith("-")), len(rest))
        found: list[tuple[LeanArgument, object]] = []
        for at, argument in enumerate(self._positionals[:end]):
            if argument.nargs and any(later.nargs is None for later in self._positionals[at + 1 :]):
                raise NeedsArgparse  # argparse would reserve words for the later positional arguments
            values = [argument.convert(rest.pop(0)) for _ in range(end - at if argument.nargs == "*" else 1)]
            found.append((argument, values if argument.nargs == "*" else values[0]))
            if argument.nargs == "*":
                break
        return found
