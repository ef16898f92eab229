"""The command tree: every command with its arguments and help. Parsing, ``--help`` and completion all come from it.

A command ``NAME`` is implemented by ``run_NAME(given)`` in the module that its declaration names. Parsing builds
only the branch that the command line selects, so each declaration imports what only it needs. That includes argparse,
which :mod:`sotbus.cli.shortcut` does without.
"""

from __future__ import annotations

import sys
import time

from sotbus.cli import output
from sotbus.cli.base_parser import LITERAL, InvalidArguments
from sotbus.errors import EX_FAILED, EX_USAGE, UsageError
from sotbus.machine.harnesses import BUNDLED
from sotbus.package import __version__

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterable

    from sotbus.cli.parser import Parser

    Declare = Callable[[Parser], None]
else:
    Namespace = type(sys.implementation)  # types.SimpleNamespace, without the import

EVERYDAY, MESSAGES, SESSIONS = "everyday commands", "messages", "sessions and addresses"
ADMINISTRATION, FOR_PROGRAMS = "administration", "called by other programs"

COMMANDS: dict[str, Namespace] = {}
"""What :func:`command` has registered, in the order of ``sotbus --help``."""

COMM_COMMANDS = ("join", "leave", "send", "poll", "unread", "list", "whoami", "init", "status", "log", "watch", "prune")


def command(group: str, module: str, summary: str) -> Callable[[Declare], None]:
    """Register the function ``_NAME`` as the declaration of the command ``NAME``."""

    def register(declare: Declare) -> None:
        COMMANDS[declare.__name__[1:]] = Namespace(group=group, module=module, summary=summary, declare=declare)

    return register


def parse(words: list[str]) -> Namespace:
    """The arguments of a command line. *Errors*: UsageError; SystemExit after the help or the version."""
    try:
        return _root().parse_args(words)
    except InvalidArguments as error:
        if error.usage:
            output.err(error.usage().rstrip())
        raise


def whole_tree() -> tuple[Parser, dict[str, Parser]]:
    """The root with every branch built, and the parser of each command. Descriptions are one line, for menus."""
    root = _root()
    branches = _add_branches(root, COMMANDS)
    for name, parser in [*branches.items(), *_add_branches(branches["comm"], COMM_COMMANDS).items()]:
        parser.description = COMMANDS[name].summary
    return root, branches


def _root() -> Parser:
    from sotbus.cli.parser import Parser

    parser = Parser(prog="sotbus")
    parser.set_defaults(config=None, script=False)
    _menu(parser, {name: one.group for name, one in COMMANDS.items()})
    return parser


def _menu(parser: Parser, groups: dict[str, str], notes: str = "") -> None:
    """Declare a parser that selects a command. :param groups: the heading for each command."""
    listing = dict.fromkeys(groups.values(), "")
    for name, group in groups.items():
        listing[group] += f"\n  {name:<11} {COMMANDS[name].summary}"
    parser.usage = "%(prog)s [--config FILE] COMMAND [ARGUMENT ...]"
    parser.describe(
        "Durable messages between coding agents, terminals and scripts."
        + "".join(f"\n\n{group}:{lines}" for group, lines in listing.items()),
        "  %(prog)s join                   take a handle named after this project and host\n"
        "  %(prog)s list                   see who is there\n"
        "  %(prog)s send @api-vm 'done'    write to a session\n"
        f"  %(prog)s poll                   read your mail\n\n{notes}"
        "'%(prog)s help COMMAND' or '%(prog)s COMMAND --help' describes a command.\n"
        "exit status: 0 done, 1 refused or FAILED, 2 usage, 3 a join was refused a slot, 75 try again",
    )
    parser.add_argument("-V", "--version", action="version", version=f"sotbus {__version__}", help="print the version")
    parser.read = lambda parser, words: _read_command(parser, words, list(groups))


def _read_command(parser: Parser, words: list[str], names: list[str]) -> Namespace:
    options, rest = parser.split_options(words)
    if rest[:1] == ["help"]:
        topic = parser.split_options(rest[1:])[1]
        return _read_command(parser, [*options, *topic[: 2 if topic[:1] == ["comm"] else 1], "--help"], names)
    if options:
        parser.parse(options)  # --help and --version exit here, whatever follows
    if not rest:
        parser.print_help()
        parser.exit(EX_USAGE)
    if rest[0] not in names:
        raise _unknown(rest[0], parser.prog, names)
    _add_branches(parser, rest[:1])
    return parser.parse([*options, *(LITERAL + word for word in rest)])


def _add_branches(parent: Parser, names: Iterable[str]) -> dict[str, Parser]:
    branches = parent.add_subparsers(prog="sotbus")
    for name in names:
        declare_branch(branches.add_parser(name), name, script=parent.get_default("script"))
    return branches.choices


def declare_branch(parser: Parser, name: str, *, script: bool) -> None:
    """Make a new parser that of a command. :param script: whether it is called as ``sotbus comm NAME``."""
    parser.set_defaults(subcommand=name, module=COMMANDS[name].module)
    COMMANDS[name].declare(parser)
    if script:
        parser.read = {"send": _read_comm_send, "join": _read_comm_join}.get(name, type(parser).parse)


def _unknown(name: str, program: str, names: list[str]) -> UsageError:
    from difflib import get_close_matches

    close = get_close_matches(name, names, n=1)
    if name in COMMANDS:
        hint = f"it is 'sotbus {name}'"
    elif name == "--json":
        hint = "put it after the command"
    else:
        hint = f"did you mean '{close[0]}'?" if close else f"'{program} --help' lists the commands"
    return UsageError(f"{program}: there is no {'option' if name.startswith('-') else 'command'} {name!r}; {hint}")


# Values and shared options


def _checked(read: Callable[[str], object]) -> Callable[[str], object]:
    """An argument type that shows the error message of ``read``."""

    def convert(text: str) -> object:
        try:
            return read(text)
        except ValueError as error:
            from argparse import ArgumentTypeError

            raise ArgumentTypeError(str(error)) from None

    return convert


@_checked
def seconds(text: str) -> float:
    from sotbus import times

    return times.duration_s(text)


@_checked
def whole_seconds(text: str) -> int:
    from sotbus import times

    return times.whole_seconds(text)


@_checked
def days(text: str) -> float:
    from sotbus import times

    return times.duration_s(text, times.DAY_S) / times.DAY_S


@_checked
def point_in_time(text: str) -> float:
    from sotbus import times

    return times.time_s(text, time.time())


@_checked
def _pattern(text: str) -> object:
    import re

    try:
        return re.compile(text)
    except re.error as error:
        raise ValueError(f"{text!r} is no regular expression: {error}") from None


