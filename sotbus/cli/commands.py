"""The declaration of every command, with its arguments and help text.

Parsing, ``--help``, shell completion and docs/commands.md are all derived from these declarations. A command ``NAME``
is implemented by ``run_NAME(given)`` in the module that its declaration names.

Only the declaration of the selected command is run. To keep start-up fast, a declaration therefore does its own
imports.
"""

from __future__ import annotations

import time
from argparse import SUPPRESS, ArgumentTypeError, BooleanOptionalAction, Namespace
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.message_text import SELECTING, AmbiguousText, defer_name_check, looks_like_option, split_text
from sotbus.cli.parser import LITERAL, InvalidArguments, Parser, help_width
from sotbus.config.loader import AGENT_PLUGINS
from sotbus.errors import EX_FAILED, EX_USAGE, UsageError
from sotbus.package import __version__

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    Declare = Callable[[Parser], None]

MESSAGES, SESSIONS = "messages", "sessions and addresses"
JOBS, ADMINISTRATION, FOR_PROGRAMS = "jobs", "administration", "called by other programs"
SOT_COMM = "sot-comm's forms, which need no node"

GROUPS = (MESSAGES, JOBS, SESSIONS, ADMINISTRATION, FOR_PROGRAMS, SOT_COMM)
"""The headings of ``sotbus help --all``, in order."""

EVERYDAY = (
    *("setup", "recipients", "ask", "send", "poll", "reply", "log", "human"),
    *("run", "jobs", "spawn", "top", "show", "link", "on", "doctor"),
)
"""The commands that ``sotbus --help`` lists."""

COMMANDS: dict[str, Namespace] = {}
"""The commands that :func:`command` has registered."""

COMM_COMMANDS = ("join", "leave", "send", "poll", "unread", "list", "whoami", "init", "status", "log", "watch", "prune")

TAGLINE = "Durable messages between coding agents, terminals and scripts."

FIRST_STEPS = """\
  sotbus recipients                 see who is there
  sotbus ask api-vm 'which port?'   ask, and wait for the reply
  sotbus run -- make                get a message when it ends
  sotbus poll                       read your mail"""


class RootParser(Parser):
    """The parser of ``sotbus`` itself, whose help has only the everyday commands."""

    def format_help(self) -> str:
        """Return what ``sotbus --help`` prints. It must fit on a screen of 80 by 24, with the next prompt."""
        from sotbus.cli.layout import wrapped

        text = (
            f"{self.format_usage()}{TAGLINE}\n"
            f"everyday commands:{_summaries(EVERYDAY)}\n\n"
            "example: sotbus ask api-vm 'which port?'\n"
            "'sotbus help --all' lists all commands; 'sotbus help COMMAND' describes one.\n"
        )
        return wrapped(text, help_width())

    def format_whole_help(self) -> str:
        return super().format_help()


def command(group: str, module: str, summary: str) -> Callable[[Declare], None]:
    """Return a decorator that registers a function named ``_NAME`` as the declaration of the command ``NAME``.

    :param group: the heading under which ``sotbus help --all`` lists the command.
    :param module: the module of :mod:`sotbus.cli` that implements the command.
    """

    def register(declare: Declare) -> None:
        COMMANDS[declare.__name__[1:]] = Namespace(group=group, module=module, summary=summary, declare=declare)

    return register


def parse(words: list[str]) -> Namespace:
    """Parse a command line. *Errors*: UsageError; SystemExit after printing the help or the version."""
    try:
        root = _root()
        return root.read(root, words)
    except InvalidArguments as error:
        if error.usage:
            output.err(error.usage.rstrip())
        raise


def whole_tree(*, brief: bool = False) -> tuple[Parser, dict[str, Parser]]:
    """Build the complete command tree, and return the root parser and the parser of each command.

    :param brief: replace each description with its one-line summary, for completion menus.
    """
    root = _root()
    branches = _add_branches(root, COMMANDS)
    for name, parser in [*branches.items(), *_add_branches(branches["comm"], COMM_COMMANDS).items()]:
        if brief:
            parser.description = COMMANDS[name].summary
    return root, branches


def _root() -> Parser:
    parser = RootParser(prog="sotbus")
    parser.set_defaults(script=False)
    groups = {name: group for group in GROUPS for name, entry in COMMANDS.items() if entry.group == group}
    _menu(parser, groups, FIRST_STEPS)
    return parser


def _listing(groups: dict[str, str]) -> str:
    """Format commands with their summaries. ``groups`` maps each command to the heading that it is listed under."""
    sections: dict[str, list[str]] = {}
    for name, group in groups.items():
        sections.setdefault(group, []).append(name)
    return "\n\n".join(f"{group}:{_summaries(names)}" for group, names in sections.items())


def _summaries(names: Iterable[str]) -> str:
    return "".join(f"\n  {name:<11} {COMMANDS[name].summary}" for name in names)


def _menu(parser: Parser, groups: dict[str, str], examples: str) -> None:
    """Set up a parser whose first argument is a command name, as for ``sotbus`` and ``sotbus comm``.

    :param groups: maps each command to the heading under which the help lists it.
    """
    parser.usage = "%(prog)s [--config FILE] COMMAND [ARGUMENT ...]"
    parser.describe(
        f"{TAGLINE}\n\n{_listing(groups)}",
        f"{examples}\n\n"
        "'%(prog)s help COMMAND' or '%(prog)s COMMAND --help' describes a command.\n"
        "exit status: 0 success, 1 failure, 2 usage error, 3 handle in use, 75 try again",
    )
    parser.add_argument("-V", "--version", action="version", version=f"sotbus {__version__}", help="print the version")
    parser.read = lambda parser, words: _read_command(parser, words, list(groups))


def _read_command(parser: Parser, words: list[str], names: list[str]) -> Namespace:
    options, rest = parser.split_options(words)
    if rest == ["help", "--all"] and isinstance(parser, RootParser):
        parser.print_and_exit(parser.format_whole_help(), 0)
    if rest[:1] == ["help"]:
        topic = parser.split_options(rest[1:])[1]
        return _read_command(parser, [*options, *topic[: 2 if topic[:1] == ["comm"] else 1], "--help"], names)
    common = parser.parse(options) if options else None  # --help and --version exit here, whatever follows
    if not rest:
        parser.print_and_exit(parser.format_help(), EX_USAGE)
    if rest[0] not in names:
        raise _unknown(rest[0], parser.prog, names)
    branch = Parser(prog=f"sotbus {rest[0]}")
    _declare_branch(branch, rest[0], script=parser.get_default("script"))
    try:
        given = branch.read(branch, rest[1:])
    except AmbiguousText:
        raise  # it has its own advice
    except UsageError as error:
        if not parser.get_default("script") and rest[0] not in ("comm", "hook"):
            _add_advice(error, branch, rest)
        raise
    configs = {getattr(given, "config", None), getattr(common, "config", None)} - {None}
    if len(configs) > 1:
        raise branch.repeated("--config")
    given.config = next(iter(configs), None)
    return given


def _add_advice(error: UsageError, branch: Parser, words: list[str]) -> None:
    """Give a usage error the hint for a known guess, or else the command's examples if it only has a synopsis."""
    if hint := _hint(words[0], words[1:]):
        error.hint = hint
    elif isinstance(error, InvalidArguments) and error.usage:
        examples = str(branch.epilog).partition("\n\n")[0]
        error.usage += examples


def _hint(name: str, arguments: list[str]) -> str:
    from sotbus.cli import hints

    return hints.find(name, arguments)


def _add_branches(parent: Parser, names: Iterable[str]) -> dict[str, Parser]:
    branches = parent.add_subparsers(prog="sotbus", parser_class=Parser)
    for name in names:
        _declare_branch(branches.add_parser(name), name, script=parent.get_default("script"))
    return branches.choices


def _declare_branch(parser: Parser, name: str, *, script: bool) -> None:
    """Declare a command's arguments on a new parser.

    :param script: whether the command is called as ``sotbus comm NAME``.
    """
    parser.set_defaults(script=script, subcommand=name, module=COMMANDS[name].module, first_word="")
    COMMANDS[name].declare(parser)
    if script:
        parser.read = {"send": _read_comm_send, "join": _read_comm_join}.get(name, Parser.parse)


def _unknown(name: str, program: str, names: list[str]) -> UsageError:
    from sotbus.machine.text import similar_names

    close = similar_names(name, names, similarity=0.7)  # a typing error, and not another word
    if name in COMMANDS:
        hint = f"run 'sotbus {name}' instead"
    elif known := _hint(name, []):
        hint = known
    elif close:
        hint = f"did you mean '{close[0]}'?"
    else:
        listing = "help --all" if program == "sotbus" else "--help"
        hint = f"run '{program} {listing}' to list the commands"
    return UsageError(f"{program}: unknown {'option' if name.startswith('-') else 'command'} {name!r}; {hint}")


# Values and shared options

ALL_HELP = "send a copy to each running agent on your boxes, instead of to a target"

TARGET_HELP = "a name from 'sotbus recipients', NAME@NODE, or @handle"

NAMED_HELP = "a session or service, or @handle for only that inbox (default: yours, and an agent can name no other)"

FEED_OPTIONS = {
    "--all": "all",
    "--grep": "grep",
    "--from": "sender",
    "--since": "since",
    "--thread": "thread",
    "--follow": "follow",
    "--unfold": "unfold",
}
"""The options of ``human`` that only ``feed`` takes, each with its attribute."""


FAN_OUT = "fan_out"
"""The module that runs a command with ``--all`` or ``--topic``."""


def _checked(read: Callable[[str], object]) -> Callable[[str], object]:
    """Wrap a conversion function for argparse's ``type``, so that the user sees the message of its ValueError."""

    def convert(text: str) -> object:
        try:
            return read(text)
        except ValueError as error:
            raise ArgumentTypeError(str(error)) from None

    return convert


@_checked
def seconds(text: str) -> float:
    from sotbus.machine import times

    return times.duration_s(text)


@_checked
def whole_seconds(text: str) -> int:
    from sotbus.machine import times

    return times.whole_seconds(text)


@_checked
def days(text: str) -> float:
    from sotbus.machine import times

    return times.duration_s(text, times.DAY_S) / times.DAY_S


class TypedTime(float):
    """A time in seconds since the epoch, with the text that the user gave for it."""

    typed: str


@_checked
def point_in_time(text: str) -> float:
    from sotbus.machine import times

    at = TypedTime(times.time_s(text, time.time()))
    at.typed = text
    return at


@_checked
def _pattern(text: str) -> object:
    import re

    try:
        return re.compile(text)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"{text!r} is not a valid regular expression: {error}") from None


@_checked
def _count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise ValueError(f"{text!r} is not a valid count; expected 1 or more")
    return int(text)


@_checked
def _job_id(text: str) -> str:
    *boxes, job = text.split(":")
    digits = text.removeprefix("#")
    is_number = digits.isascii() and digits.isdigit() and len(digits) < 16
    if not (is_number or (boxes and all(boxes) and job)):
        raise ValueError(f"{text!r} is not a job ID; run 'sotbus jobs' to list them")
    return text


def _add_form(parser: Parser) -> None:
    form = parser.add_mutually_exclusive_group()
    parser.flag("--raw", "print the text unescaped, including control characters", group=form)
    parser.flag("--json", "print each message as one JSON object", group=form)


