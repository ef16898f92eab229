"""The command-line parser: argparse, with support for free text, and with usage errors instead of exits."""

from __future__ import annotations

import argparse
import os
import re
from typing import TYPE_CHECKING, Any, NoReturn

from sotbus.cli import output
from sotbus.errors import EX_USAGE, UsageError

if TYPE_CHECKING:
    from collections.abc import Callable

LITERAL = "\0"
"""Prefix that marks a command-line word as plain text, so that argparse does not read it as an option or as ``--``.

It is a NUL, which no real argument can contain.
"""

LIST_METAVARS = ("LIST", "RIGHTS")
"""The placeholders of the options whose value is a comma-separated list."""


class InvalidArguments(UsageError):
    """A usage error with its own exit status, because commands differ in the status that they use for usage errors.

    ``usage``, if given, is a synopsis to print before the error.
    """

    def __init__(self, text: str, status: int, hint: str = "", usage: str = "") -> None:
        super().__init__(text, hint=hint)
        self.exit_status, self.usage = status, usage


def help_width() -> int:
    columns = os.environ.get("COLUMNS", "")
    return ((columns.isdecimal() and int(columns)) or output.terminal_width(1) or 120) - 2


class Formatter(argparse.RawDescriptionHelpFormatter):
    def __init__(self, prog: str) -> None:
        super().__init__(prog, width=help_width())

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        from sotbus.cli.layout import wrapped

        return wrapped(super()._fill_text(text, width, indent), width)


