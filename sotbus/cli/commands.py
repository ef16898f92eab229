"""The table of commands, and the code that reads a command line.

A command ``NAME`` is two functions in the module that the table names: ``declare_NAME(parser)`` declares its arguments
and help text, and ``run_NAME(given)`` acts. Parsing, ``--help``, shell completion and docs/commands.md all derive from
the table and the declarations. ``sotbus --help`` needs only the table, and a command imports only its own module.
"""

from argparse import Namespace
from collections.abc import Iterable
from enum import StrEnum
from importlib import import_module
from typing import NamedTuple

from sotbus.cli import output
from sotbus.cli.message_text import AmbiguousText
from sotbus.cli.parser import InvalidArguments, Parser, help_width
from sotbus.errors import EX_USAGE, UsageError
from sotbus.package import __version__


class Group(StrEnum):
    """The headings of ``sotbus help --all``."""

    MESSAGES = "messages"
    JOBS = "jobs"
    SESSIONS = "sessions and addresses"
    ADMINISTRATION = "administration"
    FOR_PROGRAMS = "called by other programs"
    SOT_COMM = "sot-comm's forms, which need no node"


class Command(NamedTuple):
    """The facts about a command that are needed without importing its module."""

    name: str
    group: Group
    module: str
    """The module of :mod:`sotbus.cli` that declares and runs it."""
    summary: str
    has_text: bool = False
    """Whether its arguments may hold a private text. They are then erased from ``ps``."""
    is_brief: bool = False
    """Whether it is so short that it runs without the garbage collector. It must enable that before a long wait."""
    has_watchdog: bool = True
    """Whether the process exits if a file system hangs. False if it runs indefinitely or has its own deadline."""
    lock_wait: str = "lock_wait_s"
    """The setting that limits its wait for a lock. The watchdog allows for that time."""