@_checked
def _count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise ValueError(f"{text!r} is not a number of messages; give 1 or more")
    return int(text)


def _add_form(parser: Parser) -> None:
    form = parser.add_mutually_exclusive_group()
    parser.flag("--raw", "print text as it is stored, control characters included", group=form)
    parser.flag("--json", "print each message as one JSON object", group=form)


def _add_wait(parser: Parser) -> None:
    about = "wait for the first new message, at most for DURATION (90s, 10m, 1h30m)"
    parser.add("--wait", about, nargs="?", type=seconds, const=float("inf"), metavar="DURATION")


def _add_message(parser: Parser, target: str, about: str, complete: str = "") -> None:
    parser.usage_status, parser.read = EX_FAILED, _read_message
    parser.add("--id", "file the message once, however often it is sent with this ID")
    parser.add("--key", "the same, with an idempotency key of your own for this recipient")
    parser.add("--as", "send as this subagent of yours (its name or ID)", dest="child", metavar="CHILD")
    parser.add("--expires", "expire after this time, such as 2h", type=whole_seconds, metavar="DURATION")
    parser.flag("--quiet", "do not wake the recipient or hold its turn")
    parser.flag("--json", "print each result as one JSON object")
    parser.add("targets", about, complete, metavar=target)
    parser.add(
        "text",
        "the message; '-' reads standard input; after --, every word is text",
        nargs="*",
        default=[],
        metavar="TEXT",
    )


# Free text (docs/command-line.md, Message text)


def _read_message(parser: Parser, words: list[str]) -> Namespace:
    """``[OPTION ...] TARGET TEXT ...``, for ``ask`` and ``reply``."""
    options, rest = parser.split_options(parser.config_first(words))
    if len(rest) < 2 or rest[0].startswith("-"):
        parser.parse(words)  # prints the help, or names an unknown option
        raise _not_sent(parser, "give a target and a text")
    return _with_text(parser, options, rest[:1], rest[1:], strict=True)


def _read_send(parser: Parser, words: list[str]) -> Namespace:
    """The same, where the target may also be ``--broadcast``, or several recipients before ``--``."""
    options, rest = parser.split_options(words, until="--broadcast")
    to, first = [*rest, "", ""][:2]
    is_address = to != "--broadcast" and not to.startswith("@")
    if is_address and (to.startswith("-") or len(rest) < 2):
        parser.parse([*options, "", ""])  # prints the help, or names an invalid option
        raise _no_target(parser, rest)
    if to == "--broadcast":
        if "--id" in map(parser.option, [*options, first]):
            raise UsageError(
                "sotbus send: --id cannot be combined with --broadcast; nothing was sent",
                hint="leave out --id, or send to each handle: sotbus send --id ID @handle TEXT",
            )
        options.append(to)
    dash = next((at for at, word in enumerate(rest) if word.startswith("-")), 0)
    end = dash if is_address and rest[dash] == "--" else 1
    given = _with_text(parser, options, rest[:end], rest[end:], strict=is_address)
    if given.broadcast and (to != "--broadcast" or first.startswith("@")):
        raise _not_sent(parser, "give a target or --broadcast, not both; a text that begins with @ goes after --")
    if given.broadcast and (given.quiet or {given.id, given.key, given.child, given.expires} != {None}):
        raise _not_sent(parser, "--broadcast can only be combined with --json")
    return given


def _with_text(parser: Parser, options: list[str], to: list[str], text: list[str], *, strict: bool) -> Namespace:
    """The arguments, with ``text`` as one string, or None for standard input.

    :param strict: refuse a text that begins with an option's name. sot-comm sends such a text.
    """
    if strict and (name := parser.option(text[0])):
        parser.parse([*options, "", ""])
        raise _not_sent(parser, f"{name} goes before {to[0]}", f"for a text that begins with {name}, put -- before it")
    given = parser.parse_with_text([*options, LITERAL + to[0]], text)
    if not given.text:
        hint = f"{parser.prog} {to[0]} TEXT; '-' reads the text from standard input"
        raise _not_sent(parser, f"there is no text for {to[0]}", hint)
    given.targets, given.text = to, None if given.text == text[:1] == ["-"] else " ".join(given.text)
    return given


def _not_sent(parser: Parser, text: str, hint: str = "") -> UsageError:
    return InvalidArguments(f"{text}; nothing was sent", EX_FAILED, hint or f"{parser.prog} --help")


def _no_target(parser: Parser, words: list[str]) -> UsageError:
    from sotbus.comm.session.handles import is_handle

    word = [*words, "", ""][words[:1] == ["--"]]
    if words and words[0].startswith("-") and words[0] not in ("-", "--"):
        return _not_sent(parser, f"send has no option {word.partition('=')[0]}")
    hint = "sotbus send @handle TEXT, or sotbus send --broadcast TEXT"
    if word[:1] not in ("", "-", "@"):
        hint = f"for the session @{word} write @{word}; " if is_handle(word) else ""
        hint += "'sotbus list' shows the handles, 'sotbus recipients' the addresses"
    return InvalidArguments("no target; use @name or --broadcast", EX_FAILED, hint)


def _read_note(parser: Parser, words: list[str]) -> Namespace:
    """``WORD [TEXT ...]``, for ``status`` and ``ack``, where valid options may precede or follow any text."""
    if given := parser.try_parse(words):
        return given
    before, rest = parser.split_options(parser.config_first(words))
    between, text = parser.split_options(rest[1:])
    parser.parse([*before, *rest[:1], *between])  # reports an error that is not about the text
    return parser.parse_with_text([*before, *between, *rest[:1]], text)


def _read_comm_send(parser: Parser, words: list[str]) -> Namespace:
    at = 0
    while words[at:] and parser.option(words[at]) == "--config":
        at += 1 if "=" in words[at] else 2
    return _read_send(parser, [*parser.config_first(words[:at]), *_from_comm_send(words[at:])])


def _from_comm_send(words: list[str]) -> list[str]:
    """Translate the words of sot-comm's ``comm-send.sh`` into those of ``sotbus send``.

    ``--broadcast`` counts anywhere, a first ``@word`` is the target, and every other word is text, including ``--``.
    Help and ``--id ID`` count if they come first: the original script sends nothing for those.
    """
    if words[:1] in (["-h"], ["--help"]):
        return words[:1]
    first = 2 if words[:1] == ["--id"] else 0
    target: list[str] = []
    text: list[str] = []
    for word in words[first:]:
        if word == "--broadcast" or (word.startswith("@") and not (target or text)):
            target = [word]
        elif word or text:
            text.append(word)
    return [*words[:first], *target, *(text if text in ([], ["-"]) else ["--", *text])]