def _add_filters(parser: Parser, scope: str = "") -> None:
    about = f"{scope}show only messages whose text matches this regular expression; (?i) ignores case"
    parser.add("--grep", about, type=_pattern, metavar="PATTERN")
    about = f"{scope}show only messages from this sender, in any form that sotbus prints"
    parser.add("--from", about, "handle", dest="sender", metavar="NAME")
    about = f"{scope}show only messages since TIME: 2h, 09:32 or 2027-01-05 in local time, or 2027-01-05T17:00:00Z"
    parser.add("--since", about, type=point_in_time, metavar="TIME")


def _add_wait(parser: Parser) -> None:
    about = "if there is no new message, wait for one, for at most DURATION (such as 90s or 10m)"
    parser.add("--wait", about, nargs="?", type=seconds, const=float("inf"), metavar="DURATION")


def _add_message(parser: Parser, target: str, about: str, complete: str = "") -> None:
    parser.usage = f"%(prog)s [OPTION ...] {target} TEXT ..."
    parser.usage_status, parser.read = EX_FAILED, _read_message
    parser.set_defaults(sender=None, expect=None, body=False)
    parser.add("--id", "use this message ID; a retry with the same ID is filed only once")
    parser.add("--key", "idempotency key; a retry with the same key and recipient is filed only once")
    parser.add("--as", "send as one of your subagents, given by name or ID", dest="child", metavar="CHILD")
    parser.add("--expires", "expire after this time, such as 2h", type=whole_seconds, metavar="DURATION")
    parser.flag("--quiet", "do not wake the recipient or prolong its turn")
    parser.flag("--no-hold", "fail if the recipient's node is unreachable, instead of delivering later")
    parser.flag("--json", "print each result as one JSON object")
    parser.add("targets", about, complete, metavar=target)
    parser.add(
        "text",
        "the message; '-' reads standard input; every word after -- is text",
        nargs="*",
        default=[],
        metavar="TEXT",
    )


def _add_audience(parser: Parser, scope: str = "", node_scope: str = "with --all or --topic") -> None:
    """Declare the options of a message to many, except ``--all``."""
    about = f"{scope}send a copy to each running session or service with this topic, instead of to a target"
    parser.add("--topic", about, metavar="TOPIC")
    parser.add("--node", f"{node_scope}: only on this node, given by name, nickname or host", metavar="NODE")
    parser.flag("--colleagues", "with --all or --topic: also on other people's boxes")


def _add_expect(parser: Parser) -> None:
    about = "get one notice if there is no answer within this time, such as 10m, or as soon as none can come"
    parser.add("--expect", about, type=whole_seconds, metavar="DURATION")


# Free text (docs/command-line.md, Message text)

NO_TARGET = "no target; use @name or --broadcast"
"""The wording of sot-comm, which scripts may look for."""

MESSAGE_FORMS = {
    "send": "run 'sotbus send NAME TEXT'; 'sotbus recipients' lists the names",
    "ask": "run 'sotbus ask NAME TEXT'; 'sotbus recipients' lists the names",
    "reply": "run 'sotbus reply ID TEXT'; 'sotbus poll' and 'sotbus log' show the IDs",
    "human send": "run 'sotbus human send NAME TEXT'; 'sotbus recipients' lists the names",
    "human reply": "run 'sotbus human reply NUMBER TEXT'; 'sotbus human log' shows the numbers",
}


def _read_message(parser: Parser, words: list[str]) -> Namespace:
    """Parse ``[OPTION ...] TARGET TEXT ...``, for ``ask`` and ``reply``."""
    name = parser.get_default("subcommand")
    options, rest = parser.split_options(words)
    if _selections(parser, options):
        return _read_many(parser, name, options, rest)
    _check_target_first(parser, rest)
    if not rest or rest[0].startswith("-") or _is_quoted_text(rest):
        parser.parse(words)  # prints the help, or names an unknown option or the missing target
        raise _not_sent(parser, "give a target and a text", MESSAGE_FORMS[name])
    return _read_addressed(parser, name, options, rest[:1], rest[1:])


def _read_ask(parser: Parser, words: list[str]) -> Namespace:
    given = _read_message(parser, words)
    if given.body and given.json:
        raise _not_sent(parser, "give --body or --json, not both")
    _check_one_sender(parser, given)
    return given


def _read_send(parser: Parser, words: list[str], *, script: bool = False) -> Namespace:
    """Parse the arguments of ``sotbus send``: options, a target and a text.

    The target may also be an option that selects recipients, or several recipients before ``--``.

    :param script: true for ``sotbus comm send``. In that case a leading ``--`` is not reported as a misplaced target,
        because :func:`_read_comm_send` inserted it, not the user.
    """
    options, rest = parser.split_options(words)
    if _selections(parser, options):
        given = _read_many(parser, "send", options, rest)
    else:
        if not script:
            _check_target_first(parser, rest)
        if rest in ([], [""]) or rest[0].startswith("-") or (_is_quoted_text(rest) and not rest[0].startswith("@")):
            parser.parse([*options, "", ""])  # prints the help, or names an invalid option
            raise _no_target(parser, rest, script=script)
        given = _read_addressed(parser, "send", options, *_split_targets(rest))
    _check_one_sender(parser, given)
    return given


def _split_targets(words: list[str]) -> tuple[list[str], list[str]]:
    """Split the targets from the text. There is one target, unless ``--`` is the first word with a dash."""
    dash = next((at for at, word in enumerate(words) if word.startswith("-")), 0)
    end = dash if words[dash] == "--" else 1
    return words[:end], words[end:]


def _read_addressed(parser: Parser, name: str, options: list[str], to: list[str], words: list[str]) -> Namespace:
    """Parse a message to named recipients. See :func:`_read_text` for the parameters."""
    given = _read_text(parser, name, options, to[0], words)
    if getattr(given, "node", None) is not None or getattr(given, "colleagues", False):
        hint = "to reach one recipient on another box, write NAME@NODE"
        raise _not_sent(parser, "--node and --colleagues need --all or --topic", hint)
    given.targets = to
    return given


def _selections(parser: Parser, options: list[str]) -> list[str]:
    """Return the names of those options that select recipients instead of a target."""
    return [name for name in map(parser.option, options) if name in SELECTING]


def _read_many(parser: Parser, name: str, options: list[str], words: list[str]) -> Namespace:
    """Parse a message to many. In the result, ``targets`` has the option that selects."""
    import shlex

    first = words[0] if words else ""
    selection, *others = _selections(parser, options)
    given = _read_text(parser, name, options, selection, words)
    if others:
        raise _not_sent(parser, f"{selection} cannot be combined with {others[0]}")
    if looks_like_option(first):
        hint = f"run 'sotbus {name} --help' for usage; to send a text that begins with an option, put -- before it"
        raise _not_sent(parser, f"{first.partition('=')[0]} is not an option of a message to many", hint)
    if first.startswith("@") and " " not in first:
        raise _not_sent(parser, f"give a target or {selection}, not both; put -- before a text that begins with @")
    given.targets = [f"--topic {shlex.quote(given.topic)}" if selection == "--topic" else selection]
    if selection == "--broadcast":
        _check_broadcast(parser, given)
        return given
    if given.id is not None:
        raise _not_sent(parser, "--id cannot be used, since each copy has its own", "for a safe retry, use --key KEY")
    if given.node == "":
        raise _not_sent(parser, "--node is empty")
    given.module = FAN_OUT
    return given


def _check_broadcast(parser: Parser, given: Namespace) -> None:
    if given.id is not None:
        raise UsageError(
            "sotbus send: --id cannot be combined with --broadcast; nothing was sent",
            hint="omit --id, or run 'sotbus send --id ID @HANDLE TEXT' for each handle",
        )
    values = {given.key, given.child, given.expires, given.expect, given.sender, given.node}
    if given.quiet or given.colleagues or values != {None}:
        raise _not_sent(parser, "--broadcast can only be combined with --json")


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
        raise _not_sent(parser, f"missing message text for {to}", hint)
    is_piped = text == ["-"] and words[0] != "--"
    given.text = None if is_piped else " ".join(text)
    defer_name_check(given, parser, name, words, text)
    return given


def _check_one_sender(parser: Parser, given: Namespace) -> None:
    if given.sender is not None and given.child is not None:
        raise _not_sent(parser, "give --from or --as, not both")


def _is_quoted_text(words: list[str]) -> bool:
    return len(words) == 1 and " " in words[0]


def _check_target_first(parser: Parser, words: list[str]) -> None:
    """Raise a usage error for ``-- TARGET TEXT``. Every word after ``--`` is text, so such a command has no target."""
    if words[:1] == ["--"] and len(words) > 1:
        hint = f"run '{parser.prog} {words[1] if words[1].startswith('@') else 'TARGET'} -- TEXT'"
        raise _not_sent(parser, "the target must come before --, because every word after it is text", hint)


def _not_sent(parser: Parser, text: str, hint: str = "") -> UsageError:
    return InvalidArguments(f"{text}; nothing was sent", EX_FAILED, hint or f"run '{parser.prog} --help' for usage")


def _no_target(parser: Parser, words: list[str], *, script: bool) -> UsageError:
    from sotbus.folder.registry.handles import is_handle

    word = [*words, "", ""][words[:1] == ["--"]]
    if words and words[0].startswith("-") and words[0] not in ("-", "--"):
        hint = "" if script else "run 'sotbus send NAME TEXT'; 'sotbus send --help' lists the options"
        return _not_sent(parser, f"unknown option {word.partition('=')[0]}", hint)
    if not script:
        return InvalidArguments(NO_TARGET, EX_FAILED, MESSAGE_FORMS["send"])
    hint = "run 'sotbus send @handle TEXT' or 'sotbus send --broadcast TEXT'"
    if word[:1] not in ("", "-", "@"):
        hint = f"to send to the handle, write @{word}; " if is_handle(word) else ""
        hint += "run 'sotbus list' to list handles, or 'sotbus recipients' to list addresses"
    return InvalidArguments(NO_TARGET, EX_FAILED, hint)


def _read_note(parser: Parser, words: list[str]) -> Namespace:
    """Parse the arguments of ``status`` or ``ack``: a work state or message ID, then an optional text."""
    options, rest = parser.split_options(words)
    if not rest or rest[0].startswith("-"):
        return parser.parse(words)
    name = parser.get_default("subcommand")
    text, later = split_text(parser, name, rest[1:])
    given = parser.parse([*options, *later, rest[0], *(LITERAL + word for word in text)])
    defer_name_check(given, parser, name, rest[1:], text)
    return given


def _read_status(parser: Parser, words: list[str]) -> Namespace:
    given = _read_note(parser, words)
    if given.state is None and given.topics is None:
        parser.error("the following arguments are required: state")
    return given


def _read_run(parser: Parser, words: list[str]) -> Namespace:
    """Parse ``[OPTION ...] [--] COMMAND ...``. Every word after the program's name belongs to the command."""
    options, rest = parser.split_options(words)
    if rest[:1] != ["--"] and rest and rest[0].startswith("-"):
        hint = "run 'sotbus run --help' for usage"
        raise InvalidArguments(f"sotbus run: unknown option {rest[0]!r}", EX_USAGE, hint, parser.format_usage())
    given = parser.parse([*options, *(LITERAL + word for word in (rest[1:] if rest[:1] == ["--"] else rest))])
    if not given.command:
        raise UsageError("sotbus run: missing command", hint="run 'sotbus run -- COMMAND [ARGUMENT ...]'")
    return given