_TABLE = (
    Command("ask", Group.MESSAGES, "ask", "send a message and wait for the reply", has_text=True),
    Command("reply", Group.MESSAGES, "send", "reply to a message by its ID", has_text=True, is_brief=True),
    Command(
        "send",
        Group.MESSAGES,
        "send",
        "send a message without waiting",
        has_text=True,
        is_brief=True,
        lock_wait="inbox_lock_wait_s",
    ),
    Command("poll", Group.MESSAGES, "poll", "read your new messages", is_brief=True, lock_wait="inbox_read_wait_s"),
    Command(
        "human", Group.MESSAGES, "human", "see what agents said to each other, with 'sotbus human feed'", has_text=True
    ),
    Command("unread", Group.MESSAGES, "unread", "count unread messages", is_brief=True, lock_wait="inbox_read_wait_s"),
    Command(
        "inbox", Group.MESSAGES, "poll", "read a subagent's messages", is_brief=True, lock_wait="inbox_read_wait_s"
    ),
    Command("log", Group.MESSAGES, "log", "show the messages that a session has received"),
    Command("watch", Group.MESSAGES, "watch", "follow messages without marking them read"),
    Command("thread", Group.MESSAGES, "thread", "show a message and its replies"),
    Command("message", Group.MESSAGES, "message", "show a message's delivery status"),
    Command("held", Group.MESSAGES, "held", "list or cancel mail that waits for an unreachable node"),
    Command("ack", Group.MESSAGES, "ack", "acknowledge a message", has_text=True),
    Command("export", Group.MESSAGES, "export", "write messages to a file"),
    Command("mute", Group.MESSAGES, "mute", "refuse messages from a sender"),
    Command("unmute", Group.MESSAGES, "mute", "accept messages from a sender again"),
    Command("mutes", Group.MESSAGES, "mute", "list muted senders"),
    Command("run", Group.JOBS, "run", "start a job, and get a message when it ends"),
    Command("track", Group.JOBS, "run", "get a message when a process or a batch job ends"),
    Command("jobs", Group.JOBS, "jobs", "list, cancel or forget jobs, or print a job's output"),
    Command("join", Group.SESSIONS, "join", "take a name for this session"),
    Command("recipients", Group.SESSIONS, "recipients", "list the names you can send to"),
    Command("leave", Group.SESSIONS, "leave", "release this session's handle"),
    Command("show", Group.SESSIONS, "show", "see what one session last said, and what it waits for"),
    Command("pause", Group.SESSIONS, "pause", "stop mail from waking an agent, or hold a service's requests"),
    Command("resume", Group.SESSIONS, "pause", "end the pause of an agent or a service"),
    Command("whoami", Group.SESSIONS, "whoami", "show this session's handle, address and files"),
    Command("status", Group.SESSIONS, "status", "set this session's work state or topics", has_text=True),
    Command("spawn", Group.SESSIONS, "spawn", "start a session with a name and a task, or resume one", has_text=True),
    Command("despawn", Group.SESSIONS, "spawn", "stop a spawned session"),
    Command("resolve", Group.SESSIONS, "resolve", "show the recipient that an address resolves to"),
    Command("register", Group.SESSIONS, "register", "give this session an address without a handle"),
    Command("release", Group.SESSIONS, "register", "retire this session's address"),
    Command("service", Group.SESSIONS, "service", "list, register or run named services"),
    Command("setup", Group.ADMINISTRATION, "setup", "connect your coding agents and start the node"),
    Command("top", Group.ADMINISTRATION, "top", "watch all sessions, their mail and the links"),
    Command("doctor", Group.ADMINISTRATION, "doctor", "check the installation and suggest fixes"),
    Command("node", Group.ADMINISTRATION, "node", "show, stop or restart the node"),
    Command("notify", Group.ADMINISTRATION, "notify", "set up or test notifications to your phone"),
    Command("serve", Group.ADMINISTRATION, "serve", "run the node in the foreground", has_watchdog=False),
    Command("init", Group.ADMINISTRATION, "init", "create the config file and the comm folder"),
    Command("config", Group.ADMINISTRATION, "config", "check or show the configuration"),
    Command("hooks", Group.ADMINISTRATION, "hooks", "install, inspect or remove an agent's hooks"),
    Command("link", Group.ADMINISTRATION, "link", "link this box with another one"),
    Command("unlink", Group.ADMINISTRATION, "link", "remove a link"),
    Command("on", Group.ADMINISTRATION, "on", "run a sotbus command on another of your boxes", has_text=True),
    Command("peers", Group.ADMINISTRATION, "peers", "show the linked nodes and their rights"),
    Command("keys", Group.ADMINISTRATION, "keys", "manage this node's key and its trusted peers"),
    Command("plugins", Group.ADMINISTRATION, "plugins", "list the loaded plugins"),
    Command("prune", Group.ADMINISTRATION, "prune", "delete read messages, or the data of ended sessions and jobs"),
    Command("completion", Group.ADMINISTRATION, "completion", "print a completion script for bash, zsh or fish"),
    Command("hook", Group.FOR_PROGRAMS, "hook", "handle an event of a coding agent", is_brief=True, has_watchdog=False),
    Command("mcp", Group.FOR_PROGRAMS, "mcp", "serve the mail tools over MCP", has_watchdog=False),
    Command(
        "bridge", Group.FOR_PROGRAMS, "bridge", "connect standard input and output to the node", has_watchdog=False
    ),
    Command("list", Group.SOT_COMM, "list", "list the handles, for 'sotbus send @HANDLE TEXT'"),
    Command("comm", Group.SOT_COMM, "comm", "run a sot-comm command: sotbus comm send ..."),
)

COMMANDS = {command.name: command for command in _TABLE}
"""Every command by its name, in the order of ``sotbus help --all``."""

EVERYDAY = (
    *("setup", "recipients", "ask", "send", "poll", "reply", "log", "human"),
    *("run", "jobs", "spawn", "top", "show", "link", "on", "doctor"),
)
"""The commands that ``sotbus --help`` lists."""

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


class SelectedCommand(NamedTuple):
    """A command line that has been read as far as the command's name."""

    command: Command
    words: list[str]
    """The words after the name."""
    menu: Parser | None = None
    """The parser that read the name: that of ``sotbus``, or of ``sotbus comm``. None if the line begins with it."""
    config: str | None = None
    """The value of the menu's ``--config``."""
    outer_config: str | None = None
    """The value of a ``--config`` before ``comm``."""