def _read_comm_join(parser: Parser, words: list[str]) -> Namespace:
    """As in sot-comm, the first word that is not an option is the default for ``--name``. Later ones are ignored."""
    options: list[str] = []
    names: list[str] = []
    rest = parser.config_first(words)
    while rest:
        leading, rest = parser.split_options(rest)
        options += leading
        if rest:
            (options if rest[0].startswith("-") else names).append(rest.pop(0))
    return parser.parse([*(f"--name={name}" for name in names[:1]), *options])


# The commands


@command(EVERYDAY, "setup", "connect your coding agents and start the node")
def _setup(parser: Parser) -> None:
    from argparse import BooleanOptionalAction

    parser.describe(
        "Connect your coding agents to sotbus, and keep the node running. Shows its plan and asks before it changes "
        "anything. Run it again after you upgrade or move sotbus, or install another agent.",
        "  sotbus setup\n  sotbus setup --yes --no-permissions\n  sotbus setup --remove\n\n"
        "exit status: 0 done, 1 declined or failed, 2 usage",
    )
    either = BooleanOptionalAction
    parser.flag("--yes", "do not ask")
    parser.flag("--remove", "undo the setup; all mail is kept")
    parser.add("--permissions", "let agents use mail without a dialog; remembered", action=either)
    parser.add("--systemd", "use a systemd user unit where possible; remembered", action=either)
    parser.add("--state", "keep the node's state in this folder, on a local disk", "directory", metavar="DIR")


@command(EVERYDAY, "membership", "take a handle for this session")
def _join(parser: Parser) -> None:
    parser.describe(
        "Take a handle, so that mail can reach this session. Without --name it is named after the project folder and "
        "the host; a second session in the same folder gets -2, -3, ... of that name.",
        "  sotbus join\n"
        "  sotbus join --name reviewer --expertise 'rust, databases'\n\n"
        "exit status: 0 joined, 1 FAILED, 2 usage, 3 the slot or the handle is another session's (see --repin)",
    )
    parser.add("--name", "the handle, word for word: 1 to 64 of A-Za-z0-9._-")
    parser.add("--expertise", "what this session knows, separated by commas", metavar="LIST")
    parser.flag("--repin", "take the slot or handle even if it is another session's")
    parser.flag("--fresh", "begin after the mail that the mailbox has by now")
    parser.add("--pid", "the process whose life is the session's, instead of the one found", type=int)


@command(EVERYDAY, "listing", "list sessions and what they are doing")
def _list(parser: Parser) -> None:
    parser.describe(
        "List the handles with their host, project, liveness, expertise and work-state, live ones first. If more than "
        "ten are stale, they are only counted; --status all and --json include them.",
        "  sotbus list\n  sotbus list --status all\n  sotbus list --name api\n  sotbus list --status live --json",
    )
    parser.add("--status", "only handles with this status", choices=("live", "stale", "all"))
    parser.add("--name", "only those whose handle or project contains TEXT", metavar="TEXT", default="")
    parser.flag("--json", "print one JSON array")


@command(EVERYDAY, "send", "send a message")
def _send(parser: Parser) -> None:
    parser.usage = (
        "%(prog)s [OPTION ...] TARGET TEXT ...\n"
        "       %(prog)s [OPTION ...] ADDRESS TARGET ... -- TEXT ...\n"
        "       %(prog)s [--json] --broadcast TEXT ..."
    )
    parser.describe(
        "File a message in another session's mailbox, and print one line per recipient. For @handle that is 'filed' "
        "once the message is on disk, or 'FAILED' on standard error; nothing is queued or retried. For an address it "
        "is 'delivered', 'queued' (a parked conversation) or 'FAILED'.\n\n"
        "Addresses need this box's node, and so do --id, --key, --as, --expires and --quiet. Options go before the "
        "target, or after a text that is '-' or one quoted argument with a space in it.",
        "  sotbus send @api-vm 'the schema is in docs/schema.md'\n"
        "  sotbus send guard 'the build is red' --expires=2h\n"
        "  git diff | sotbus send @review-vm -\n"
        "  sotbus send --broadcast 'rebooting in five minutes'\n\n"
        "exit status: 0 on disk for every recipient, 1 FAILED or refused, 2 --id with --broadcast, 75 try again",
    )
    _add_message(parser, "TARGET", "@handle, or an address from 'sotbus recipients'", "handle")
    parser.flag("--broadcast", "send a copy to every other live handle; it is shown, but never counted as unread")
    parser.read = _read_send


@command(EVERYDAY, "conversations", "send a message and wait for the reply")
def _ask(parser: Parser) -> None:
    parser.describe(
        "Send a message, wait for the first reply, and print it. A reply that comes after the deadline is "
        "ordinary mail.",
        "  sotbus ask --wait 10m guard 'may I deploy?'\n\nexit status: 0 a reply came, 1 FAILED, 75 no reply in time",
    )
    parser.add("--wait", "the longest wait, such as 10m", type=seconds, metavar="DURATION")
    _add_message(parser, "TARGET", "@handle or an address", "handle")


@command(EVERYDAY, "send", "reply to a message by its ID")
def _reply(parser: Parser) -> None:
    parser.describe(
        "Write to whoever has sent you a message, by the message's ID: exactly to that session, or that subagent. A "
        "text of '-' alone is read from standard input.",
        "  sotbus reply 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'it is fixed'\n\nexit status: 0 on disk, 1 FAILED, 75 try again",
    )
    _add_message(parser, "ID", "the message's ID, as 'sotbus poll' shows it")


@command(EVERYDAY, "poll", "read new messages")
def _poll(parser: Parser) -> None:
    parser.describe(
        "Show new messages, oldest first, and move the cursor past them once they are shown.",
        "  sotbus poll                show new mail\n"
        "  sotbus poll --wait 1m      the same, and where there is none, wait a minute for it\n"
        "  sotbus poll --json | jq    one JSON object a message\n\n"
        "exit status: 0 done (also with no mail), 1 not joined, 75 run it again: the inbox is being written,\n"
        "or no message came within the DURATION of --wait",
    )
    _add_wait(parser)
    parser.flag("--ack", "acknowledge the messages shown")
    _add_form(parser)