def _read_human(parser: Parser, words: list[str]) -> Namespace:
    """Parse ``[OPTION ...] [log | feed [NAME] | dismiss NAME ... | send TARGET TEXT ... | reply NUMBER TEXT ...]``."""
    before, rest = parser.split_options(words)
    between, after = parser.split_options(rest[1:])
    if rest[:1] == ["feed"]:
        return _read_feed(parser, words)
    if rest[:1] == ["send"] and _selections(parser, [*before, *between]):
        given = _read_many(parser, "human send", [*before, *between], after)
    elif rest[:1] not in (["send"], ["reply"]):
        given = parser.parse([*before, *between, *rest[:1], *after] if rest[:1] == ["dismiss"] else words)
        if given.action == "dismiss" and given.target is None:
            raise UsageError("sotbus human dismiss: missing name", hint="run 'sotbus top --once' to see the commands")
        if given.action != "dismiss" and given.target is not None:
            raise UsageError(f"sotbus human: unexpected argument {given.target!r}")
    elif not after or after[0].startswith("-") or _is_quoted_text(after):
        parser.parse(words)  # prints the help, or names an unknown option
        target = "a target" if rest[0] == "send" else "the number of a message"
        raise _not_sent(parser, f"give {target} and a text", MESSAGE_FORMS[f"human {rest[0]}"])
    elif rest[0] == "reply":
        given = _read_addressed(parser, "human reply", [*before, *between], after[:1], after[1:])
    else:
        given = _read_addressed(parser, "human send", [*before, *between], *_split_targets(after))
        if len(given.targets) > 1:
            given.module = "send"
    if given.n is not None and given.action != "log":
        raise UsageError("sotbus human: -n works only with log and feed", hint="run 'sotbus human log -n COUNT'")
    _check_only_for_many(given)
    for option, name in FEED_OPTIONS.items():
        if getattr(given, name) not in (None, False) and not (given.module == FAN_OUT and option == "--all"):
            raise UsageError(f"sotbus human: {option} works only with feed", hint=f"run 'sotbus human feed {option}'")
    if given.action == "reply":
        given.target = _read_message_number(parser, given.target)
    return given


def _check_only_for_many(given: Namespace) -> None:
    if given.module == FAN_OUT:
        return
    if given.topic is not None or given.colleagues:
        hint = "run 'sotbus human send --topic TOPIC TEXT'"
        raise UsageError("sotbus human: --topic and --colleagues work only with send", hint=hint)
    if given.node is not None and given.action != "feed":
        hint = "run 'sotbus human feed --node NODE' or 'sotbus human send --all --node NODE TEXT'"
        raise UsageError("sotbus human: --node works only with feed, --all or --topic", hint=hint)


def _read_feed(parser: Parser, words: list[str]) -> Namespace:
    given = parser.parse_intermixed(words)
    _check_only_for_many(given)
    if given.text:
        hint = "give one name; to search the texts, use --grep PATTERN"
        raise UsageError(f"sotbus human feed: unexpected argument {given.text[0]!r}", hint=hint)
    if given.all and given.n:
        raise UsageError("sotbus human feed: give -n or --all, not both")
    if given.node == "":
        raise UsageError("sotbus human feed: --node needs the name of a box", hint="run 'sotbus peers' to list them")
    return given


def _read_message_number(parser: Parser, word: str) -> int | str:
    """Return the number of a message in the person's inbox, or the text of what may be its ID."""
    from sotbus.wire.id_endings import SHOWN_ENDING

    digits = word.removeprefix("#")
    is_number = digits.isascii() and digits.isdigit() and len(digits) < 16 and int(digits) > 0
    if is_number and len(word) != SHOWN_ENDING:
        return int(digits)
    if len(word) >= SHOWN_ENDING and word.isascii() and word.isalnum():
        return word
    raise _not_sent(parser, f"{word!r} is not the number of a message", MESSAGE_FORMS["human reply"])


def _read_comm_send(parser: Parser, words: list[str]) -> Namespace:
    at = 0
    while words[at:] and parser.option(words[at]) == "--config":
        at += 1 if "=" in words[at] else 2
    options, text = _from_comm_send(words[at:])
    if text[:1] == ["--file"] and len(text) != 2:
        raise _not_sent(
            parser, "--file takes one path, and no other text", "run 'sotbus comm send @HANDLE --file PATH'"
        )
    literal = text if text in ([], ["-"]) else ["--", *text]
    given = _read_send(parser, [*parser.config_first(words[:at]), *options, *literal], script=True)
    given.file = text[1] if text[:1] == ["--file"] else None
    return given


def _from_comm_send(words: list[str]) -> tuple[list[str], list[str]]:
    """Split the arguments of sot-comm's ``comm-send.sh`` into the options and target of ``sotbus send``, and the text.

    ``--broadcast`` is recognized anywhere. An ``@word`` before any text is the target. Every other word is text,
    including ``--``.

    ``--help`` and ``--id ID`` are recognized only as the first arguments. The original script has neither option, but
    it sends nothing if one of them comes first. So no command line that works with that script changes its meaning.
    """
    if words[:1] in (["-h"], ["--help"]):
        return words[:1], []
    first = 2 if words[:1] == ["--id"] else 0
    target: list[str] = []
    text: list[str] = []
    for word in words[first:]:
        if word == "--broadcast" or (word.startswith("@") and not (target or text)):
            target = [word]
        elif word or text:
            text.append(word)
    return [*words[:first], *target], text


def _read_comm_join(parser: Parser, words: list[str]) -> Namespace:
    """Parse the arguments of ``sotbus comm join`` as sot-comm does.

    The first positional argument is the handle, unless ``--name`` is given. Further positional arguments are ignored.
    """
    options: list[str] = []
    names: list[str] = []
    rest = parser.config_first(words)
    while rest:
        leading, rest = parser.split_options(rest)
        options += leading
        if rest:
            (options if rest[0].startswith("-") else names).append(rest.pop(0))
    parser.overridable = ("--name", "--expertise")
    given = parser.parse([*(f"--name={name}" for name in names[:1]), *options])
    if given.handle is not None or "--" in options:  # argparse takes words such as "-5" for the name
        parser.error(f"unrecognized arguments: {given.handle or '--'}")
    return given


# The commands


@_checked
def _host_patterns(text: str) -> str:
    from sotbus.config.host_lists import to_shell_patterns

    return to_shell_patterns(text)


@command(ADMINISTRATION, "setup", "connect your coding agents and start the node")
def _setup(parser: Parser) -> None:
    parser.describe(
        "Connect your coding agents to sotbus, and keep the node running. Shows its plan and asks before it changes "
        "anything. Run it again after you upgrade or move sotbus, or install another agent.",
        "  sotbus setup\n"
        "  sotbus setup --yes --no-permissions\n"
        "  sotbus setup --cluster hpc\n"
        "  sotbus setup --pool 'login*'\n"
        "  sotbus setup --remove\n\n"
        "exit status: 0 success, 1 declined or failed, 2 usage error",
    )
    either = BooleanOptionalAction
    parser.flag("--yes", "do not ask for confirmation")
    parser.flag("--remove", "undo the setup; all mail is kept")
    parser.add(
        "--permissions", "let agents use mail without a permission prompt; later runs keep this choice", action=either
    )
    parser.add(
        "--mcp", "give the MCP tools even to agents that can use the shell; later runs keep this choice", action=either
    )
    parser.add(
        "--systemd", "run the node as a systemd user unit if possible; later runs keep this choice", action=either
    )
    parser.add(
        "--state", "store the node's state in this folder, which must be on a local disk", "directory", metavar="DIR"
    )
    about = "check the login to this ssh destination, and follow Slurm jobs there; repeatable, and later runs keep it"
    parser.add("--cluster", about, action="append", metavar="HOST")
    parser.add("--no-cluster", "remove a cluster; repeatable", action="append", metavar="HOST")
    pool = parser.add_mutually_exclusive_group()
    about = "give a node to each matching host with this home, such as 'login*' or 'ln[1-12]'; later runs keep this"
    parser.add("--pool", about, type=_host_patterns, metavar="PATTERN", group=pool)
    parser.add("--no-pool", "end the login pool", action="store_const", const="", dest="pool", group=pool)
    parser.flag("--enrol", SUPPRESS)


@command(SESSIONS, "membership", "take a name for this session")
def _join(parser: Parser) -> None:
    parser.describe(
        "Take a handle: the name at which this session receives mail. By default it is derived from the project "
        "folder and the host name; further sessions in the same folder get the suffix -2, -3 and so on.",
        "  sotbus join\n"
        "  sotbus join reviewer --expertise 'rust, databases'\n\n"
        "exit status: 0 joined, 1 failure, 2 usage error, 3 another session holds the handle or self file (see "
        "--repin)",
    )
    name = parser.add_mutually_exclusive_group()
    about = "the handle to take: 1 to 64 characters from A-Za-z0-9._-"
    parser.add("handle", about, "handle", nargs="?", metavar="NAME", group=name)
    parser.add("--name", "the same as NAME", group=name)
    parser.add("--expertise", "comma-separated topics; 'sotbus send --topic' then reaches this session", metavar="LIST")
    parser.flag("--repin", "take the handle or self file even if another session holds it")
    parser.flag("--fresh", "mark the mail that is already in the mailbox as read")
    parser.add("--pid", "tie the session's lifetime to this process (default: detected)", type=int)


@command(SESSIONS, "addresses", "list the names you can send to")
def _recipients(parser: Parser) -> None:
    parser.describe(
        "List the services, sessions and subagents of this node, and of the linked nodes that allow it. Each row has "
        "the shortest address to send to, the project, the state, the topics and the summary. "
        "A subagent is idle between turns, and its mail then goes to its session. Nodes "
        "that could not be listed are reported on standard error.\n\n"
        "Live recipients come first. Services are always listed. If more than ten others are not live, they are "
        "only counted; '--status all' and --json include them.",
        "  sotbus recipients\n"
        "  sotbus recipients --node gpu\n"
        "  sotbus recipients --status parked --name review\n"
        "  sotbus recipients --json\n\n"
        "exit status: 0 success (even if the list is partial), 1 unknown node or node not running",
    )
    parser.add("--node", "show only this node, given by name, nickname or host", metavar="NODE", default="")
    parser.add("--status", "list only recipients with this status", choices=("live", "busy", "parked", "idle", "all"))
    parser.add(
        "--name", "list only recipients whose name, handle, label or ID contains TEXT", metavar="TEXT", default=""
    )
    parser.add("--topic", "list only recipients with this topic", metavar="TOPIC", default="")
    parser.flag("--json", "print one JSON object per recipient")


@command(MESSAGES, "ask", "send a message and wait for the reply")
def _ask(parser: Parser) -> None:
    parser.describe(
        "Send a message, wait for the first reply, and print it. A service does not begin a request after its wait "
        "has ended or was interrupted. A reply that arrives after the timeout is delivered "
        "as ordinary mail. The wait ends early if an agent has finished without replying. In a coding agent's "
        "session, it also ends if the recipient is waiting for that agent's reply; 'sotbus send --expect' does not "
        "wait at all. At a terminal that has not joined, you ask as 'human'. A script is anonymous.\n\n"
        "With --all or --topic in place of the target, it prints each recipient's reply as it comes, and at the "
        "timeout names those that have not answered.",
        "  sotbus ask --wait 10m guard 'may I deploy?'\n"
        "  sotbus ask --all --wait 5m 'which files are you changing?'\n"
        "  position=$(sotbus ask --body --wait 10s stage@rig where)\n\n"
        "exit status: 0 every reply received, 1 failure or an error reply, 75 no reply in time, or none can return",
    )
    parser.add("--wait", "give up after this time, such as 10m (default: no limit)", type=seconds, metavar="DURATION")
    _add_message(parser, "TARGET", TARGET_HELP, "handle")
    parser.flag("--body", "print only the reply's text; if it reports a failure, print it on standard error")
    parser.add("--from", "ask anonymously under this name, without joining", dest="sender", metavar="NAME")
    parser.flag("--all", ALL_HELP)
    _add_audience(parser)
    parser.usage = "%(prog)s [OPTION ...] TARGET TEXT ...\n       %(prog)s [OPTION ...] --all|--topic TOPIC TEXT ..."
    parser.read = _read_ask


