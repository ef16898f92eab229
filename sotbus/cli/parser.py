"""The parser class of the command tree: argparse with free text, examples, and errors that are exceptions."""

from __future__ import annotations

import argparse
import os

from sotbus.cli import output
from sotbus.cli.shortcut import may_be_option
from sotbus.errors import EX_USAGE, UsageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

LITERAL = "\0"
"""Prefix for a word that argparse must not take for an option or for ``--``. No real argument can contain it."""


class Formatter(argparse.RawDescriptionHelpFormatter):
    def __init__(self, prog: str) -> None:
        # Without a width, argparse imports shutil and three compression libraries as soon as an option is declared.
        columns = os.environ.get("COLUMNS", "")
        super().__init__(prog, width=((columns.isdecimal() and int(columns)) or output.width_of(1) or 120) - 2)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        from sotbus.cli.layout import wrapped

        return wrapped(super()._fill_text(text, width, indent), width)


class Parser(argparse.ArgumentParser):
    """One node of the tree. Every node accepts ``--config``, and the last one on the line counts.

    ``read`` turns the node's words into arguments. A command whose words argparse would misread replaces it with a
    function that marks or reorders them and then calls :meth:`parse`.
    """

    usage_status = EX_USAGE
    """Exit status of a usage error. The sot-comm specification has 1 for ``send`` and ``leave``."""

    def __init__(self, *, allow_abbrev: bool = False, **settings: Any) -> None:
        super().__init__(formatter_class=Formatter, allow_abbrev=allow_abbrev, **settings)
        self.read: Callable[[Parser, list[str]], argparse.Namespace] = Parser.parse
        self.add(
            "--config", "read this config file", "file", metavar="FILE", type=self._file, default=argparse.SUPPRESS
        )

    def describe(self, description: str, examples: str) -> None:
        self.description, self.epilog = description, f"examples:\n{examples}"

    def add(self, name: str, help: str, complete: str = "", **settings: Any) -> None:
        """Declare an argument. :param complete: what shells offer for it: ``file``, ``directory`` or ``handle``."""
        action = settings.pop("group", self).add_argument(name, help=help, **settings)
        if complete:
            action.complete = complete

    def flag(self, name: str, help: str, **settings: Any) -> None:
        self.add(name, help, action="store_true", **settings)

    def parse(self, words: list[str]) -> argparse.Namespace:
        """Parse with argparse. *Errors*: UsageError; SystemExit after the help."""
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

    def try_parse(self, words: list[str]) -> argparse.Namespace | None:
        try:
            return self.parse(words)
        except InvalidArguments:
            return None

    def option(self, word: str) -> str:
        """The option of this command that a word names, or ``""``."""
        name = word.partition("=")[0]
        return name if name in self._option_string_actions else ""

    def split_options(self, words: list[str], *, until: str = "") -> tuple[list[str], list[str]]:
        """The leading options, each as one word with its value, and the remaining words."""
        options, rest = [], list(words)
        while rest and rest[0] != until and self.option(rest[0]):
            word = rest.pop(0)
            action = self._option_string_actions.get(word)
            if action and action.nargs != 0 and rest and rest[0] != "--" and not self.option(rest[0]).startswith("--"):
                word += f"={rest.pop(0)}"
            options.append(word)
        return options, rest

    def config_first(self, words: list[str]) -> list[str]:
        """Move ``--config FILE`` to the front: argparse cannot take it between two optional positionals."""
        config, others, rest = [], [], iter(words)
        for word in rest:
            if self.option(word) == "--config":
                config.append(word if "=" in word else f"--config={next(rest, '')}")
            else:
                others += [word, *rest] if word == "--" else [word]
        return config + others

    def parse_with_text(self, head: list[str], words: list[str]) -> argparse.Namespace:
        """Parse the options and positionals in ``head``, and ``words`` as the text and any options after it.

        Options may follow ``-`` or a single argument with a space in it (docs/command-line.md, Message text).
        """
        if words[:1] == ["--"]:
            return self.parse([*head, *(LITERAL + word for word in words[1:])])
        options, rest = self.split_options(words[1:])
        is_delimited = options and not rest and (words[0] == "-" or " " in words[0])
        if is_delimited and (given := self.try_parse([*head, LITERAL + words[0], *options])):
            return given
        given = self.parse([*head, *(LITERAL + word for word in words)])
        if words[:1] == ["-"] and any(map(may_be_option, words)):
            output.err("note: standard input was not read, because the words after '-' are not all valid options")
        elif name := next(filter(None, map(self.option, words)), ""):
            output.err(f"note: {name} is sent as text; to use it as an option, put it directly after '{self.prog}'")
        return given

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:  # noqa: ARG002
        """Called by argparse with the words after this command's name."""
        return self.read(self, list(args)), []

    def error(self, message: str) -> NoReturn:
        raise InvalidArguments(
            f"{self.prog}: {message.replace(LITERAL, '')}", self.usage_status, usage=self.format_usage
        )

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        return super()._get_value(action, arg_string.removeprefix(LITERAL))

    def _file(self, path: str) -> str:
        if not path:
            raise InvalidArguments("sotbus: --config needs a FILE", EX_USAGE if self.usage_status else 0)
        return path


class InvalidArguments(UsageError):
    """A usage error with the exit status of its command. ``usage`` returns a synopsis to print before it."""

    def __init__(self, text: str, status: int, hint: str = "", usage: Callable[[], str] | None = None) -> None:
        super().__init__(text, hint=hint)
        self.exit_status, self.usage = status, usage
