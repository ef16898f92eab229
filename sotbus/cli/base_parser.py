"""The base class of the two command-line parsers. It declares arguments, and separates message text from options.

:mod:`sotbus.cli.parser` builds on it with argparse. :mod:`sotbus.cli.shortcut` avoids argparse, to start faster.
"""

from __future__ import annotations

from sotbus.errors import EX_USAGE, UsageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable
    from typing import Any

LITERAL = "\0"
"""Prefix that marks a command-line word as plain text, so that argparse does not read it as an option or as ``--``.

It is a NUL, which no real argument can contain.
"""


class BaseParser:
    """The base class for the parser of one command.

    A subclass provides :meth:`parse`, :meth:`note` and argparse's ``add_argument``.

    The attribute ``read`` is the function that turns the command's words into arguments. A command replaces it if
    argparse would misread its words, such as message text that looks like an option. The replacement reorders the words
    or marks them as plain text, and then calls :meth:`parse`.
    """

    usage_status = EX_USAGE
    """Exit status of a usage error. The sot-comm specification requires 1 for ``send`` and ``leave``."""

    leading_options: tuple[str, ...] = ()
    """Options that count only before the target. Released versions send these words as text, so they stay text."""

    prog: str
    epilog: str | None
    description: str | None
    read: Callable[[Any, list[str]], Namespace]
    _option_string_actions: dict[str, Any]

    def parse(self, words: list[str]) -> Namespace:
        """Parse words into arguments. A word with the prefix ``LITERAL`` is read as text, never as an option."""
        raise NotImplementedError

    def parse_intermixed(self, words: list[str]) -> Namespace:
        """Parse words as :meth:`parse` does. A subclass may also accept options between the positional arguments."""
        return self.parse(words)

    def note(self, text: str) -> None:
        """Print the warning ``text`` about a valid command line, for example that an option was taken as text."""
        raise NotImplementedError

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

    def try_parse(self, words: list[str]) -> Namespace | None:
        try:
            return self.parse(words)
        except InvalidArguments:
            return None

    def option(self, word: str) -> str:
        """Return ``--name`` for the word ``--name`` or ``--name=value``; ``""`` if this command has no such option."""
        name = word.partition("=")[0]
        return name if name in self._option_string_actions else ""

    def trailing_option(self, word: str) -> str:
        """Return the option's name as :meth:`option` does, but only if that option may follow a message's target."""
        name = self.option(word)
        return "" if name in self.leading_options else name

    def split_options(self, words: list[str], *, until: str = "") -> tuple[list[str], list[str]]:
        """Split command-line words into the leading options and the remaining words.

        An option and its value are joined into one word, ``--name=value``.

        :param until: an option at which to stop; it becomes the first of the remaining words.
        """
        options, rest = [], list(words)
        while rest and rest[0] != until and self.option(rest[0]):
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

    def parse_with_text(self, head: list[str], words: list[str]) -> Namespace:
        """Parse a command line that ends with free text, such as a message.

        Options may follow the text only if the text is ``-`` or a single argument that contains a space
        (docs/command-line.md, Message text). A ``--help`` after the text is always treated as text. Otherwise the
        command would print its help and exit successfully without sending anything.

        :param head: the options and positional arguments before the text.
        :param words: the text, and any options after it.
        """
        if words[:1] == ["--"]:
            return self.parse([*head, *(LITERAL + word for word in words[1:])])
        options, rest = self.split_options(words[1:])
        may_follow = all(self.trailing_option(word) and not is_help(word) for word in options)
        is_delimited = options and not rest and may_follow and (words[0] == "-" or " " in words[0])
        if is_delimited and (given := self.try_parse([*head, LITERAL + words[0], *options])):
            return given
        given = self.parse([*head, *(LITERAL + word for word in words)])
        if words[:1] == ["-"] and any(map(may_be_option, words)):
            self.note("standard input was not read, because the words after '-' are not all valid options")
        elif names := list(filter(None, map(self.option, words))):
            name = next((name for name in names if name in self.leading_options), names[0])
            self.note(f"{name} is sent as text; to use it as an option, put it directly after '{self.prog}'")
        return given


class InvalidArguments(UsageError):
    """A usage error with its own exit status, because commands differ in the status that they use for usage errors.

    ``usage``, if given, is a synopsis to print before the error.
    """

    def __init__(self, text: str, status: int, hint: str = "", usage: str = "") -> None:
        super().__init__(text, hint=hint)
        self.exit_status, self.usage = status, usage


def is_help(word: str) -> bool:
    return word in ("-h", "--help")


def may_be_option(word: str) -> bool:
    name = word.partition("=")[0]
    is_short = len(name) == 2 and name[0] == "-" and name[1].isalpha()
    return is_short or (name.startswith("--") and name[2:3].isalpha() and " " not in name)