@command(MESSAGES, "send", "reply to a message by its ID")
def _reply(parser: Parser) -> None:
    parser.describe(
        "Reply to a message that you received. The reply goes to the session or subagent that sent it, even if its "
        "handle has changed.",
        "  sotbus reply 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'it is fixed'\n\nexit status: 0 on disk, 1 failure, 75 try again",
    )
    _add_message(parser, "ID", "the message ID from 'sotbus poll', or its ending")
    _add_expect(parser)


@command(MESSAGES, "send", "send a message without waiting")
def _send(parser: Parser) -> None:
    parser.describe(
        "Send a message, and print one result line per recipient: 'delivered' (it is on disk), 'queued' (the "
        "recipient is parked), 'held' (its node is unreachable; see 'sotbus held') or 'FAILED'. At a terminal that "
        "has not joined, you send as 'human', and 'sotbus poll' shows the answer. A script is anonymous. "
        "To send to several recipients, list them before --. "
        "Options go before the target, or after a text of one argument, so quote the text.\n\n"
        "@handle is sot-comm's form of a target. Its result is 'filed' or 'FAILED', and it is never queued or held. "
        "It also works without a node, for a sender that has joined or gives --from; the message then has no ID.",
        "  sotbus send api-vm 'the build is red'\n"
        "  sotbus send --expect 10m guard@gpu 'may I deploy?'\n"
        "  sotbus send guard api-vm -- 'the build is green again'\n"
        "  sotbus send --all 'stop and commit'\n"
        "  sotbus send --topic cryostat 'above 4 K'\n"
        "  git diff | sotbus send review-vm -\n"
        "  sotbus send --from cron @api-vm 'the backup is done'\n\n"
        "exit status: 0 on disk for every recipient, 1 failure, 2 --id with --broadcast, 75 try again",
    )
    _add_message(parser, "TARGET", TARGET_HELP, "handle")
    _add_expect(parser)
    parser.add("--from", "send anonymously under this name, without joining", dest="sender", metavar="NAME")
    parser.flag("--all", ALL_HELP)
    _add_audience(parser)
    parser.flag("--broadcast", "send a copy to every other live handle in this comm folder; it wakes nobody")
    parser.usage = (
        "%(prog)s [OPTION ...] TARGET TEXT ...\n"
        "       %(prog)s [OPTION ...] TARGET TARGET ... -- TEXT ...\n"
        "       %(prog)s [OPTION ...] --all|--topic TOPIC TEXT ...\n"
        "       %(prog)s [--json] --broadcast TEXT ..."
    )
    parser.read = _read_send


@command(MESSAGES, "poll", "read your new messages")
def _poll(parser: Parser) -> None:
    parser.describe(
        "Show new messages, oldest first, and mark them as read. At a terminal that has not joined, that is your "
        "inbox. A coding agent gets one page, which fits what it passes on to its model: further messages stay "
        "unread, and so does a longer message until its last part. --raw and --json have no limit if their output goes "
        "to a file or another program.",
        "  sotbus poll                show new mail\n"
        "  sotbus poll --wait 1m      wait up to a minute if there is none\n"
        "  sotbus poll --json | jq    print one JSON object per message\n\n"
        "exit status: 0 success (even with no mail), 1 not joined, 75 the inbox is locked or --wait timed out",
    )
    _add_wait(parser)
    parser.flag("--ack", "acknowledge the messages shown")
    named = parser.add_mutually_exclusive_group()
    parser.add("--rest", "show this part of a long message; the previous part names it", metavar="PART", group=named)
    parser.add("--again", "repeat a page of an agent's poll; its first line names it", metavar="PAGE", group=named)
    _add_form(parser)


@command(MESSAGES, "human", "see what agents said to each other, with 'sotbus human feed'")
def _human(parser: Parser) -> None:
    parser.describe(
        "Show the new mail in your inbox, which agents reach as 'human', and mark it as read. You can also answer it, "
        "or write to an agent, whose reply then arrives in the inbox. 'feed' shows the mail of all your boxes, "
        "also of ended sessions, and marks nothing as read. At a terminal that has not joined, 'send', "
        "'poll' and 'reply' act as you too; this command also does in a script or a joined terminal. It is for you, so "
        "setup gives agents no permission to run it.",
        "  sotbus human                            read what is new\n"
        "  sotbus human reply 3 'yes, go ahead'    answer the message #3\n"
        "  sotbus human send api-vm 'stop at six'  write to an agent\n"
        "  sotbus human send --all 'stop now'      write to all your agents, on every box\n"
        "  sotbus human dismiss train              take an ended agent off the list in 'top'; its mail stays\n"
        "  sotbus human log                        show the last 20 messages; '*' marks unread ones\n"
        "  sotbus human feed --since 8h            see who said what to whom\n"
        "  sotbus human feed api-vm --grep 8080    search what api-vm has sent or received\n"
        "  sotbus human feed --thread Q4T2V7W      show a question with its replies\n"
        "  sotbus human feed --node gpu            show only what one box has filed or sent away\n\n"
        "exit status: 0 success (even with no mail, or without some box), 1 failure, 2 usage error, 75 try again",
    )
    parser.usage = (
        "%(prog)s [--json] [log [-n COUNT]]\n"
        "       %(prog)s [--json] feed [NAME] [OPTION ...]\n"
        "       %(prog)s [--json] reply NUMBER|ID TEXT ...\n"
        "       %(prog)s [--json] send TARGET|--all|--topic TOPIC TEXT ...\n"
        "       %(prog)s [--json] dismiss NAME ..."
    )
    parser.read = _read_human
    parser.set_defaults(id=None, key=None, child=None, expires=None, expect=None)
    parser.set_defaults(quiet=False, no_hold=False, body=False)
    actions = ("reply", "send", "log", "dismiss", "feed")
    parser.add("action", "the action (default: read new mail)", nargs="?", choices=actions)
    parser.add("target", "a message's number or ID, or a name", "handle", nargs="?", metavar="NUMBER|NAME")
    parser.add("text", "the message; '-' reads standard input", nargs="*", default=[], metavar="TEXT")
    about = "log, feed: show the last COUNT messages (default: 20, or all with --since or --thread)"
    parser.add("-n", about, type=_count, metavar="COUNT")
    parser.flag("--all", "send: to each running agent on your boxes; feed: show all stored messages")
    _add_audience(parser, "send: ", node_scope="with feed, --all or --topic")
    _add_filters(parser, "feed: ")
    parser.add("--thread", "feed: show only the thread of this message", metavar="ID")
    parser.flag("--follow", "feed: then print each new message")
    parser.flag("--unfold", "feed: show each request of a run between two programs, as in a pipe")
    parser.flag("--json", "print each message or result as one JSON object")


@command(ADMINISTRATION, "top", "watch all sessions, their mail and the links")
def _top(parser: Parser) -> None:
    parser.describe(
        "Show what needs you on all of your boxes, with a command for each: stalls, failed jobs and unread mail. Then "
        "show the sessions and services with their state, unread mail and jobs, the latest messages, the links and "
        "recent failures. You can read and answer your inbox, and pause agents. The screen lists its keys.",
        "  sotbus top           the live screen; needs the extra 'top'\n"
        "  sotbus top --once    print a plain table and exit\n\n"
        "exit status: 1 if --once or --json finds no node",
    )
    parser.flag("--once", "print a plain table and exit; the default without a terminal")
    parser.flag("--json", "print one JSON object and exit")
    parser.add("--every", "time between refreshes (default: 2s)", type=seconds, default=2.0, metavar="DURATION")
    parser.add("--name", "send as this handle (default: from your inbox, or as top-HOST without one)", metavar="NAME")


@command(ADMINISTRATION, "doctor", "check the installation and suggest fixes")
def _doctor(parser: Parser) -> None:
    parser.describe(
        "Check this box's installation, and print a remedy for each fault. The checks change nothing and do not wait "
        "for locks. --probe also tests file locking with real processes, on temporary files. --peer tests locking "
        "between two boxes that share the comm folder; run it on both at the same time. --all asks each of your "
        "linked boxes whether it can file mail and reply.",
        "  sotbus doctor\n"
        "  sotbus doctor --all              one line for each of your boxes\n"
        "  sotbus doctor --probe\n"
        "  sotbus doctor --probe --peer     run on both boxes within a minute\n"
        "  sotbus doctor --json | jq '.[] | select(.status == \"fault\")'\n\n"
        "exit status: 0 no faults, 1 at least one fault",
    )
    parser.flag("--all", "check all your linked boxes instead, through this box's node")
    parser.flag("--json", "print one JSON array of {name, status, text, remedy}, or with --all of the boxes")
    parser.flag("--verbose", "at a terminal, also list the checks that passed; a pipe always gets all")
    parser.flag("--probe", "test file locking with real processes, and mail through the node; takes about 3 s")
    parser.flag("--peer", "test file locking against another box; implies --probe")
    parser.add("--wait", "how long --peer waits for the other box (default: 1m)", type=seconds, metavar="DURATION")


def _add_job_options(parser: Parser) -> None:
    parser.add("--name", "the job's name in its notice and in 'sotbus jobs'", default="")
    parser.add("--to", "send the notice to this recipient instead of to you", "handle", metavar="TARGET", default="")
    about = "also send one notice if the job has not ended within this time from now, such as 2h"
    parser.add("--expect", about, type=whole_seconds, metavar="DURATION")
    parser.flag("--json", "print the job as one JSON object")


@command(JOBS, "job_start", "start a job, and get a message when it ends")
def _run(parser: Parser) -> None:
    parser.describe(
        "Start a command in the background, and print its job ID and log file. When it ends, this session gets one "
        "message with its outcome and last lines, which wakes an idle agent. At a terminal that has not joined, your "
        "inbox gets it. The job outlives the session and the "
        "node. For sbatch, also over ssh to a configured cluster, the submitted job is tracked instead. If an agent's "
        "script leaves batch jobs behind, one more message sums them up.",
        "  sotbus run --expect 2h -- python train.py --lr 0.05\n"
        "  sotbus run -- ssh hpc 'cd exp && sbatch train.sh'\n"
        "  sotbus run --name sweep -- sbatch --array=1-100 sweep.sh\n"
        "  sotbus run --to plots@gpu -- sh -c 'make data && make fit'\n\n"
        "exit status: 0 started or submitted, 1 not started or not tracked, 2 usage error",
    )
    parser.usage, parser.read = "%(prog)s [OPTION ...] -- COMMAND [ARGUMENT ...]", _read_run
    _add_job_options(parser)
    parser.flag("--stdin", "pass standard input to the job even if others are reading it")
    parser.add("command", "the program and its arguments; no shell is used", nargs="*", metavar="COMMAND")