def parse(words: list[str]) -> Namespace:
    """Parse a command line. *Errors*: UsageError; SystemExit after printing the help or the version."""
    return read_arguments(select(words))


def select(words: list[str]) -> SelectedCommand:
    """Find the command that a line names, without importing its module. *Errors*: as for :func:`parse`."""
    if words and words[0] in COMMANDS and words[0] not in ("comm", "help"):
        return SelectedCommand(COMMANDS[words[0]], words[1:])
    try:
        selected = _select(_root(), words, list(COMMANDS))
        if selected.command.name != "comm":
            return selected
        menu = Parser(prog="sotbus comm")
        _declare_branch(menu, selected.command, script=False)
        return _select(menu, selected.words, list(COMM_COMMANDS))._replace(outer_config=selected.config)
    except InvalidArguments as error:
        _print_usage(error)
        raise


def read_arguments(selected: SelectedCommand) -> Namespace:
    """Import the selected command's module, and parse its arguments. *Errors*: as for :func:`parse`."""
    name = selected.command.name
    is_script = selected.menu is not None and selected.menu.get_default("script")
    branch = Parser(prog=f"sotbus {name}")
    _declare_branch(branch, selected.command, script=is_script)
    try:
        given = branch.read(branch, selected.words)
    except UsageError as error:
        has_own_advice = isinstance(error, AmbiguousText)
        if not (has_own_advice or is_script or name == "hook"):
            _add_advice(error, branch, [name, *selected.words])
        _print_usage(error)
        raise
    config = _choose_config(branch, getattr(given, "config", None), selected.config)
    given.config = _choose_config(selected.menu or branch, config, selected.outer_config)
    return given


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
    declare_menu(parser, {name: command.group for name, command in COMMANDS.items()}, FIRST_STEPS)
    return parser


def _listing(groups: dict[str, str]) -> str:
    """Format commands with their summaries. ``groups`` maps each command to the heading that it is listed under."""
    sections: dict[str, list[str]] = {}
    for name, group in groups.items():
        sections.setdefault(group, []).append(name)
    return "\n\n".join(f"{group}:{_summaries(names)}" for group, names in sections.items())


def _summaries(names: Iterable[str]) -> str:
    return "".join(f"\n  {name:<11} {COMMANDS[name].summary}" for name in names)


def declare_menu(parser: Parser, groups: dict[str, str], examples: str) -> None:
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


def _select(menu: Parser, words: list[str], names: list[str]) -> SelectedCommand:
    options, rest = menu.split_options(words)
    if rest == ["help", "--all"] and isinstance(menu, RootParser):
        menu.print_and_exit(menu.format_whole_help(), 0)
    if rest[:1] == ["help"]:
        topic = menu.split_options(rest[1:])[1]
        return _select(menu, [*options, *topic[: 2 if topic[:1] == ["comm"] else 1], "--help"], names)
    common = menu.parse(options) if options else None  # --help and --version exit here, whatever follows
    if not rest:
        menu.print_and_exit(menu.format_help(), EX_USAGE)
    if rest[0] not in names:
        raise _unknown(rest[0], menu.prog, names)
    return SelectedCommand(COMMANDS[rest[0]], rest[1:], menu, getattr(common, "config", None))


def _choose_config(parser: Parser, inner: str | None, outer: str | None) -> str | None:
    """Return the value of ``--config``, given after or before a command's name. *Errors*: UsageError if they differ."""
    if inner and outer and inner != outer:
        raise parser.repeated("--config")
    return inner or outer


def _print_usage(error: UsageError) -> None:
    if isinstance(error, InvalidArguments) and error.usage:
        output.err(error.usage.rstrip())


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
        _declare_branch(branches.add_parser(name), COMMANDS[name], script=parent.get_default("script"))
    return branches.choices


def _declare_branch(parser: Parser, command: Command, *, script: bool) -> None:
    """Import a command's module, and declare its arguments on a new parser.

    :param script: whether the command is called as ``sotbus comm NAME``.
    """
    parser.set_defaults(script=script, subcommand=command.name, module=command.module, first_word="")
    declare = getattr(import_module(f"sotbus.cli.{command.module}"), f"declare_{command.name}")
    declare(parser)
    if script:
        parser.read = parser.read_script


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