@command(EVERYDAY, "doctor", "check the installation and suggest fixes")
def _doctor(parser: Parser) -> None:
    parser.describe(
        "Say whether this box can do its job, and for each fault the remedy. Reads only: nothing is changed, and no "
        "lock is waited for. With --probe, processes also prove that the lock excludes here, on files of their own; "
        "with --peer, run on two boxes at once that share the folder, that it excludes between them.",
        "  sotbus doctor\n"
        "  sotbus doctor --probe\n"
        "  sotbus doctor --probe --peer     on both boxes, the second within a minute\n"
        "  sotbus doctor --json | jq '.[] | select(.status == \"fault\")'\n\n"
        "exit status: 0 no fault, 1 a fault",
    )
    parser.flag("--json", "print one JSON array of {name, status, text, remedy}")
    parser.flag("--probe", "prove the lock with real processes; takes about 3 s")
    parser.flag("--peer", "prove it with another box, too; implies --probe")
    parser.add("--wait", "how long --peer waits for the other box (one minute)", type=seconds, metavar="DURATION")


@command(MESSAGES, "poll", "count unread messages")
def _unread(parser: Parser) -> None:
    parser.describe(
        "Count a handle's messages without reading them: how many lines its inbox has, and how many are unread mail.",
        "  sotbus unread              '12 3': twelve lines, three of them unread mail for this session\n"
        "  sotbus unread @api-vm      the same for another handle\n\n"
        "exit status: 0 counted, 1 not countable, 75 the inbox is being written: run it again",
    )
    parser.add("handle", "whose mail; this session's by default", "handle", nargs="?")
    parser.flag("--json", "print one JSON object")


@command(MESSAGES, "poll", "read a subagent's messages")
def _inbox(parser: Parser) -> None:
    parser.describe(
        "Show what came for a subagent of this session in its turn, as 'sotbus poll' does for the session itself. What "
        "is not read by the end of the turn goes to the session.",
        "  sotbus inbox --for reviewer\n\n"
        "exit status: 0 done (also with no mail), 1 no such subagent, 75 run it again, or no message came in time",
    )
    parser.add("--for", "its name or ID, or its address", dest="child", required=True, metavar="CHILD")
    _add_wait(parser)
    _add_form(parser)


@command(MESSAGES, "log", "show past messages")
def _log(parser: Parser) -> None:
    parser.describe(
        "Show messages that an inbox has had, newest last, without moving the cursor. '*' marks unread mail, '+' what "
        "the next poll shows too but nobody counts as unread: broadcasts, and mail that is not from somebody else to "
        "this handle.",
        "  sotbus log                 the last 20 messages of this session\n"
        "  sotbus log -n 5 @api-vm    the last five of another handle\n"
        '  sotbus log --all --json    every one, as {"unread": ..., "new": ..., "message": {...}}\n\n'
        "exit status: 0 shown, 1 not joined or no such handle, 75 the inbox is being written: run it again",
    )
    much = parser.add_mutually_exclusive_group()
    parser.add("-n", "how many (20)", type=_count, default=20, metavar="N", group=much)
    parser.flag("--all", "everything that is still there", group=much)
    parser.add("handle", "whose inbox; this session's by default", "handle", nargs="?")
    parser.add("--grep", "only texts with this regular expression", type=_pattern, metavar="PATTERN")
    parser.add(
        "--from", "only from this sender, in any form that sotbus prints", "handle", dest="sender", metavar="NAME"
    )
    parser.add(
        "--since",
        "only since then: 2h, 2027-01-05 (local time), 2027-01-05T17:00:00Z",
        type=point_in_time,
        metavar="TIME",
    )
    parser.add("--thread", "only those of the thread that began with this message", metavar="ID")
    _add_form(parser)


@command(MESSAGES, "watch", "follow messages without marking them read")
def _watch(parser: Parser) -> None:
    parser.describe(
        "Follow a mailbox live: print each message as it is filed. Nothing is changed by it: the cursor stays where it "
        "is, so the next poll shows the same messages, and a session is not kept live.",
        "  sotbus watch               this session's mail from now on\n"
        "  sotbus watch --unread      the messages that a poll would show, then those that come\n"
        "  sotbus watch @api-vm       another session's\n"
        "  sotbus watch --json | jq --unbuffered .msg\n\n"
        "exit status: 130 interrupted (Ctrl-C), 1 not joined, no such handle, or nobody reads the output any more",
    )
    parser.add("handle", "whose mail; this session's by default", "handle", nargs="?")
    parser.flag("--unread", "begin with what the next poll would show")
    _add_form(parser)


@command(MESSAGES, "conversations", "show a message and its replies")
def _thread(parser: Parser) -> None:
    parser.describe(
        "Show the messages of a thread, oldest first: one that you have sent or got, and all replies at this node.",
        "  sotbus thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n\n"
        "exit status: 0 shown, 1 no such thread of yours, or no node runs",
    )
    parser.add("id", "the ID of any of its messages")
    _add_form(parser)


@command(MESSAGES, "conversations", "show a message's delivery status")
def _message(parser: Parser) -> None:
    parser.describe(
        "What became of a message that you have sent, or got: each state, since when, and what shows it.",
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n"
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD --wait acked --within 10m\n\n"
        "exit status: 0 shown, 1 no such message of yours, or no node runs, 75 the state did not come in time",
    )
    parser.add("id", "the message's ID")
    parser.add("--wait", "wait until it reaches this state", choices=("shown", "acked", "replied"))
    parser.add("--within", "the longest wait, such as 10m", type=seconds, metavar="DURATION")
    parser.flag("--json", "print one JSON object")


@command(MESSAGES, "conversations", "acknowledge a message")
def _ack(parser: Parser) -> None:
    parser.describe(
        "Acknowledge a message. Its sender sees that in 'sotbus message'; it gets no mail.",
        "  sotbus ack 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'merged'\n\nexit status: 0 noted, 1 refused, or no node runs",
    )
    parser.add("--as", "acknowledge as this subagent", dest="child", metavar="CHILD")
    parser.add("id", "the message's ID, as 'sotbus poll' shows it")
    parser.add("note", "a few words for its sender", nargs="*", default=[])
    parser.read = _read_note


@command(MESSAGES, "export", "write messages to a file")
def _export(parser: Parser) -> None:
    parser.describe(
        "Write all messages of this session, or one thread, into a new file. The file is on disk when the command says "
        "how many there are.",
        "  sotbus export mail.jsonl\n"
        "  sotbus export --thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD --format md decision.md\n\n"
        "exit status: 0 written, 1 FAILED, 75 the inbox is being written: run it again",
    )
    parser.add("file", "its name; it must not be there yet", "file")
    parser.add("--thread", "the thread of this message, with what others wrote in it", metavar="ID")
    parser.add("--format", "jsonl: each line as it is stored; md: Markdown", choices=("jsonl", "md"), default="jsonl")


