"""The options, targets and text of the commands that send a message: ``send``, ``ask``, ``reply`` and ``human``.

:mod:`.message_text` has the rule that separates the text from the options.
"""

from __future__ import annotations

from argparse import Namespace
from typing import Any

from sotbus.cli import arguments
from sotbus.cli.message_text import SELECTING, defer_name_check, looks_like_option, split_text
from sotbus.cli.parser import LITERAL, InvalidArguments, Parser
from sotbus.errors import EX_FAILED, UsageError
from sotbus.wire.sending import OPTION_DEFAULTS, SEND_OPTIONS, ArgumentKind

ALL_HELP = "send a copy to each running agent on your boxes, instead of to a target"

FAN_OUT = "fan_out"
"""The module that runs a command with ``--all`` or ``--topic``."""

MESSAGE_FORMS = {
    "send": "run 'sotbus send NAME TEXT'; 'sotbus recipients' lists the names",
    "ask": "run 'sotbus ask NAME TEXT'; 'sotbus recipients' lists the names",
    "reply": "run 'sotbus reply ID TEXT'; 'sotbus poll' and 'sotbus log' show the IDs",
    "human send": "run 'sotbus human send NAME TEXT'; 'sotbus recipients' lists the names",
    "human reply": "run 'sotbus human reply NUMBER TEXT'; 'sotbus human log' shows the numbers",
}


def add_message(parser: Parser, target: str, about: str, complete: str = "") -> None:
    parser.usage = f"%(prog)s [OPTION ...] {target} TEXT ..."
    parser.usage_status, parser.read = EX_FAILED, read_message
    parser.set_defaults(sender=None, body=False, **OPTION_DEFAULTS)
    add_options(parser, in_ask=True)
    parser.flag("--json", "print each result as one JSON object")
    parser.add("targets", about, complete, metavar=target)
    parser.add(
        "text",
        "the message; '-' reads standard input; every word after -- is text",
        nargs="*",
        default=[],
        metavar="TEXT",
    )


def add_audience(parser: Parser, scope: str = "", node_scope: str = "with --all or --topic") -> None:
    """Declare the options of a message to many, except ``--all``."""
    about = f"{scope}send a copy to each running session or service with this topic, instead of to a target"
    parser.add("--topic", about, metavar="TOPIC")
    parser.add("--node", f"{node_scope}: only on this node, given by name, nickname or host", metavar="NODE")
    parser.flag("--colleagues", "with --all or --topic: also on other people's boxes")


def add_options(parser: Parser, *, in_ask: bool) -> None:
    """Declare those options of a send that ``ask`` has too, or else the others."""
    for name, option in SEND_OPTIONS.items():
        if option.in_ask != in_ask:
            continue
        about = option.command_help or option.about
        if option.kind == ArgumentKind.FLAG:
            parser.add(option.flag, about, dest=name, action="store_false" if OPTION_DEFAULTS[name] else "store_true")
        elif option.kind == ArgumentKind.DURATION:
            parser.add(option.flag, about, dest=name, type=arguments.whole_seconds, metavar="DURATION")
        else:
            parser.add(option.flag, about, dest=name)


def read_options(given: Namespace) -> dict[str, Any]:
    """Return the options of a send that a command line has set, as fields of its request."""
    return {name: value for name, default in OPTION_DEFAULTS.items() if (value := getattr(given, name)) != default}


def read_message(parser: Parser, words: list[str]) -> Namespace:
    """Parse ``[OPTION ...] TARGET TEXT ...``, for ``ask`` and ``reply``."""
    name = parser.get_default("subcommand")
    options, rest = parser.split_options(words)
    if find_selections(parser, options):
        return read_many(parser, name, options, rest)
    check_target_first(parser, rest)
    if not rest or rest[0].startswith("-") or is_quoted_text(rest):
        parser.parse(words)  # prints the help, or names an unknown option or the missing target
        raise not_sent(parser, "give a target and a text", MESSAGE_FORMS[name])
    return read_addressed(parser, name, options, rest[:1], rest[1:])


def split_targets(words: list[str]) -> tuple[list[str], list[str]]:
    """Split the targets from the text. There is one target, unless ``--`` is the first word with a dash."""
    dash = next((at for at, word in enumerate(words) if word.startswith("-")), 0)
    end = dash if words[dash] == "--" else 1
    return words[:end], words[end:]