@command(JOBS, "job_start", "get a message when a process or a batch job ends")
def _track(parser: Parser) -> None:
    parser.describe(
        "Track a job that is already running or queued. When it ends, this session gets one message, which wakes an "
        "idle agent. A tracked process has no exit status; start a command with 'sotbus run' to get one.",
        "  sotbus track slurm:4711\n"
        "  sotbus track slurm:4711@hpc      on a cluster that 'sotbus setup --cluster hpc' has added\n"
        "  sotbus track --expect 1h 7       set a new time for job 7\n"
        "  sotbus track --name download pid:1234\n\n"
        "exit status: 0 tracked, 1 unknown job or not tracked, 2 usage error",
    )
    _add_job_options(parser)
    parser.add("job", "pid:PID for a process on this machine, SCHEDULER:ID[@CLUSTER], or a job's ID", metavar="JOB")


@command(JOBS, "jobs", "list, cancel or forget jobs, or print a job's output")
def _jobs(parser: Parser) -> None:
    parser.describe(
        "List the running and recent jobs on all of your boxes, and any notice that has not been read or could not be "
        "delivered. A job of another box has an ID such as gpu:7, and an action on it uses your ssh. An agent gets "
        "only this box's jobs, and only the logs of its own commands.",
        "  sotbus jobs\n"
        "  sotbus jobs log gpu:7 --follow    print the job's output, until it ends\n"
        "  sotbus jobs cancel 7              end the job; its notice follows\n"
        "  sotbus jobs forget 7              stop tracking the job without ending it, and remove it from the list\n\n"
        "exit status: 0 success, even if a box could not be listed; 1 unknown job, no log or node not running; "
        "2 usage error; 255 ssh failed",
    )
    parser.add("action", "the action (default: list the jobs)", nargs="?", choices=("log", "cancel", "forget"))
    parser.add("ids", "the jobs' IDs, or their names such as slurm:4711", nargs="*", type=_job_id, metavar="ID")
    parser.add("--node", "list only this box, given by name, nickname or host", metavar="NODE", default="")
    parser.flag("--follow", "log: go on printing until the job has ended")
    parser.add("--task", "log: the task of an array", metavar="INDEX", default="")
    parser.flag("--json", "print one JSON object per job")


@command(MESSAGES, "poll", "count unread messages")
def _unread(parser: Parser) -> None:
    parser.describe(
        "Print the number of lines in an inbox and the number of unread messages. Nothing is marked as read.",
        "  sotbus unread              prints '12 3' for 12 lines, of which 3 are unread\n"
        "  sotbus unread api-vm       count another handle's mail\n\n"
        "exit status: 0 success, 1 failure, 75 the inbox is locked; try again",
    )
    parser.add("handle", "a handle or registered service (default: this session's mail)", "handle", nargs="?")
    parser.flag("--json", "print one JSON object")


@command(MESSAGES, "poll", "read a subagent's messages")
def _inbox(parser: Parser) -> None:
    parser.describe(
        "Show the new messages of one of this session's subagents, as 'sotbus poll' does for the session. Messages "
        "that are still unread at the end of the subagent's turn are handed over to the session.",
        "  sotbus inbox --for reviewer\n\n"
        "exit status: 0 success (even with no mail), 1 no such subagent, 75 the inbox is locked or --wait timed out",
    )
    parser.add("--for", "the subagent's name, ID or address", dest="child", required=True, metavar="CHILD")
    _add_wait(parser)
    _add_form(parser)


@command(MESSAGES, "log", "show the messages that a session has received")
def _log(parser: Parser) -> None:
    parser.describe(
        "Show the messages that a session has received, newest last, without marking them as read. '*' marks unread "
        "mail. '+' marks messages that the next poll will show but that do not count as unread: broadcasts, a "
        "handle's plain mail to itself, and messages addressed to another handle. At a terminal that has not "
        "joined, this is your inbox. To see what all sessions sent and received, run 'sotbus human feed'.",
        "  sotbus log                 the last 20 messages of this session\n"
        "  sotbus log -n 5 api-vm     the last five of another session\n"
        '  sotbus log --all --json    all messages, as {"unread": ..., "new": ..., "message": {...}}\n\n'
        "exit status: 0 success, 1 not joined, no such handle or refused, 75 the inbox is locked; try again",
    )
    much = parser.add_mutually_exclusive_group()
    about = "show the last N messages (default: 20, or all with --since or --thread)"
    parser.add("-n", about, type=_count, metavar="N", group=much)
    parser.flag("--all", "show all messages that have not been pruned", group=much)
    parser.add("handle", NAMED_HELP, "handle", nargs="?", metavar="NAME")
    _add_filters(parser)
    parser.add("--thread", "show only the thread of this message", metavar="ID")
    _add_form(parser)


@command(MESSAGES, "watch", "follow messages without marking them read")
def _watch(parser: Parser) -> None:
    parser.describe(
        "Print each message as it is filed. Messages are not marked as read, so the next poll shows them too. "
        "Watching does not keep the session live.",
        "  sotbus watch               follow this session's mail\n"
        "  sotbus watch --unread      show the pending messages first\n"
        "  sotbus watch api-vm        follow another session's mail\n"
        "  sotbus watch --json | jq --unbuffered .msg\n\n"
        "exit status: 1 not joined, no such handle, refused or output closed, 130 interrupted (Ctrl-C)",
    )
    parser.add("handle", NAMED_HELP, "handle", nargs="?", metavar="NAME")
    parser.flag("--unread", "first show the messages that the next poll would show")
    _add_form(parser)


@command(MESSAGES, "log", "show a message and its replies")
def _thread(parser: Parser) -> None:
    parser.describe(
        "Show a thread, oldest first: a message that you sent or received, and all its replies on this node.",
        "  sotbus thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n\nexit status: 0 success, 1 thread not found or node not running",
    )
    parser.add("id", "the ID of any message in the thread, or its ending")
    _add_form(parser)


@command(MESSAGES, "conversations", "show a message's delivery status")
def _message(parser: Parser) -> None:
    parser.describe(
        "Show the receipt of a message that you sent or received: each state that it has reached, with the time and "
        "details. --body prints its text instead: byte for byte, or with control characters escaped on a terminal.",
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n"
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD --body > fix.diff\n"
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD --wait acked --within 10m\n\n"
        "exit status: 0 success, 1 message not found or node not running, 75 timed out",
    )
    parser.add("id", "the message ID, or its ending")
    parser.flag("--body", "print only the message's text")
    parser.add("--wait", "wait until the message reaches this state", choices=("shown", "acked", "replied"))
    parser.add("--within", "give up after this time, such as 10m (default: no limit)", type=seconds, metavar="DURATION")
    parser.flag("--json", "print one JSON object")


@command(MESSAGES, "held", "list or cancel mail that waits for an unreachable node")
def _held(parser: Parser) -> None:
    parser.describe(
        "List the messages of all sessions on this node that wait for another node, oldest first, and the last ones "
        "that were returned. Cancelling a message returns it: its sender gets a notice.",
        "  sotbus held\n"
        "  sotbus held cancel 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n"
        "  sotbus held cancel --all --node laptop\n\n"
        "exit status: 0 success, 1 the message is not held or the node is not running, 2 usage error",
    )
    parser.add("action", "the action (default: list the messages)", nargs="?", choices=("cancel",))
    parser.add("ids", "the IDs of the messages", nargs="*", metavar="ID")
    parser.flag("--all", "cancel every held message")
    parser.add("--node", "only mail for this node, given by name, nickname or host", default="")
    parser.flag("--json", "print one JSON object per message")


@command(MESSAGES, "conversations", "acknowledge a message")
def _ack(parser: Parser) -> None:
    parser.describe(
        "Acknowledge a message. The sender gets no mail, but sees the acknowledgement in 'sotbus message'.",
        "  sotbus ack 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'merged'\n\nexit status: 0 success, 1 refused or node not running",
    )
    parser.add("--as", "acknowledge as this subagent", dest="child", metavar="CHILD")
    parser.add("id", "the message ID from 'sotbus poll', or its ending")
    parser.add("note", "a short note for the sender", nargs="*", default=[])
    parser.read = _read_note


@command(MESSAGES, "export", "write messages to a file")
def _export(parser: Parser) -> None:
    parser.describe(
        "Write what this session has received and sent, or one thread, to a new file. The file is synced to disk "
        "before the message count is printed.",
        "  sotbus export mail.jsonl\n"
        "  sotbus export --thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD --format md decision.md\n\n"
        "exit status: 0 success, 1 failure, 75 the inbox is locked; try again",
    )
    parser.add("file", "the file to create; it must not exist", "file")
    parser.add("--thread", "export only this message's thread, including what others wrote in it", metavar="ID")
    parser.add(
        "--format", "jsonl for the stored lines (default), or md for Markdown", choices=("jsonl", "md"), default="jsonl"
    )


@command(MESSAGES, "addresses", "refuse messages from a sender")
def _mute(parser: Parser) -> None:
    parser.describe(
        "Refuse mail from a session and its subagents, or from a service, until you run 'sotbus unmute'. The sender "
        "gets an error. Messages that you already have are kept, and mail that does not pass a node is not blocked.",
        "  sotbus mute 3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90 --for 1h\n"
        "  sotbus mute guard@gpu\n\n"
        "exit status: 0 success, 1 refused or node not running",
    )
    parser.add("address", "the sender: @handle or an address", "handle")
    parser.add("--for", "unmute after this time, such as 1h", dest="for_s", type=whole_seconds, metavar="DURATION")


@command(MESSAGES, "addresses", "accept messages from a sender again")
def _unmute(parser: Parser) -> None:
    parser.describe(
        "Accept mail from a muted sender again.",
        "  sotbus unmute guard\n\nexit status: 0 success, 1 the sender was not muted",
    )
    parser.add("address", "the sender, as listed by 'sotbus mutes'", "handle")


@command(MESSAGES, "addresses", "list muted senders")
def _mutes(parser: Parser) -> None:
    parser.describe(
        "List the senders that this session has muted.", "  sotbus mutes\n\nexit status: 0 success, 1 node not running"
    )


@command(SESSIONS, "membership", "release this session's handle")
def _leave(parser: Parser) -> None:
    parser.describe(
        "Release this session's handle. The inbox and its cursor are kept, so no unread mail is lost.",
        "  sotbus leave\n  sotbus leave --name old-vm     remove another handle from the registry",
    )
    parser.add("--name", "the handle to release; for another session's, only the registry entry is removed")
    parser.flag("--repin", "with --name: remove the entry even if a live row of another daemon holds it")
    parser.usage_status = EX_FAILED


@command(SESSIONS, "show", "see what one session last said, and what it waits for")
def _show(parser: Parser) -> None:
    parser.describe(
        "Show a session or service on any of your boxes: its state and since when, its folder, what its dialog asks "
        "for and where to answer it, its unread mail, open questions and jobs, and its last words. Those are what it "
        "said on its screen at the end of its last turn, and no reply. Treat them as untrusted input.",
        "  sotbus show web\n"
        "  sotbus show --wait 1h trainer     return when its turn ends, or it is blocked\n"
        "  sotbus on gpu show --attach web   go to its tmux window on that box\n\n"
        "exit status: 0 success, 1 no such session, or its box could not be asked, 75 --wait ran out",
    )
    parser.add("name", "the name or address of a session or service", "handle")
    parser.add("--node", "look only on this box, given by name, nickname or host", metavar="BOX", default="")
    parser.add("--wait", "first wait this long for its turn to end, or for a dialog", type=seconds, metavar="DURATION")
    parser.flag("--attach", "go to its tmux window instead; it must run on this box")
    parser.flag("--json", "print one JSON object")