@command(MESSAGES, "addresses", "refuse messages from a sender")
def _mute(parser: Parser) -> None:
    parser.describe(
        "Take no mail from a session, its subagents or a service, until 'sotbus unmute'. Whoever writes to you by an "
        "address hears so; what came before stays. A plain send to your @handle is not stopped.",
        "  sotbus mute 3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90 --for 1h\n  sotbus mute guard@gpu\n\n"
        "exit status: 0 muted, 1 refused, or no node runs",
    )
    parser.add("address", "whom, as for 'sotbus send'", "handle")
    parser.add("--for", "for how long, such as 1h", dest="for_s", type=whole_seconds, metavar="DURATION")


@command(MESSAGES, "addresses", "accept messages from a sender again")
def _unmute(parser: Parser) -> None:
    parser.describe(
        "Take mail from a muted sender again.",
        "  sotbus unmute guard\n\nexit status: 0 done, 1 it was not muted",
    )
    parser.add("address", "whom, as 'sotbus mutes' lists it", "handle")


@command(MESSAGES, "addresses", "list muted senders")
def _mutes(parser: Parser) -> None:
    parser.describe(
        "List from whom this session takes no mail.", "  sotbus mutes\n\nexit status: 0 listed, 1 no node runs"
    )


@command(SESSIONS, "membership", "give up the handle")
def _leave(parser: Parser) -> None:
    parser.describe(
        "Give this session's handle back. The inbox and the cursor stay, so nothing unread is lost.",
        "  sotbus leave\n  sotbus leave --name old-vm     remove another handle's row",
    )
    parser.add("--name", "a handle, as 'sotbus list' shows it; of another one only its registry row is removed")
    parser.usage_status = EX_FAILED


@command(SESSIONS, "listing", "show this session's handle, address and files")
def _whoami(parser: Parser) -> None:
    parser.describe(
        "Which handle this session has here, in which comm folder, and how it is told apart from other sessions.",
        "  sotbus whoami\n  sotbus whoami --json\n\nexit status: 0 joined, 1 not joined",
    )
    parser.flag("--json", "print one JSON object")


@command(SESSIONS, "status", "set this session's work state")
def _status(parser: Parser) -> None:
    from sotbus.comm.session import work_state

    parser.describe(
        "Say what this session is doing; 'sotbus list' shows it. The words of SUMMARY are joined by one space: one "
        f"line of at most {work_state.MAX_SUMMARY_CHARACTERS} characters. Without a summary the old one is cleared.",
        "  sotbus status working 'moving the parser to its own crate'\n"
        "  sotbus status blocked 'which database? see my mail'\n"
        "  sotbus status idle\n\n"
        "exit status: 0 written, 1 FAILED, refused or not joined, 2 usage",
    )
    parser.add("state", "the new state", choices=work_state.STATES)
    parser.add("summary", "shown after the state", nargs="*", default=(), metavar="SUMMARY")
    parser.flag("--json", "print the new state as one JSON object")
    parser.read = _read_note


@command(SESSIONS, "spawn", "start a session with a name and a task")
def _spawn(parser: Parser) -> None:
    parser.describe(
        "Start a session in a project folder, in a new tmux window or in the terminal program of the config. It has a "
        "handle at once, so that mail can be sent to it before it has joined.",
        "  sotbus spawn ~/src/api -- claude\n"
        "  sotbus spawn ~/src/api --name reviewer --task 'review the last commit' -- claude\n\n"
        "exit status: 0 started, 1 FAILED: nothing was started, 2 usage, 3 the handle is another session's",
    )
    parser.add("folder", "the folder to start it in", "directory")
    parser.add("--name", "its handle (default: derived from the project)")
    parser.add("--task", "its first message", metavar="TEXT")
    parser.add("command", "the program and its arguments, after --", nargs="+")


@command(SESSIONS, "spawn", "stop a spawned session")
def _despawn(parser: Parser) -> None:
    parser.describe(
        "Stop a session that was spawned on this machine, and release its handle. Its mailbox stays.",
        "  sotbus despawn reviewer\n\nexit status: 0 ended, 1 it was not started here",
    )
    parser.add("name", "its handle", "handle")


@command(SESSIONS, "addresses", "list the addresses you can send to")
def _recipients(parser: Parser) -> None:
    parser.describe(
        "List the services, sessions and subagents of this node, and of the linked nodes that allow it. Each address "
        "works as it is printed. A subagent without a turn is idle: its session gets the mail. Nodes that could not be "
        "listed are named on standard error.\n\n"
        "Live recipients come first. If more than ten are not live, they are only counted; --status all and --json "
        "include them.",
        "  sotbus recipients\n  sotbus recipients --node gpu\n  sotbus recipients --status parked --name review\n"
        "  sotbus recipients --json\n\n"
        "exit status: 0 listed, also partly; 1 unknown node, or no node runs",
    )
    parser.add("--node", "only this node: its name, nickname or host", metavar="NODE", default="")
    parser.add("--status", "only recipients with this status", choices=("live", "busy", "parked", "idle", "all"))
    parser.add("--name", "only those whose name, handle, label or ID contains TEXT", metavar="TEXT", default="")
    parser.flag("--json", "print one JSON object a recipient")


@command(SESSIONS, "addresses", "show which recipient an address names")
def _resolve(parser: Parser) -> None:
    parser.describe(
        "Show which recipient an address names, which nodes were asked, and which rule decided. Nothing is sent.",
        "  sotbus resolve guard\n\nexit status: 0 it names one recipient, 1 it does not, or no node runs",
    )
    parser.add("address", "as for 'sotbus send'", "handle")
    parser.flag("--json", "print one JSON object")


@command(SESSIONS, "addresses", "give this session an address without a handle")
def _register(parser: Parser) -> None:
    parser.describe(
        "Give this session an address, without a handle. 'sotbus join' does so too.",
        "  sotbus register --label design\n\nexit status: 0 registered, 1 refused, or no node runs",
    )
    parser.add("--label", "what this session calls itself; shown beside its ID, and '' removes it")
    parser.add("--harness", "the agent harness, instead of the one found")
    parser.add("--conversation", "the harness's ID of the conversation", metavar="ID")


@command(SESSIONS, "addresses", "retire this session's address")
def _release(parser: Parser) -> None:
    parser.describe(
        "End this session for good: nothing is queued for its address any more. Its handle stays ('sotbus leave').",
        "  sotbus release\n\nexit status: 0 released, 1 no such session, or no node runs",
    )
    parser.flag("--closed", "the harness has closed the conversation")