def read_addressed(parser: Parser, name: str, options: list[str], to: list[str], words: list[str]) -> Namespace:
    """Parse a message to named recipients. See :func:`_read_text` for the parameters."""
    given = _read_text(parser, name, options, to[0], words)
    if getattr(given, "node", None) is not None or getattr(given, "colleagues", False):
        hint = "to reach one recipient on another box, write NAME@NODE"
        raise not_sent(parser, "--node and --colleagues need --all or --topic", hint)
    given.targets = to
    return given


def find_selections(parser: Parser, options: list[str]) -> list[str]:
    """Return the names of those options that select recipients instead of a target."""
    return [name for name in map(parser.option, options) if name in SELECTING]


def read_many(parser: Parser, name: str, options: list[str], words: list[str]) -> Namespace:
    """Parse a message to many. In the result, ``targets`` has the option that selects."""
    import shlex

    first = words[0] if words else ""
    selection, *others = find_selections(parser, options)
    given = _read_text(parser, name, options, selection, words)
    if others:
        raise not_sent(parser, f"{selection} cannot be combined with {others[0]}")
    if looks_like_option(first):
        hint = f"run 'sotbus {name} --help' for usage; to send a text that begins with an option, put -- before it"
        raise not_sent(parser, f"{first.partition('=')[0]} is not an option of a message to many", hint)
    if first.startswith("@") and " " not in first:
        raise not_sent(parser, f"give a target or {selection}, not both; put -- before a text that begins with @")
    given.targets = [f"--topic {shlex.quote(given.topic)}" if selection == "--topic" else selection]
    if selection == "--broadcast":
        _check_broadcast(parser, given)
        return given
    if given.id is not None:
        raise not_sent(parser, "--id cannot be used, since each copy has its own", "for a safe retry, use --key KEY")
    if given.node == "":
        raise not_sent(parser, "--node is empty")
    given.module = FAN_OUT
    return given


def _check_broadcast(parser: Parser, given: Namespace) -> None:
    if given.id is not None:
        raise UsageError(
            "sotbus send: --id cannot be combined with --broadcast; nothing was sent",
            hint="omit --id, or run 'sotbus send --id ID @HANDLE TEXT' for each handle",
        )
    has_option = bool(read_options(given).keys() - {"hold"})  # a broadcast is never held
    if has_option or given.colleagues or given.sender is not None or given.node is not None:
        raise not_sent(parser, "--broadcast can only be combined with --json")


def _read_text(parser: Parser, name: str, options: list[str], to: str, words: list[str]) -> Namespace:
    """Parse a command line that sends a message.

    In the result, ``text`` is one string, or None if the text is to be read from standard input.

    :param name: the command, such as ``send`` or ``human reply``.
    :param options: the options before the target.
    :param to: the first target, or the option that replaces it.
    :param words: the text, and any options after it.
    """
    text, later = split_text(parser, name, words)
    action = name.split()[1:]
    given = parser.parse([*options, *later, *action, *(LITERAL + word for word in (to, *text))])
    if not text:
        target = "--topic TOPIC" if to == "--topic" else to
        hint = f"run 'sotbus {name} {target} TEXT'; '-' as TEXT reads standard input"
        raise not_sent(parser, f"missing message text for {to}", hint)
    is_piped = text == ["-"] and words[0] != "--"
    given.text = None if is_piped else " ".join(text)
    defer_name_check(given, parser, name, words, text)
    return given


def check_one_sender(parser: Parser, given: Namespace) -> None:
    if given.sender is not None and given.child is not None:
        raise not_sent(parser, "give --from or --as, not both")


def is_quoted_text(words: list[str]) -> bool:
    return len(words) == 1 and " " in words[0]


def check_target_first(parser: Parser, words: list[str]) -> None:
    """Raise a usage error for ``-- TARGET TEXT``. Every word after ``--`` is text, so such a command has no target."""
    if words[:1] == ["--"] and len(words) > 1:
        hint = f"run '{parser.prog} {words[1] if words[1].startswith('@') else 'TARGET'} -- TEXT'"
        raise not_sent(parser, "the target must come before --, because every word after it is text", hint)


def not_sent(parser: Parser, text: str, hint: str = "") -> UsageError:
    return InvalidArguments(f"{text}; nothing was sent", EX_FAILED, hint or f"run '{parser.prog} --help' for usage")