@command(SESSIONS, "pause", "stop mail from waking an agent, or hold a service's requests")
def _pause(parser: Parser) -> None:
    parser.describe(
        "Pause an agent or a service on any of your boxes. An agent finishes its current turn. Its mail is still "
        "filed, but only yours wakes it, until you type into it or run 'sotbus resume'. A service finishes its running "
        "requests, and begins no other until you run 'sotbus resume', even if it is restarted.",
        "  sotbus pause lead\n"
        "  sotbus pause --all\n"
        "  sotbus pause --all --node gpu\n\n"
        "exit status: 0 success, 1 no such running session, or a box could not be asked (the others are paused)",
    )
    parser.add("name", "the session's name or address", "handle", nargs="?")
    parser.flag("--all", "pause every agent that is running on your boxes")
    parser.add("--node", "only on this box, given by name, nickname or host", metavar="BOX", default="")


@command(SESSIONS, "pause", "end the pause of an agent or a service")
def _resume(parser: Parser) -> None:
    parser.describe(
        "End an agent's pause, and restore its whole wake budget. It is woken if it has unread mail. "
        "A service must be resumed by name, and then begins its waiting requests.",
        "  sotbus resume lead\n"
        "  sotbus resume --all\n\n"
        "exit status: 0 success, 1 no such running session, or a box could not be asked (the others are resumed)",
    )
    parser.add("name", "the session's name or address", "handle", nargs="?")
    parser.flag("--all", "resume every agent that is running on your boxes")
    parser.add("--node", "only on this box, given by name, nickname or host", metavar="BOX", default="")


@command(SESSIONS, "listing", "show this session's handle, address and files")
def _whoami(parser: Parser) -> None:
    parser.describe(
        "Show this session's handle, ID and unread count, its comm folder, and what identifies it among other "
        "sessions. At a terminal that has not joined, 'person' is the address of your inbox.",
        "  sotbus whoami\n  sotbus whoami --json\n\nexit status: 0 joined or the person, 1 not joined",
    )
    parser.flag("--json", "print one JSON object")


@command(SESSIONS, "status", "set this session's work state or topics")
def _status(parser: Parser) -> None:
    from sotbus.client.session import work_state

    parser.describe(
        "Set this session's work state, which 'sotbus recipients' shows. The summary is one line of at most "
        f"{work_state.MAX_SUMMARY_CHARACTERS} characters; its words are joined by spaces. Omitting it clears the "
        "previous summary. --topics needs no state.",
        "  sotbus status working 'moving the parser to its own crate'\n"
        "  sotbus status blocked 'which database? see my mail'\n"
        "  sotbus status idle\n"
        "  sotbus status --topics 'parser, gpu'\n\n"
        "exit status: 0 success, 1 failure or not joined, 2 usage error",
    )
    parser.add("state", "the new state", nargs="?", choices=work_state.STATES)
    parser.add("summary", "a short description of the work", nargs="*", default=(), metavar="SUMMARY")
    about = "replace this session's topics, at which 'sotbus send --topic' reaches it; '' removes them"
    parser.add("--topics", about, metavar="LIST")
    parser.flag("--json", "print the new state as one JSON object")
    parser.read = _read_status


@command(SESSIONS, "spawn", "start a session with a name and a task, or resume one")
def _spawn(parser: Parser) -> None:
    parser.usage = (
        "%(prog)s [--name NAME] [--task TEXT] folder -- command ...\n"
        "       %(prog)s --resume NAME [--name NAME] [--task TEXT] [-- ARGUMENT ...]"
    )
    parser.describe(
        "Start a session in a project folder, in a new tmux window, in the configured terminal program, or else in a "
        "detached tmux session. Its handle is reserved first, so it can receive mail before it has joined.\n\n"
        "--resume brings back a closed or killed agent with its folder, conversation and handle, and tells it to go "
        "on. The options that restricted it are repeated, and no others; arguments after -- are passed to the agent.",
        "  sotbus spawn ~/src/api -- claude\n"
        "  sotbus spawn ~/src/api --name reviewer --task 'review the last commit' -- claude\n"
        "  sotbus spawn --resume reviewer\n"
        "  sotbus spawn --resume reviewer -- --allowedTools 'Bash(make *)'\n\n"
        "exit status: 0 started, 1 not started, 2 usage error, 3 the handle is held, or the conversation is running",
    )
    parser.add("folder", "the session's working directory", "directory")
    parser.add("--name", "the session's handle (default: derived from the project)")
    parser.add("--task", "send this text as its first message", metavar="TEXT")
    parser.add("--resume", "resume the agent with this handle, label or ID", "handle", metavar="NAME")
    parser.add("command", "the program and its arguments, after --", nargs="+")
    parser.read = _read_spawn


def _read_spawn(parser: Parser, words: list[str]) -> Namespace:
    """Parse the words of ``spawn``, which has no folder and no program after ``--resume``."""
    options, rest = parser.split_options(words)
    if "--resume" in map(parser.option, options) and rest[:1] in ([], ["--"]):
        given = parser.parse([*options, "--", "folder", "command"])
        given.folder, given.command = None, rest[1:]
        return given
    if "--resume" in map(parser.option, options) or (given := parser.parse_intermixed(words)).resume is not None:
        parser.error("--resume takes no folder and no program; put the agent's arguments after --")
    after = words[words.index("--") + 1 :] if "--" in words else given.command
    if len(given.command) > len(after):
        hint = "give one folder before --, and quote a task: --task 'TEXT'"
        raise AmbiguousText(f"sotbus spawn: unexpected argument {given.command[0]!r}", EX_USAGE, hint)
    return given


@command(SESSIONS, "spawn", "stop a spawned session")
def _despawn(parser: Parser) -> None:
    parser.describe(
        "Stop a session that was spawned on this machine, and release its handle. Its mailbox is kept.",
        "  sotbus despawn reviewer\n\nexit status: 0 stopped, 1 the session was not spawned on this machine",
    )
    parser.add("name", "the session's handle", "handle")


@command(SESSIONS, "addresses", "show the recipient that an address resolves to")
def _resolve(parser: Parser) -> None:
    parser.describe(
        "Show the recipient that an address resolves to, the nodes that were asked, and the rule that decided. "
        "Nothing is sent.",
        "  sotbus resolve guard\n\nexit status: 0 exactly one recipient, 1 none or several, or node not running",
    )
    parser.add("address", TARGET_HELP, "handle")
    parser.flag("--json", "print one JSON object")


@command(SESSIONS, "addresses", "give this session an address without a handle")
def _register(parser: Parser) -> None:
    parser.describe(
        "Give this session an address without taking a handle. 'sotbus join' also registers an address.",
        "  sotbus register --label design\n\nexit status: 0 success, 1 refused or node not running",
    )
    parser.add("--label", "a name to show beside the session's ID; '' removes it")
    parser.add("--harness", "the agent that runs this session (default: detected)")
    parser.add("--conversation", "the agent's conversation ID", metavar="ID")


@command(SESSIONS, "addresses", "retire this session's address")
def _release(parser: Parser) -> None:
    parser.describe(
        "Retire this session's address, so that no more mail is queued for it. The handle is kept; release it with "
        "'sotbus leave'.",
        "  sotbus release\n\nexit status: 0 success, 1 no such session or node not running",
    )
    parser.flag("--closed", "record that the agent closed the conversation")


@command(SESSIONS, "addresses", "list, register or run named services")
def _service(parser: Parser) -> None:
    parser.describe(
        "List this node's services, or register one. A service is a name that can receive mail. The name and its "
        "mailbox are kept until the service is released. A Python program that calls 'serve' is a service without "
        "registering.",
        "  sotbus service                               list services, and whether each is up\n"
        "  sotbus service run guard -- ./guard.py       hold the name while the command runs\n"
        "  sotbus service register guard                hold the name while this session runs\n"
        "  sotbus service register guard --token        print a token for HTTP access\n"
        "  sotbus service release guard\n\n"
        "exit status: 0 success, 1 refused or node not running; 'run' exits with the command's status",
    )
    parser.add("action", "the action (default: list the services)", nargs="?", choices=("run", "register", "release"))
    parser.add("name", "the service name: 1 to 32 characters from A-Za-z0-9_-", nargs="?")
    parser.add("command", "with 'run': the program and its arguments, after --", nargs="*")
    parser.flag(
        "--token", "with 'register': print a new token for HTTP access; anyone who has it can act as the service"
    )


@command(ADMINISTRATION, "node", "show, stop or restart the node")
def _node(parser: Parser) -> None:
    parser.describe(
        "Show the status of this box's node: its links with their state and round-trip time, message rates, filings "
        "by outcome, and queue depths. With an action, stop or restart the node.",
        "  sotbus node             show a summary\n"
        "  sotbus node --json      print the full status\n"
        "  sotbus node stop        stop it until the next restart, setup or reboot\n"
        "  sotbus node restart     stop it if it is running, then start it as 'sotbus setup' did",
    )
    parser.add("action", "the action (default: status)", nargs="?", choices=("status", "stop", "restart"))
    parser.flag("--json", "print one JSON object")
    parser.flag("--revive", SUPPRESS)  # for sotbus.node.keeper


@command(ADMINISTRATION, "notify", "set up or test notifications to your phone")
def _notify(parser: Parser) -> None:
    parser.describe(
        "Have the node send a test notification, and report what failed. The node notifies you of mail in your inbox, "
        "and of work that is stuck. It uses the plugin 'apprise', or else the config's [wake] command. A URL is a "
        "secret, so --add reads it from a prompt or from standard input.",
        "  sotbus notify --add       ask for an Apprise URL, such as ntfys://ntfy.sh/TOPIC, test it and store it\n"
        "  sotbus notify             send a test\n"
        "  sotbus notify --remove    undo --add\n\n"
        "exit status: 0 success, 1 not sent to every destination or not changed, 2 usage error",
    )
    change = parser.add_mutually_exclusive_group()
    parser.flag("--add", "store a URL, enable the plugin and send a test", group=change)
    parser.flag("--remove", "remove a URL; with the last one, disable the plugin", group=change)
    parser.flag("--all-boxes", "do the same on your linked boxes, over ssh, without asking")
    parser.flag("--json", "print one JSON array of {name, sent, problem, warning, hint}; after a change, one object")


@command(ADMINISTRATION, "serve", "run the node in the foreground")
def _serve(parser: Parser) -> None:
    parser.describe(
        "Run this box's node. It listens on a private socket, files mail for sessions that cannot do so themselves, "
        "keeps this box's sessions live, and maintains the links to other boxes. Only one node can run per user, box "
        "and comm folder.",
        "  sotbus serve            log one event per line to standard error\n"
        "  sotbus serve --check    check that the node can start, and show its settings\n\n"
        "signals: TERM and INT stop the node after it answers pending requests; HUP reloads the peers file",
    )
    parser.flag("--check", "check the config, plugins, keys, comm folder and socket, then exit")
    parser.add("--log", "append events to this file instead of standard error", "file", metavar="FILE")
    parser.add(
        "--log-level",
        "the minimum level to log (default: info)",
        choices=("debug", "info", "warning", "error"),
        default="info",
    )
    parser.add("--detached", SUPPRESS, metavar="LOG")  # how sotbus.client.session.autostart runs it


@command(ADMINISTRATION, "init", "create the config file and the comm folder")
def _init(parser: Parser) -> None:
    parser.describe(
        "Create this box's config file, the comm folder with its lock record, and the wrapper scripts (comm-send.sh "
        "and others) in its bin folder. If there is no 'sotd' command, install one in ~/.local/bin, so that sot-comm's "
        "clients and boxes can reach the node.\n\n"
        "If the machine has no /etc/machine-id, an ID is generated and stored in this host's config file. If the "
        "config names another box as the hub, only that box writes the lock record. Existing files are kept, so it "
        "is safe to run this again.",
        "  sotbus init\n  sotbus init --rename OLD     keep the sessions, config and key after a host name change",
    )
    parser.add("--rename", "first migrate this machine's files from its old host name", metavar="OLD")


