"""The rule that separates a text from options, for every command that takes one (docs/command-line.md, Message text).

``sotbus comm`` does not follow it, since sot-comm sends every word after the target.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli.parser import LITERAL, InvalidArguments
from sotbus.errors import EX_FAILED, SotbusError

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser

SELECTING = ("--all", "--topic", "--broadcast")
"""The options that replace the target. They cannot follow the text, since it would then be read as the target."""

HELP = ("-h", "--help")
"""These cannot follow the text either: the command would succeed without having sent it."""

FORMS = {
    "send": "sotbus send NAME 'TEXT' [OPTION ...]",
    "ask": "sotbus ask NAME 'TEXT' [OPTION ...]",
    "reply": "sotbus reply ID 'TEXT' [OPTION ...]",
    "human send": "sotbus human send NAME 'TEXT' [OPTION ...]",
    "human reply": "sotbus human reply NUMBER 'TEXT' [OPTION ...]",
    "status": "sotbus status STATE 'SUMMARY' [OPTION ...]",
    "ack": "sotbus ack ID 'NOTE' [OPTION ...]",
}
"""The form that an error shows, for each command."""

FORMS_FOR_SEVERAL = {
    "send": "sotbus send NAME NAME -- 'TEXT'",
    "ask": "sotbus ask --all|--topic TOPIC 'TEXT'",
    "human send": "sotbus human send NAME NAME -- 'TEXT'",
}
"""The forms for several recipients.

Unless an option is at fault they come first, or the reader would quote the second name into the text.
"""

NOTES = ("status", "ack")
"""The commands whose text is optional, and is no message."""

NAME_WAIT_S = 2.0
"""Seconds in which the node must say whether a word is a name. A node that is stuck fails the command itself."""


class AmbiguousText(InvalidArguments):
    """A usage error for words that could be meant as text, or as options or recipients."""


def split_text(parser: Parser, command: str, words: list[str]) -> tuple[list[str], list[str]]:
    """Split the words after a target into the arguments of the text, and the options that follow it.

    :param command: a key of ``FORMS``.

    *Errors*: :class:`AmbiguousText`.
    """
    if words[:1] == ["--"]:
        return words[1:], []
    options, rest = parser.split_options(words)
    if not rest and (command in NOTES or not options):
        return [], options
    if options:
        name = parser.option(words[0])
        raise _refusal(parser, command, f"the option {name} stands where the text begins", name)
    options, rest = parser.split_options(words[1:])
    if rest:
        _check_misspelt(parser, command, words[0], rest[0])
        _check_several(parser, command, words)
        return words, []
    for name in map(parser.option, options):
        if name in (*SELECTING, *HELP):
            raise _refusal(parser, command, f"{name} cannot follow the text", name)
    return words[:1], options


def read_note(parser: Parser, words: list[str]) -> Namespace:
    """Parse the arguments of ``status`` or ``ack``: a work state or message ID, then an optional text."""
    options, rest = parser.split_options(words)
    if not rest or rest[0].startswith("-"):
        return parser.parse(words)
    name = parser.get_default("subcommand")
    text, later = split_text(parser, name, rest[1:])
    given = parser.parse([*options, *later, rest[0], *(LITERAL + word for word in text)])
    defer_name_check(given, parser, name, rest[1:], text)
    return given


def defer_name_check(given: Namespace, parser: Parser, command: str, words: list[str], text: list[str]) -> None:
    """Arrange for :func:`check_first_word` to test a text of several arguments, which parsing alone cannot.

    The parameters are those of :func:`split_text`, and the text that it returned.
    """
    if len(text) > 1 and words[0] != "--":
        given.first_word = text[0]
        given.refusal = lambda: _naming_refusal(parser, command, text[0])


def check_first_word(given: Namespace) -> None:
    """Refuse a text of several arguments whose first one names a recipient. *Errors*: :class:`AmbiguousText`."""
    if given.first_word and _is_recipient(given.first_word):
        raise given.refusal()


def _is_recipient(word: str) -> bool:
    """Check a word against the handles, and against the other names that a running node knows."""
    from sotbus.cli.context import load_client
    from sotbus.client.session.autostart import make_node_client
    from sotbus.wire.sending import NameRequest

    try:
        client = load_client(notify=lambda _: None)
        return word in client.entries() or make_node_client(client).call(NameRequest(word), NAME_WAIT_S).is_name
    except (SotbusError, OSError):
        return False  # the command reports the error in its own form, if it matters there


def looks_like_option(word: str) -> bool:
    """Check whether a word has the form ``-x``, ``--name`` or ``--name=value``, even if no command has that option."""
    name = word.partition("=")[0]
    is_short = len(name) == 2 and name[0] == "-" and name[1].isalpha()
    return is_short or (name.startswith("--") and name[2:3].isalpha() and " " not in name)


def _check_misspelt(parser: Parser, command: str, text: str, word: str) -> None:
    """Refuse an unknown option after a quoted text as such, since quoting cannot be the remedy."""
    if " " in text and looks_like_option(word) and not parser.option(word):
        from sotbus.cli import hints

        name = word.partition("=")[0]
        hint = hints.for_unknown_option(command.split()[0], name, parser.list_options())
        hint = hint or f"'{parser.prog} --help' lists the options"
        raise AmbiguousText(f"{parser.prog}: unknown option {name}", parser.usage_status, hint)


def _check_several(parser: Parser, command: str, text: list[str]) -> None:
    for word in text:
        if word == "--" or looks_like_option(word):
            name = word.partition("=")[0]
            raise _refusal(parser, command, f"a text of several arguments cannot contain {name}", name)
    if any(" " in word for word in text):
        raise _refusal(parser, command, "the text has several arguments, and one of them contains a space")
    if "@" in text[0].rstrip("@"):
        raise _naming_refusal(parser, command, text[0])


def _naming_refusal(parser: Parser, command: str, word: str) -> AmbiguousText:
    return _refusal(parser, command, f"the text has several arguments, and the first, {word}, names a recipient")


def _refusal(parser: Parser, command: str, problem: str, option: str = "") -> AmbiguousText:
    from sotbus.cli import hints

    hint = f"quote the whole text, or put -- before it: {FORMS[command]}"
    if command in FORMS_FOR_SEVERAL:
        several = f"for several recipients, {FORMS_FOR_SEVERAL[command]}"
        hint = f"{hint}; {several}" if option else f"{several}; for one, {hint}"
    if guess := hints.for_option(command.split()[0], option):
        hint = f"{guess}; otherwise {hint}"
    if command in NOTES:
        return AmbiguousText(f"{parser.prog}: {problem}", parser.usage_status, hint)
    return AmbiguousText(f"{problem}; nothing was sent", EX_FAILED, hint)