class Parser(argparse.ArgumentParser):
    """The parser of one command. Every command accepts ``--config``.

    The attribute ``read`` is the function that turns the command's words into arguments. A command replaces it if
    argparse would misread its words, such as message text that looks like an option. The replacement reorders the words
    or marks them as plain text, and then calls :meth:`parse`. ``read_script`` takes its place in ``sotbus comm NAME``.
    """

    usage_status = EX_USAGE
    """Exit status of a usage error. The sot-comm specification requires 1 for ``send`` and ``leave``."""

    overridable: tuple[str, ...] = ()
    """The options whose last value counts. Two different values of any other are a usage error, unless it appends."""

    read: Callable[[Parser, list[str]], argparse.Namespace]
    read_script: Callable[[Parser, list[str]], argparse.Namespace]

    def __init__(self, *, allow_abbrev: bool = False, **settings: Any) -> None:
        super().__init__(formatter_class=Formatter, allow_abbrev=allow_abbrev, **settings)
        self.read = Parser.parse_intermixed
        self.read_script = Parser.parse
        self._stored: list[tuple[argparse.Action, object]] = []  # each value of an option that keeps only one
        self.add(
            "--config", "read this config file", "file", metavar="FILE", type=self._file, default=argparse.SUPPRESS
        )

    def describe(self, description: str, examples: str) -> None:
        self.description, self.epilog = description, f"examples:\n{examples}"

    def add(self, name: str, help: str, complete: str = "", **settings: Any) -> None:
        """Declare an argument.

        :param complete: the kind of shell completion: ``file``, ``directory`` or ``handle``.
        """
        action = settings.pop("group", self).add_argument(name, help=help, **settings)
        if complete:
            action.complete = complete

    def flag(self, name: str, help: str, **settings: Any) -> None:
        self.add(name, help, action="store_true", **settings)

    def try_parse(self, words: list[str]) -> argparse.Namespace | None:
        try:
            return self.parse(words)
        except InvalidArguments:
            return None

    def option(self, word: str) -> str:
        """Return ``--name`` for the word ``--name`` or ``--name=value``; ``""`` if this command has no such option."""
        name = word.partition("=")[0]
        return name if name in self._option_string_actions else ""

    def list_options(self) -> list[str]:
        return list(self._option_string_actions)

    def split_options(self, words: list[str]) -> tuple[list[str], list[str]]:
        """Split command-line words into the leading options and the remaining words.

        An option and its value are joined into one word, ``--name=value``.
        """
        options, rest = [], list(words)
        while rest and self.option(rest[0]):
            word = rest.pop(0)
            action = self._option_string_actions.get(word)
            if action and action.nargs != 0 and rest and rest[0] != "--" and not self.option(rest[0]).startswith("--"):
                word += f"={rest.pop(0)}"
            options.append(word)
        return options, rest

    def config_first(self, words: list[str]) -> list[str]:
        """Return the words with ``--config FILE`` moved to the front.

        argparse fails to parse an option that stands between two positional arguments that may both be omitted.
        """
        config, others, rest = [], [], iter(words)
        for word in rest:
            if self.option(word) == "--config":
                config.append(word if "=" in word else f"--config={next(rest, '')}")
            else:
                others += [word, *rest] if word == "--" else [word]
        return config + others

    def parse(self, words: list[str]) -> argparse.Namespace:
        """Parse words into arguments. A word with the prefix ``LITERAL`` is read as text, never as an option.

        *Errors*: UsageError; SystemExit after printing the help.
        """
        words = self.config_first(words)
        end = words.index("--") + 1 if "--" in words else len(words)
        # Some versions of argparse drop the value of "--name=--", and a second "--".
        protected = {f"{name}=--": f"{name}={LITERAL}--" for name in self._option_string_actions}
        head = [protected.get(word, word) for word in words[:end]]
        tail = [LITERAL + word if word == "--" else word for word in words[end:]]
        self._stored.clear()
        given, extra = super().parse_known_args(head + tail)
        if extra:
            self.error(f"unrecognized arguments: {' '.join(extra)}")
        self._check_nothing_dropped(given, words[:end])
        return given

    def _check_nothing_dropped(self, given: argparse.Namespace, words: list[str]) -> None:
        """Refuse a line on which an option has replaced an earlier one. *Errors*: UsageError."""
        for action, value in self._stored:
            name = action.option_strings[0]
            if getattr(given, action.dest) != value and name not in self.overridable:
                raise self.repeated(name)
        for action in self._actions:
            if isinstance(action, argparse.BooleanOptionalAction) and set(action.option_strings) <= set(words):
                self.error(f"give {' or '.join(action.option_strings)}, not both")

    def repeated(self, name: str) -> InvalidArguments:
        """Build the error for an option that was given with different values."""
        is_list = self._option_string_actions[name].metavar in LIST_METAVARS
        hint = f"give one {name}, with commas between the values" if is_list else f"give one {name}"
        return InvalidArguments(f"{self.prog}: {name} is given more than once", self.usage_status, hint)

    def parse_intermixed(self, words: list[str]) -> argparse.Namespace:
        """Parse words as :meth:`parse` does, but also accept options between the positional arguments.

        argparse accepts some of these lines, depending on its version. Its own method for them mishandles ``--``.
        """
        if self._subparsers is not None:
            return self.parse(words)
        return self.try_parse(words) or self.parse(self._options_first(words))

    def _options_first(self, words: list[str]) -> list[str]:
        """Move the options to the front, except those after ``--`` or after the name of a program to run."""
        names = [action.dest for action in self._get_positional_actions()]
        before_program = names.index("command") if "command" in names else len(words)
        options, rest = self.split_options(words)
        others: list[str] = []
        while rest and rest[0] != "--" and len(others) < before_program:
            others.append(rest[0])
            more, rest = self.split_options(rest[1:])
            options += more
        return [*options, *others, *rest]

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:  # noqa: ARG002
        """Parse a subcommand's arguments with the function in ``self.read``.

        argparse calls this method with the words that follow the subcommand's name.
        """
        return self.read(self, list(args)), []

    def error(self, message: str) -> NoReturn:
        if "unrecognized arguments" in message or "ignored explicit argument" in message:
            message = re.sub(r"://[^\s']+", "://...", message)  # a misplaced URL may be a secret
        raise InvalidArguments(
            f"{self.prog}: {message.replace(LITERAL, '')}", self.usage_status, usage=self.format_usage()
        )

    def print_and_exit(self, text: str, status: int) -> NoReturn:
        self._print_message(text)
        self.exit(status)

    def _print_message(self, message: str, file: object = None) -> None:  # noqa: ARG002
        """Print the help or the version. A reader that has closed the pipe is no error."""
        try:
            output.out(message.removesuffix("\n"))
            output.flush()
        except BrokenPipeError:
            output.silence()

    def _get_values(self, action: argparse.Action, arg_strings: list[str]) -> Any:
        value = super()._get_values(action, arg_strings)
        if action.option_strings and isinstance(action, argparse._StoreAction):
            self._stored.append((action, value))
        return value

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        return super()._get_value(action, arg_string.removeprefix(LITERAL))

    def _file(self, path: str) -> str:
        if not path:
            raise InvalidArguments("sotbus: --config needs a FILE", EX_USAGE if self.usage_status else 0)
        return path