@command(ADMINISTRATION, "config", "check or show the configuration")
def _config(parser: Parser) -> None:
    parser.describe(
        "Validate the config file, show the effective settings, or show which file is used.",
        "  sotbus config check                    report every error with its line number\n"
        "  sotbus config check conf/*.toml        check other files\n"
        "  sotbus config show                     show each setting's value and source\n"
        "  sotbus config show --json | jq .config\n"
        "  sotbus config path --all               show the search path\n"
        "  sotbus config server > nats.conf       write a NATS server config for this node and its peers\n\n"
        "exit status: 0 success, 1 invalid or unreadable file, 2 usage error",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="{check,show,path,server}")
    check = actions.add_parser(
        "check",
        allow_abbrev=True,
        help="validate the config files; files that they refer to are not read",
    )
    check.add("file", "the files to validate (default: the config file in use)", "file", nargs="*", default=())
    show = actions.add_parser(
        "show", allow_abbrev=True, help="show each setting's value and source; secrets are hidden"
    )
    path = actions.add_parser("path", allow_abbrev=True, help="print the path of the config file in use")
    path.flag("--all", "print every path that is searched, in order")
    for action, form in ((check, "one JSON array"), (show, "one JSON object"), (path, "one JSON array")):
        action.flag("--json", f"print {form}")
    server = actions.add_parser("server", help="print the server config for a transport, such as NATS")
    server.describe(
        "Print a config for nats-server that admits this node and its peers, and restricts each to its own subjects.",
        "  sotbus config server > nats.conf\n"
        "  sotbus config server --folder . --server nats2:4223 desk.peers.toml lab.peers.toml\n\n"
        "Check the exit status before you install the output: a server with an empty config admits any client.",
    )
    server.add(
        "file", "the peers files that list the nodes to admit (default: this box's)", "file", nargs="*", default=()
    )
    server.add(
        "--server", "the server to configure, if the servers use different ports", metavar="HOST:PORT", default=""
    )
    server.add(
        "--folder", "the folder of the server's certificate files (default: /etc/nats)", metavar="DIR", default=""
    )


class _Agents(tuple[str, ...]):
    """The agent names that help and shell completion offer, as argparse ``choices`` that accept any value.

    Plugins can add agents that are not listed here. So the name is validated when the command runs, not by argparse.
    """

    def __contains__(self, _: object) -> bool:
        return True


@command(ADMINISTRATION, "hooks", "install, inspect or remove an agent's hooks")
def _hooks(parser: Parser) -> None:
    parser.describe(
        "Manage the hooks that make an agent's sessions join and leave automatically, and read waiting mail before "
        "they end a turn. 'sotbus setup' installs them too, and also starts the node, which is needed to wake idle "
        "sessions.",
        "  sotbus hooks install claude\n"
        "  sotbus hooks status\n"
        "  sotbus hooks remove claude\n\n"
        "exit status: 0 success, 1 failure, 2 usage error",
    )
    parser.add("action", "the action", choices=("install", "status", "remove"))
    parser.add("harness", "the agent; 'status' shows all agents by default", nargs="?", choices=_Agents(AGENT_PLUGINS))
    parser.flag("--yes", "do not ask for confirmation")


def _peer_value(name: str) -> Callable[[str], object]:
    """Return the argparse ``type`` function for the option that sets the key ``name`` in the peers file.

    The function splits lists at commas. An empty argument means no value.
    """
    from sotbus.config.peers import KEYS

    def read(text: str) -> object:
        try:
            return text and KEYS[name].read(text.split(",") if name in ("allow", "targets") else text)
        except ValueError as error:
            raise ValueError(f"{text!r} is invalid; expected {str(error).replace(' in quotes', '')}") from None

    return _checked(read)


def _rights_to_grant(text: str) -> object:
    """Read the value of ``keys trust --allow``. The prefix of a list that adds rights becomes its first item."""
    from sotbus.config.peers import ADD

    rights = _peer_value("allow")(text.removeprefix(ADD) or text)
    if isinstance(rights, tuple) and text.startswith(ADD):
        return (ADD, *rights)
    return rights


@_checked
def _port(text: str) -> int:
    if not (text.isascii() and text.isdecimal() and 0 < int(text) < 1 << 16):
        raise ValueError(f"{text!r} is not a valid port; expected 1 to 65535")
    return int(text)


@_checked
def _host(text: str) -> str:
    from sotbus.admin.link import endpoints

    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if not endpoints.can_dial(endpoints.join(host, 1)) or (":" in host and not endpoints.is_ip(host)):
        raise ValueError(f"{text!r} is not a host name or an IP address; give the port with --port")
    return host


def _add_remote(parser: Parser) -> None:
    parser.flag("--yes", "do not ask for confirmation")
    parser.add(
        "--remote-command", "the command that runs sotbus on the other box (default: detected)", metavar="COMMAND"
    )


@command(ADMINISTRATION, "link", "link this box with another one")
def _link(parser: Parser) -> None:
    parser.describe(
        "Link this box with another of yours over ssh, or with another person's by invitation. Shows the rights that "
        "each side grants and the port that will be opened, asks for confirmation, updates the nodes and checks the "
        "link. If neither box can connect to a port of the other, the link itself runs over ssh. Running it again "
        "keeps your edits.",
        "  sotbus link gpu                   link your own box; both then use the same hub\n"
        "  sotbus link gpu --roaming         link from a laptop that is often offline\n"
        "  sotbus link gpu --via ssh         open no port; the node keeps an ssh login open\n"
        "  sotbus link --invite              print a command for another person to run, then run theirs\n"
        "  sotbus link --invite --via redis  invite over a plugin's transport\n"
        "  sotbus link --invite >> lab.txt   add your hub to a lab's list\n"
        "  sotbus link --accept-file lab.txt --all-boxes\n"
        "  sotbus link bob@lab --peer --allow reply\n\n"
        "exit status: 0 success, 1 declined or failed, 2 usage error",
    )
    form = parser.add_mutually_exclusive_group(required=True)
    parser.add("destination", "the other box's ssh destination", metavar="[USER@]HOST", nargs="?", group=form)
    parser.flag("--invite", "print a command for the other person to run; it contains no secret", group=form)
    parser.add(
        "--accept", "link with the node that printed this invitation", metavar="INVITATION", nargs="+", group=form
    )
    parser.add("--accept-file", "link with everybody new in this list of invitations", metavar="FILE", group=form)
    parser.flag("--stdio", SUPPRESS, group=form)
    _add_remote(parser)
    parser.flag("--peer", "the other node belongs to another person", default=None)
    parser.flag("--all-boxes", "let all the other person's boxes reach all of yours; both hubs need it", default=None)
    parser.add("--nickname", "a short name for the other node", metavar="NAME", type=_peer_value("nickname"))
    parser.add(
        "--allow",
        "grant the other node only these rights, such as send,reply",
        metavar="RIGHTS",
        type=lambda text: _peer_value("allow")(text) or (),
    )
    parser.add("--view", "look up bare names on the other node", action=BooleanOptionalAction)
    roaming = "the accepted or joining box is often offline; over ssh without a hub, that is this box"
    parser.flag("--roaming", roaming, default=None)
    parser.flag("--inbox", "keep your one inbox on this box: the other sends its mail for 'human' here", default=None)
    parser.add("--via", "the transport: zmq, ssh, or another installed plugin", metavar="PLUGIN")
    parser.add("--address", "the name or IP address of the box that listens", metavar="HOST", type=_host)
    parser.add("--port", "the TCP port to open (default: a free one from 7710 to 7809)", type=_port)
    parser.add("--no-listen", "do not open a port on this box", action="store_false", dest="listen")
    parser.flag("--replace", "accept a new key or transport for a known node", default=None)
    parser.read = _read_link


def _read_link(parser: Parser, words: list[str]) -> Namespace:
    if set(words) - {"--yes"} == {"--inbox"}:
        hint = "run 'sotbus link HOST --inbox' for each of your other boxes, also if it is linked already"
        raise UsageError("sotbus link: --inbox needs the other box", hint=hint)
    return parser.parse_intermixed(words)


@command(ADMINISTRATION, "link", "remove a link")
def _unlink(parser: Parser) -> None:
    parser.describe(
        "Remove a link and the settings that only this link needs. If ssh reaches the other box, remove it there "
        "too. Filed mail and keys are kept; held mail is returned to its senders.",
        "  sotbus unlink gpu\n"
        "  sotbus unlink bob.lab --local --yes\n\n"
        "exit status: 0 success on this box, 1 declined or failed, 2 usage error",
    )
    parser.add("node", "the node's name, nickname or host, or the destination that 'link' took", metavar="NODE")
    _add_remote(parser)
    where = parser.add_mutually_exclusive_group()
    parser.add("--ssh", "the other box's ssh destination", metavar="[USER@]HOST", group=where)
    parser.flag("--local", "change only this box", group=where)


@command(ADMINISTRATION, "on", "run a sotbus command on another of your boxes")
def _on(parser: Parser) -> None:
    parser.describe(
        "Run sotbus on one of your own boxes, over your ssh, with the destination and path that 'sotbus link' found. "
        "Everything after BOX is passed on unchanged, as are standard input and the terminal. It is for you, so setup "
        "gives agents no permission to run it.",
        "  sotbus on login1 poll                    read the inbox of that box\n"
        "  sotbus on login1 run -- python train.py\n"
        "  sotbus on login1 spawn --resume train\n\n"
        "exit status: that of the command; 1 no ssh destination, 2 usage error, 127 no sotbus there, 255 ssh failed",
    )
    parser.usage, parser.read = "%(prog)s BOX COMMAND [ARGUMENT ...]", _read_on
    parser.add("box", "the node's name, nickname or host, or the destination that 'link' took", metavar="BOX")
    parser.add("command", "a sotbus command and its arguments", nargs="+", metavar="COMMAND")
    parser.flag("--encoded", SUPPRESS)


def _read_on(parser: Parser, words: list[str]) -> Namespace:
    options, rest = parser.split_options(words)
    return parser.parse([*options, *rest[:1], *(LITERAL + word for word in rest[1 + (rest[1:2] == ["--"]) :])])


@command(ADMINISTRATION, "peers", "show the linked nodes and their rights")
def _peers(parser: Parser) -> None:
    parser.describe(
        "Contact each node in the peers file, and show its state, version and round-trip time, the rights in each "
        "direction, and whether it blocks the lookup of bare names.",
        "  sotbus peers\n  sotbus peers gpu --json\n\nexit status: 0 success, 1 refused, 2 usage error",
    )
    parser.add("node", "show only this node, given by name, nickname or host", metavar="NODE", nargs="?", default="")
    parser.flag("--json", "print one JSON object per peer")