@command(SESSIONS, "addresses", "list, register or run named services")
def _service(parser: Parser) -> None:
    parser.describe(
        "List the services of this node, or register one: a name that mail can be sent to. It stays, with its mailbox, "
        "until it is released.",
        "  sotbus service                               the names, up or down\n"
        "  sotbus service run guard -- ./guard.py       hold the name for as long as the command runs\n"
        "  sotbus service register guard                hold it for as long as this session runs\n"
        "  sotbus service register guard --token        print a token for HTTP access\n"
        "  sotbus service release guard\n\n"
        "exit status: 0 done, 1 refused, or no node runs; of 'run' the command's",
    )
    parser.add("action", "what to do; nothing lists them", nargs="?", choices=("run", "register", "release"))
    parser.add("name", "1 to 32 of A-Za-z0-9_-", nargs="?")
    parser.add("command", "of 'run', after --", nargs="*")
    parser.flag("--token", "of 'register': whoever shows the new token is the service")


@command(ADMINISTRATION, "node", "show, stop or restart the node")
def _node(parser: Parser) -> None:
    parser.describe(
        "Show this box's node: its links, up or why not, round trips, rates, filings by outcome, queue depths.",
        "  sotbus node             one screen\n  sotbus node --json      all of it, for programs\n"
        "  sotbus node stop        stop it until the next restart, setup or reboot\n"
        "  sotbus node restart     start it as 'sotbus setup' did, after stopping it if it runs",
    )
    parser.add("action", "stop or restart the node", nargs="?", choices=("stop", "restart"))
    parser.flag("--json", "print one JSON object")


@command(ADMINISTRATION, "serve", "run the node in the foreground")
def _serve(parser: Parser) -> None:
    from argparse import SUPPRESS

    parser.describe(
        "Run this box's node: it answers on a private socket, files mail that a session may not file itself, keeps the "
        "sessions of this box live, and holds the links to other boxes. One a user, box and comm folder.",
        "  sotbus serve            in the foreground; events go to standard error, one a line\n"
        "  sotbus serve --check    say whether it could start, and with what, and end\n\n"
        "signals: TERM and INT end it, once what is under way is answered; HUP reads the peers file again",
    )
    parser.flag("--check", "check config, plugins, keys, folder and socket, and end")
    parser.add("--log", "append events to this file instead of standard error", "file", metavar="FILE")
    parser.add("--log-level", "the least that is logged", choices=("debug", "info", "warning", "error"), default="info")
    parser.add("--detached", SUPPRESS, metavar="LOG")  # how sotbus.comm.autostart runs it


@command(ADMINISTRATION, "init", "create the config file and the comm folder")
def _init(parser: Parser) -> None:
    parser.describe(
        "Make this box ready: a commented config file of its own, the comm folder with its lock record, wrappers "
        "(comm-send.sh and its siblings) in the folder's bin/, and where there is no 'sotd', one in ~/.local/bin that "
        "clients of sot-comm 0.6 can start to reach this box's node. A machine without /etc/machine-id gets an id in "
        "the config file of this host. Where the config names another box as the folder's hub, the record is left to "
        "that one. What is there already is kept; running it again is safe.",
        "  sotbus init\n"
        "  sotbus init --rename OLD     after the machine got another host name: keep its sessions, config and key",
    )
    parser.add("--rename", "first move what this machine has under its old host name", metavar="OLD")


@command(ADMINISTRATION, "config", "check or show the configuration")
def _config(parser: Parser) -> None:
    parser.describe(
        "The config file: whether it is valid, what it and the environment set, and which file is read.",
        "  sotbus config check                    everything that is wrong with the file's text, each with its line\n"
        "  sotbus config check conf/*.toml        the same for files that are not in use yet\n"
        "  sotbus config show                     every setting, its value, and where that comes from\n"
        "  sotbus config show --json | jq .config\n"
        "  sotbus config path --all               where a file is looked for, in order\n"
        "  sotbus config server > nats.conf       the NATS servers' config for this node and its peers\n\n"
        "exit status: 0 done, 1 the file cannot be used, 2 usage",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="{check,show,path,server}")
    check = actions.add_parser(
        "check", allow_abbrev=True, help="validate the file and its plugins' tables; files that it names are not read"
    )
    check.add("file", "files to validate, instead of the one that is read", "file", nargs="*", default=())
    show = actions.add_parser(
        "show", allow_abbrev=True, help="every setting, its value and its source; values of secrets are not shown"
    )
    path = actions.add_parser("path", allow_abbrev=True, help="the file that is read")
    path.flag("--all", "every place where a file is looked for, in order")
    for one, form in ((check, "one array"), (show, "one object"), (path, "one array")):
        one.flag("--json", f"print {form}")
    server = actions.add_parser("server", help="print the config for the servers of a transport, such as NATS")
    server.describe(
        "Print a config for nats-server that admits this node and its peers, each to its own subjects only.",
        "  sotbus config server > nats.conf\n"
        "  sotbus config server --folder . --server nats2:4223 desk.peers.toml lab.peers.toml\n\n"
        "Check the exit status before you install the output: a server with an empty config admits everybody.",
    )
    server.add("file", "peers files with the nodes to admit, instead of this box's", "file", nargs="*", default=())
    server.add("--server", "the server that it is for, if their ports differ", metavar="HOST:PORT", default="")
    server.add("--folder", "where a server has its certificate files (/etc/nats)", metavar="DIR", default="")


class _Agents(tuple[str, ...]):
    """Choices for help and completion. A plugin may add an agent, so the command itself checks the name."""

    def __contains__(self, _: object) -> bool:
        return True


@command(ADMINISTRATION, "hooks", "install, inspect or remove an agent's hooks")
def _hooks(parser: Parser) -> None:
    parser.describe(
        "Let each session of a coding agent join by itself, hold its turn while mail waits, and leave. "
        "'sotbus setup' does this too, and also starts the node, without which no idle session is woken.",
        "  sotbus hooks install claude\n"
        "  sotbus hooks status\n"
        "  sotbus hooks remove claude\n\n"
        "exit status: 0 done, 1 FAILED, 2 usage",
    )
    parser.add("action", "what to do", choices=("install", "status", "remove"))
    parser.add("harness", "whose; of 'status' each by default", nargs="?", choices=_Agents(BUNDLED))
    parser.flag("--yes", "install without a question")


def _peer_value(name: str) -> Callable[[str], object]:
    """The argument type for a key of a peer's entry. Lists have commas; ``""`` stands for no value."""
    from sotbus.config.peers import KEYS

    def read(text: str) -> object:
        try:
            return text and KEYS[name].read(text.split(",") if name in ("allow", "targets") else text)
        except ValueError as error:
            raise ValueError(f"{text!r} is invalid; expected {str(error).replace(' in quotes', '')}") from None

    return _checked(read)


@_checked
def _port(text: str) -> int:
    if not (text.isascii() and text.isdecimal() and 0 < int(text) < 1 << 16):
        raise ValueError(f"{text!r} is not a port; give 1 to 65535")
    return int(text)


