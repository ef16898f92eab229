"""The argparse-based command-line parser. It supports free text, and raises usage errors instead of exiting."""

from __future__ import annotations

import argparse
import os
import re

from sotbus.cli import output
from sotbus.cli.base_parser import LITERAL, BaseParser, InvalidArguments
from sotbus.errors import EX_USAGE

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn


class Formatter(argparse.RawDescriptionHelpFormatter):
    def __init__(self, prog: str) -> None:
        # Without a width, argparse imports shutil and three compression libraries as soon as an option is declared.
        columns = os.environ.get("COLUMNS", "")
        super().__init__(prog, width=((columns.isdecimal() and int(columns)) or output.terminal_width(1) or 120) - 2)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        from sotbus.display.layout import wrapped

        return wrapped(super()._fill_text(text, width, indent), width)


class Parser(BaseParser, argparse.ArgumentParser):
    """The parser of one command. Every command accepts ``--config``; the last one on the line wins."""

    def __init__(self, *, allow_abbrev: bool = False, **settings: Any) -> None:
        super().__init__(formatter_class=Formatter, allow_abbrev=allow_abbrev, **settings)
        self.read = Parser.parse_intermixed
        self.add(
            "--config", "read this config file", "file", metavar="FILE", type=self._file, default=argparse.SUPPRESS
        )

    def parse(self, words: list[str]) -> argparse.Namespace:
        """Parse command-line words with argparse. *Errors*: UsageError; SystemExit after printing the help."""
        words = self.config_first(words)
        end = words.index("--") + 1 if "--" in words else len(words)
        # Some versions of argparse drop the value of "--name=--", and a second "--".
        protected = {f"{name}=--": f"{name}={LITERAL}--" for name in self._option_string_actions}
        head = [protected.get(word, word) for word in words[:end]]
        tail = [LITERAL + word if word == "--" else word for word in words[end:]]
        given, extra = super().parse_known_args(head + tail)
        if extra:
            self.error(f"unrecognized arguments: {' '.join(extra)}")
        return given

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

    def note(self, text: str) -> None:
        output.err(f"note: {output.shown(text)}")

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

    def _print_message(self, message: str, file: object = None) -> None:  # noqa: ARG002
        """Print the help or the version. A reader that has closed the pipe is no error."""
        try:
            output.out(message.removesuffix("\n"))
            output.flush()
        except BrokenPipeError:
            output.silence()

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        return super()._get_value(action, arg_string.removeprefix(LITERAL))

    def _file(self, path: str) -> str:
        if not path:
            raise InvalidArguments("sotbus: --config needs a FILE", EX_USAGE if self.usage_status else 0)
        return path