@command(ADMINISTRATION, "keys", "manage this node's key and its trusted peers")
def _keys(parser: Parser) -> None:
    from sotbus.config import peers

    parser.describe(
        "Manage the key pair that authenticates this node, and the list of nodes that it trusts. For a link, each "
        "side must trust the other's public key. Each host has its own key file and peers file, even if several "
        "boxes share a home folder. 'sotbus link' does all of this for you.",
        "  sotbus keys new                            generate this node's key pair\n"
        "  sotbus keys show                           print the public key, and the command for the other box\n"
        "  sotbus keys show --json | jq -r .public_key\n"
        "  sotbus keys trust bob.box2 'KEY' --allow send,reply,list    trust a peer that connects to this box\n"
        "  sotbus keys trust bob.box2 --nickname bob  change an entry; '' removes a value\n"
        "  sotbus keys trust ann.labhost 'KEY' --role hub --address tcp://labhost:7710\n"
        "  sotbus keys trust bob.lab --address nats:spiffe://DOMAIN/host/lab/user/bob --allow send,reply,list\n"
        "  sotbus keys trust ann.gpu --via ssh --address ssh:gpu --role hub    no key is needed\n"
        "  sotbus keys trust a.b.box3 'KEY' --user a.b    specify the user part of an ambiguous name\n"
        "  sotbus keys trust bob.box2 --remove        stop trusting a node\n\n"
        "A running node has applied each change when the command returns.\n\n"
        "exit status: 0 success, 1 refused or not confirmed by the node, 2 usage error",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="{new,show,trust}")
    new = actions.add_parser("new", help="generate the key pair and print the public key")
    new.flag("--if-missing", "keep an existing key pair instead of failing, for scripts that run again")
    new.flag("--replace", "replace the key pair, also in a running node, and print what its peers must do")
    show = actions.add_parser(
        "show", help="print the public key, its fingerprint, and the command to run on the other box"
    )
    show.flag("--json", "print one JSON object")
    trust = actions.add_parser("trust", help="add or remove a trusted key")
    trust.add("name", "the node's name, USER.HOST, as printed by 'sotbus keys show' on that box", metavar="NAME")
    trust.add("public_key", peers.KEYS["public_key"].about, metavar="PUBLIC_KEY", nargs="?")
    for name, key in peers.KEYS.items():
        if name in ("user", "role", "address"):
            choices = peers.ROLES if name == "role" else None
            trust.add(f"--{name}", key.about, choices=choices)
        elif isinstance(getattr(peers.Peer, name, None), bool):
            trust.add(f"--{name.replace('_', '-')}", key.about, action=BooleanOptionalAction)
        elif name == "allow":
            trust.add("--allow", key.about, metavar="LIST", type=_rights_to_grant)
        elif name != "public_key":
            metavar = {"nickname": "NAME", "hold": "TIME", "via": "PLUGIN"}.get(name, "LIST")
            trust.add(f"--{name}", key.about, metavar=metavar, type=_peer_value(name))
    trust.add("--roaming", "the colleague's node is often offline, so report no outage", action=BooleanOptionalAction)
    trust.flag("--replace", "replace the key of a trusted node, and cut connections with the old one")
    trust.flag("--remove", "remove the node from the peers file")
    # A key may begin with a hyphen.
    trust.read = lambda _, words: trust.parse_intermixed(
        [LITERAL + word if word[:1] == "-" and peers.is_public_key(word) else word for word in words]
    )


@command(ADMINISTRATION, "plugins", "list the loaded plugins")
def _plugins(parser: Parser) -> None:
    parser.describe(
        "List the configured plugins in order, each with its distribution, version, module and hooks. A plugin that "
        "fails to load is reported as an error, and the others are still listed.",
        "  sotbus plugins\n"
        "  sotbus plugins --all                             include installed plugins that are not enabled\n"
        "  sotbus plugins --json | jq -r '.[].distribution'\n\n"
        "exit status: 0 success, 1 a plugin failed to load, 2 usage error",
    )
    parser.flag("--json", "print one JSON array")
    parser.flag("--all", "also list installed plugins that the config does not enable")


@command(ADMINISTRATION, "prune", "delete read messages, or the data of ended sessions and jobs")
def _prune(parser: Parser) -> None:
    parser.describe(
        "Free disk space by replacing read messages that are older than a day with empty lines. Without --yes, only "
        "report what would be removed. Unread messages, the last message read, messages without a valid timestamp "
        "and all cursors are kept. The comm folder must be on a local disk.\n\n"
        "--addresses prunes the mailboxes of all session IDs and services on this box, which --all leaves out. They "
        "hold the replies that programs get. Your own inbox is kept.\n\n"
        "--rows removes the registry entries of sessions, from any box, that have not been seen for a week. Their "
        "mailboxes and cursors are kept, and so are the entries of sessions that are still running on this box.\n\n"
        "--ended removes all of this box's data about sessions that ended over a week ago: mailboxes, addresses, "
        "receipts and records. Sessions with unread mail are kept and listed. It also removes the logs of jobs that "
        "ended over a week ago, unless their notice is unread.",
        "  sotbus prune                  preview pruning this session's inbox\n"
        "  sotbus prune --all            preview pruning every inbox\n"
        "  sotbus prune --all --yes      prune every inbox\n"
        "  sotbus prune --addresses      preview pruning the mail of every session ID and service\n"
        "  sotbus prune --message ID     preview removing one message, such as a leaked secret\n"
        "  sotbus prune --rows           preview removing old registry entries\n"
        "  sotbus prune --ended --yes    remove the data of ended sessions\n\n"
        "exit status: 0 success or nothing to do, 1 failure, 75 an inbox is locked (1 with --ended); try again",
    )
    whose = parser.add_mutually_exclusive_group()
    parser.add("handle", "the handle (default: this session's)", "handle", nargs="?", group=whose)
    parser.flag("--all", "prune every inbox in the comm folder", group=whose)
    parser.flag("--addresses", "prune the mailbox of every session ID and service on this box", group=whose)
    parser.add(
        "--message",
        "remove one message that you have read, of any age, with your subagents' copies",
        metavar="ID",
        group=whose,
    )
    parser.flag("--rows", "remove old registry entries instead of messages", group=whose)
    parser.flag("--ended", "remove the mailboxes and other data of ended sessions, and old job logs", group=whose)
    parser.flag("--unread", "with --ended, also remove mailboxes with unread mail, and logs with unread notices")
    parser.add(
        "--older",
        "with --rows or --ended, select sessions not seen for this long (default: 7 days)",
        type=days,
        metavar="DAYS",
    )
    parser.flag("--yes", "remove the data instead of only reporting it")
    parser.flag("--json", "print one JSON array, with an object per inbox or entry; with --ended, one object")


@command(ADMINISTRATION, "completion", "print a completion script for bash, zsh or fish")
def _completion(parser: Parser) -> None:
    parser.describe(
        "Print a completion script for a shell.",
        '  eval "$(sotbus completion bash)"        in ~/.bashrc\n'
        '  eval "$(sotbus completion zsh)"         in ~/.zshrc\n'
        "  sotbus completion fish | source         in ~/.config/fish/config.fish",
    )
    parser.add("shell", "your shell; 'handles' is for the scripts' own use", choices=("bash", "zsh", "fish", "handles"))


@command(FOR_PROGRAMS, "hook", "handle an event of a coding agent")
def _hook(parser: Parser) -> None:
    from sotbus.wire.hook_events import BOUNDS_S

    parser.describe(
        "Called by the hooks that 'sotbus hooks install' sets up. Reads the hook's JSON on standard input, and prints "
        "the response for the agent. The event 'wait' waits for mail, and exits with 2 to wake the session.",
        "  echo '{}' | sotbus hook turn-end --harness claude\n\n"
        "SOT_COMM_HOOKS=off disables all hooks; SOT_COMM_HOOKS=quiet disables only the greeting at session start.\n"
        "exit status: 0, except for a wake; errors go to standard error and to state/hooks.log in the comm folder",
    )
    parser.usage_status = 0  # Claude Code treats a hook's exit status 2 as a refusal
    parser.add("event", f"one of {', '.join(BOUNDS_S)}, wait", metavar="EVENT")
    parser.add("--harness", "the calling agent, such as claude", metavar="NAME", required=True)


@command(FOR_PROGRAMS, "mcp", "serve the mail tools over MCP")
def _mcp(parser: Parser) -> None:
    parser.describe(
        "Run a Model Context Protocol server on standard input and output, with tools to read and send this "
        "session's mail. With 'config', print the settings that an MCP client needs to start the server.",
        "  sotbus mcp config claude     print the entry for Claude Code's .mcp.json\n"
        "  sotbus mcp config codex      print the entry for Codex's config.toml\n\n"
        "exit status: 0 standard input was closed, 1 failure",
    )
    parser.add("action", "print client settings instead of running the server", nargs="?", choices=("config",))
    parser.add("program", "the client to print settings for", nargs="?", choices=_Agents((*AGENT_PLUGINS, "json")))
    parser.flag("--reply-only", "omit the tools that start a conversation (send, ask and track), and topics")
    parser.flag("--relayed", SUPPRESS)  # how sotbus.agents.mcp.relay runs the server


@command(FOR_PROGRAMS, "bridge", "connect standard input and output to the node")
def _bridge(parser: Parser) -> None:
    parser.describe(
        "Connect standard input and output to this box's node, and copy bytes until either side closes. A node that "
        "was set up is started if needed. sot-comm's clients, and its daemons that link over ssh, run this as "
        "'sotd stdio-bridge'. 'sotbus init' installs a 'sotd' wrapper for them if there is no such command.",
        "  sotbus bridge                                  connect to this box's node\n"
        "  sotbus bridge --endpoint unix:/run/x/n.sock    connect to another socket that you own\n"
        "  sotbus bridge --print socket                   print the node's socket\n\n"
        "exit status: 0 the connection or input was closed, 1 cannot connect, 2 usage error,\n"
        "68 with --transport: this box is not --host",
    )
    parser.add("--endpoint", "the socket to connect to (default: that of this box's node)", metavar="unix:PATH")
    parser.add("--host", "fail unless this box has this host name")
    parser.add("--transport", "connect to this plugin's transport", metavar="PLUGIN")
    parser.add("--print", "print the node's socket or the hub's endpoint, then exit", choices=("socket", "relay"))


@command(SOT_COMM, "listing", "list the handles, for 'sotbus send @HANDLE TEXT'")
def _list(parser: Parser) -> None:
    parser.describe(
        "List the handles in this box's comm folder, with their host, project, liveness, expertise and work state. "
        "This needs no node. 'sotbus recipients' also lists services and linked boxes.\n\n"
        "Live handles come first. If more than ten are stale, they are only counted; '--status all' and --json "
        "include them.",
        "  sotbus list\n  sotbus list --status all\n  sotbus list --name api\n  sotbus list --status live --json",
    )
    parser.add("--status", "list only handles with this status", choices=("live", "stale", "all"))
    parser.add("--name", "list only entries whose handle or project contains TEXT", metavar="TEXT", default="")
    parser.flag("--json", "print one JSON array")


@command(SOT_COMM, "", "run a sot-comm command: sotbus comm send ...")
def _comm(parser: Parser) -> None:
    parser.set_defaults(script=True)
    _menu(
        parser,
        dict.fromkeys(COMM_COMMANDS, "commands"),
        "  sotbus comm join                   take a handle named after this project and host\n"
        "  sotbus comm list                   list the sessions\n"
        "  sotbus comm send @api-vm 'done'    send a message\n"
        "  sotbus comm poll                   read your mail\n\n"
        "These commands and the comm-*.sh wrappers parse arguments as the sot-comm scripts do:\n"
        "  join NAME       the first argument is the handle\n"
        "  send            --broadcast can appear anywhere; all else after the target is text, even '--';\n"
        "                  '-' alone sends the piped input, or a dash if there is none;\n"
        "                  '--file PATH' instead of a text sends that file",
    )