@_checked
def _host(text: str) -> str:
    from sotbus.link import endpoints

    if not endpoints.can_dial(endpoints.join(text, 1)):
        raise ValueError(f"{text!r} is not a host name or an IP address; give the port with --port")
    return text


def _add_remote(parser: Parser) -> None:
    parser.flag("--yes", "do not ask")
    parser.add("--remote-command", "how to run sotbus on the other box, if it is not found", metavar="COMMAND")


@command(ADMINISTRATION, "link", "link this box with another one")
def _link(parser: Parser) -> None:
    from argparse import SUPPRESS, BooleanOptionalAction

    parser.describe(
        "Link this box with another of yours over ssh, or with another person's by invitation. Shows what each side "
        "grants and which port opens, asks, restarts the nodes and checks the link. Only one box needs to be "
        "reachable. Running it again keeps your edits.",
        "  sotbus link gpu                   your own box; both use the same hub afterwards\n"
        "  sotbus link gpu --roaming         the same from a laptop\n"
        "  sotbus link --invite              print a line for another person, and run theirs\n"
        "  sotbus link bob@lab --peer --allow reply\n\n"
        "exit status: 0 done, 1 declined or failed, 2 usage",
    )
    form = parser.add_mutually_exclusive_group(required=True)
    parser.add("destination", "the other box, as you name it to ssh", metavar="[USER@]HOST", nargs="?", group=form)
    parser.flag("--invite", "print a line for the other person to run; it holds no secret", group=form)
    parser.add("--accept", "link with the node that printed this", metavar="INVITATION", group=form)
    parser.flag("--stdio", SUPPRESS, group=form)
    _add_remote(parser)
    parser.flag("--peer", "the other node is another person's", default=None)
    parser.add("--nickname", "a short name for the other node", metavar="NAME", type=_peer_value("nickname"))
    parser.add(
        "--allow",
        "grant the other node only these rights, such as send,reply",
        metavar="RIGHTS",
        type=lambda text: _peer_value("allow")(text) or (),
    )
    parser.add("--view", "look up bare names on the other node", action=BooleanOptionalAction)
    parser.flag("--roaming", "the joining box is often offline; without a hub, that is this box", default=None)
    parser.add("--address", "the name or IP address of the box that listens", metavar="HOST", type=_host)
    parser.add("--port", "the TCP port to open (a free one from 7710 to 7809)", type=_port)
    parser.add("--no-listen", "open no port on this box", action="store_false", dest="listen")
    parser.flag("--replace", "accept a new key for a known node", default=None)


@command(ADMINISTRATION, "link", "remove a link")
def _unlink(parser: Parser) -> None:
    parser.describe(
        "Remove a link and the settings that only it needs, on both boxes if ssh reaches the other one. Mail and keys "
        "are kept.",
        "  sotbus unlink gpu\n  sotbus unlink bob.lab --local --yes\n\n"
        "exit status: 0 done on this box, 1 declined or failed, 2 usage",
    )
    parser.add("node", "the node's name, nickname or host", metavar="NODE")
    _add_remote(parser)
    where = parser.add_mutually_exclusive_group()
    parser.add("--ssh", "reach the other box by this name", metavar="[USER@]HOST", group=where)
    parser.flag("--local", "change only this box", group=where)


@command(ADMINISTRATION, "peers", "show the linked nodes and their rights")
def _peers(parser: Parser) -> None:
    parser.describe(
        "Contact each node of the peers file, and show its state, its version, the round trip, the rights in each "
        "direction, and whether it blocks bare names.",
        "  sotbus peers\n  sotbus peers gpu --json\n\nexit status: 0 done, 1 refused, 2 usage",
    )
    parser.add("node", "only this node: its name, nickname or host", metavar="NODE", nargs="?", default="")
    parser.flag("--json", "print one object a line")


@command(ADMINISTRATION, "keys", "manage this node's key and its trusted peers")
def _keys(parser: Parser) -> None:
    from argparse import BooleanOptionalAction

    from sotbus.config import peers

    parser.describe(
        "The key pair that proves this node to others over a network, and the nodes that this one trusts. A link needs "
        "both sides: each trusts the other's public key. The key file and the peers file are this host's own, also "
        "where several boxes share a home. 'sotbus link' does all of this for you.",
        "  sotbus keys new                            make this node's key pair; --replace keeps the old one aside\n"
        "  sotbus keys show                           its public key, and what to run on the other box\n"
        "  sotbus keys show --json | jq -r .public_key\n"
        "  sotbus keys trust bob.box2 'KEY' --allow send,reply,list    a peer that dials this box\n"
        "  sotbus keys trust bob.box2 --nickname bob  change an entry; '' removes a value\n"
        "  sotbus keys trust ann.labhost 'KEY' --role hub --address tcp://labhost:7710\n"
        "  sotbus keys trust bob.lab --address nats:spiffe://DOMAIN/host/lab/user/bob --allow send,reply,list\n"
        "  sotbus keys trust a.b.box3 'KEY' --user a.b    which part of the name is the user\n"
        "  sotbus keys trust bob.box2 --remove        stop trusting it\n\n"
        "A node that runs takes changes on when it reloads (SIGHUP).\n\n"
        "exit status: 0 done, 1 refused, 2 usage",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="{new,show,trust}")
    new = actions.add_parser("new", help="make the key pair; only the public key is printed")
    new.flag("--replace", "in place of the one there is, which is kept aside")
    show = actions.add_parser("show", help="the public key, its fingerprint, and what to run on the other box")
    show.flag("--json", "print one object")
    trust = actions.add_parser("trust", help="add or remove a trusted key")
    trust.add("name", "the node's name, USER.HOST, as 'sotbus keys show' prints it there", metavar="NAME")
    trust.add("public_key", peers.KEYS["public_key"].about, metavar="PUBLIC_KEY", nargs="?")
    for name, key in peers.KEYS.items():
        if name in ("user", "role", "address"):
            choices = peers.ROLES if name == "role" else None
            trust.add(f"--{name}", key.about, metavar=None if choices else name[0].upper(), choices=choices)
        elif isinstance(getattr(peers.Peer, name, None), bool):
            trust.add(f"--{name.replace('_', '-')}", key.about, action=BooleanOptionalAction)
        elif name != "public_key":
            trust.add(f"--{name}", key.about, metavar="NAME" if name == "nickname" else "A,B", type=_peer_value(name))
    trust.flag("--replace", "take another key for a name that is trusted already")
    trust.flag("--remove", "take the node off the list")
    # A key may begin with a hyphen.
    trust.read = lambda _, words: trust.parse(
        [LITERAL + word if word[:1] == "-" and peers.is_public_key(word) else word for word in words]
    )


@command(ADMINISTRATION, "plugins", "list the loaded plugins")
def _plugins(parser: Parser) -> None:
    parser.describe(
        "The plugins that the config names, in its order: distribution and version, module, and the hooks that each "
        "implements. One that cannot be loaded is an error that names it; the others are shown all the same.",
        "  sotbus plugins\n"
        "  sotbus plugins --all                             also what is installed and not named\n"
        "  sotbus plugins --json | jq -r '.[].distribution'\n\n"
        "exit status: 0 done, 1 a plugin cannot be loaded, 2 usage",
    )
    parser.flag("--json", "print one JSON array")
    parser.flag("--all", "also the installed plugins that the config does not name")


@command(ADMINISTRATION, "prune", "delete read messages, or with --ended what ended sessions left")
def _prune(parser: Parser) -> None:
    parser.describe(
        "Make inboxes smaller: messages that have been read and are older than a day become empty lines. Without --yes "
        "it only says what would go. What is unread stays, and so do the last message read, messages without a "
        "readable time, and every cursor. Only where the comm folder is on this box's own disk.\n\n"
        "With --rows it removes the registry rows of sessions that were not seen for a week, of every box. Their "
        "mailboxes and cursors stay. So does the row of a session that still runs on this box.\n\n"
        "With --ended it removes everything that this box keeps of sessions that ended over a week ago: mailboxes, "
        "addresses, receipts and records. Sessions with unread mail stay, and are listed.",
        "  sotbus prune                  what would go of this session's inbox\n"
        "  sotbus prune --all            what would go of every inbox\n"
        "  sotbus prune --all --yes      do it\n"
        "  sotbus prune --message ID     a secret that was sent by mistake, with your subagents' copies of it\n"
        "  sotbus prune --rows           which rows would go; with --older 30, those not seen for 30 days\n"
        "  sotbus prune --ended --yes    remove what ended sessions left behind\n\n"
        "exit status: 0 done or nothing to do, 1 FAILED or refused, 75 an inbox is being written: run it again",
    )
    whose = parser.add_mutually_exclusive_group()
    parser.add("handle", "whose inbox; this session's by default", "handle", nargs="?", group=whose)
    parser.flag("--all", "every inbox of the comm folder", group=whose)
    parser.add("--message", "only this message, however new it is, once you have read it", metavar="ID", group=whose)
    parser.flag("--rows", "registry rows instead of messages", group=whose)
    parser.flag("--ended", "whole mailboxes and other remains of ended sessions", group=whose)
    parser.flag("--unread", "with --ended, also remove mailboxes with unread mail, and name each")
    parser.add("--older", "for how long --rows or --ended sessions were not seen (7)", type=days, metavar="DAYS")
    parser.flag("--yes", "do it")
    parser.flag("--json", "print one JSON array, an object an inbox or a row; with --ended, one object")


@command(ADMINISTRATION, "completion", "print a completion script for bash, zsh or fish")
def _completion(parser: Parser) -> None:
    parser.describe(
        "Print a completion script for a shell.",
        '  eval "$(sotbus completion bash)"        in ~/.bashrc\n'
        '  eval "$(sotbus completion zsh)"         in ~/.zshrc\n'
        "  sotbus completion fish | source         in ~/.config/fish/config.fish",
    )
    parser.add("shell", "your shell; the scripts use 'handles'", choices=("bash", "zsh", "fish", "handles"))


@command(FOR_PROGRAMS, "hook", "handle an event of a coding agent")
def _hook(parser: Parser) -> None:
    from sotbus.plugin.hook_events import BOUNDS_S

    parser.describe(
        "Called by the hooks that 'sotbus hooks install' sets up. Reads the hook's JSON on standard input, and prints "
        "the response for the agent. The event 'wait' waits for mail, and exits with 2 to wake the session.",
        "  echo '{}' | sotbus hook turn-end --harness claude\n\n"
        "SOT_COMM_HOOKS=off turns all hooks off, and SOT_COMM_HOOKS=quiet the line that a session begins with.\n"
        "exit status: always 0; errors go to standard error, and to state/hooks.log in the comm folder",
    )
    parser.usage_status = 0  # Claude Code takes a hook's exit status 2 for a refusal
    parser.add("event", f"one of {', '.join(BOUNDS_S)}, wait", metavar="EVENT")
    parser.add("--harness", "the calling agent, such as claude", metavar="NAME", required=True)


@command(FOR_PROGRAMS, "mcp", "serve the mail tools over MCP")
def _mcp(parser: Parser) -> None:
    parser.describe(
        "Serve this session's mail to an agent's program, by the Model Context Protocol on standard input and output. "
        "With 'config' it prints what that program's own settings need.",
        "  sotbus mcp config claude     for Claude Code: .mcp.json\n"
        "  sotbus mcp config codex      for Codex: config.toml\n\n"
        "exit status: 0 standard input has ended, 1 it cannot serve",
    )
    parser.add("action", "print settings; nothing serves", nargs="?", choices=("config",))
    parser.add("program", "whose settings", nargs="?", choices=_Agents((*BUNDLED, "json")))
    parser.flag("--reply-only", "offer no tool that starts a conversation")


@command(FOR_PROGRAMS, "bridge", "connect standard input and output to the node")
def _bridge(parser: Parser) -> None:
    parser.describe(
        "Join standard input and output to this box's node, byte for byte, until either side ends. Clients of sot-comm "
        "0.6, and boxes that link over ssh, start it under the name 'sotd stdio-bridge', for which 'sotbus init' "
        "installs a small program where there is no 'sotd'.",
        "  sotbus bridge                                  this box's node\n"
        "  sotbus bridge --endpoint unix:/run/x/n.sock    another socket of this user\n"
        "  sotbus bridge --print socket                   where this box's node listens\n\n"
        "exit status: 0 the connection or the input has ended, 1 no node was reached, 2 usage",
    )
    parser.add("--endpoint", "the socket to connect to, instead of this box's node's", metavar="unix:PATH")
    parser.add("--host", "this box's name, which the caller expects; another one is refused")
    parser.add("--print", "print the node's socket, or the hub's endpoint, and end", choices=("socket", "relay"))


@command(FOR_PROGRAMS, "", "run a sot-comm command: sotbus comm send ...")
def _comm(parser: Parser) -> None:
    parser.set_defaults(script=True)
    _menu(
        parser,
        dict.fromkeys(COMM_COMMANDS, "commands"),
        "These commands, and the wrappers comm-*.sh, take their words as the scripts of sot-comm do:\n"
        "  join NAME       the first word is the handle\n"
        "  send            --broadcast counts anywhere; every word after the target is text, '--' too;\n"
        "                  '-' alone sends what is piped in, or a dash if nothing is\n\n",
    )
