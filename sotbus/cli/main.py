"""The entry point: which command, in which module. Nothing else is imported before that is known."""

from __future__ import annotations

import gc
import os
import sys

from sotbus.cli.interrupts import interrupts
from sotbus.cli.watchdog import watchdog
from sotbus.errors import EX_USAGE, FolderError, InboxBusy, SotbusError, UsageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.comm.client import Client
    from sotbus.errors import NotJoined
    from sotbus.machine.box import Box

GROUPS = {
    "everyday commands": {
        "setup": ("setup", "connect your coding agents and start the node"),
        "join": ("membership", "take a handle for this session"),
        "list": ("listing", "list sessions and what they are doing"),
        "send": ("send", "send a message"),
        "ask": ("conversations", "send a message and wait for the reply"),
        "reply": ("conversations", "reply to a message by its ID"),
        "poll": ("poll", "read new messages"),
        "doctor": ("doctor", "check the installation and suggest fixes"),
    },
    "messages": {
        "unread": ("poll", "count unread messages"),
        "inbox": ("inbox", "read a subagent's messages"),
        "log": ("log", "show past messages"),
        "watch": ("watch", "follow messages without marking them read"),
        "thread": ("conversations", "show a message and its replies"),
        "message": ("conversations", "show a message's delivery status"),
        "ack": ("conversations", "acknowledge a message"),
        "export": ("export", "write messages to a file"),
        "mute": ("mutes", "refuse messages from a sender"),
        "unmute": ("mutes", "accept messages from a sender again"),
        "mutes": ("mutes", "list muted senders"),
    },
    "sessions and addresses": {
        "leave": ("membership", "give up the handle"),
        "whoami": ("listing", "show this session's handle, address and files"),
        "status": ("status", "set this session's work state"),
        "spawn": ("spawn", "start a session with a name and a task"),
        "despawn": ("spawn", "stop a spawned session"),
        "recipients": ("addresses", "list the addresses you can send to"),
        "resolve": ("addresses", "show which recipient an address names"),
        "register": ("addresses", "give this session an address without a handle"),
        "release": ("addresses", "retire this session's address"),
        "service": ("addresses", "list, register or run named services"),
    },
    "administration": {
        "node": ("node", "show, stop or restart the node"),
        "serve": ("serve", "run the node in the foreground"),
        "init": ("init", "create the config file and the comm folder"),
        "config": ("config", "check or show the configuration"),
        "hooks": ("hooks", "install, inspect or remove an agent's hooks"),
        "keys": ("keys", "manage this node's key and its trusted peers"),
        "plugins": ("plugins", "list the loaded plugins"),
        "prune": ("prune", "delete read messages to free space"),
        "completion": ("completion", "print a completion script for bash, zsh or fish"),
    },
    "called by other programs": {
        "hook": ("hook", "handle an event of a coding agent"),
        "mcp": ("mcp.command", "serve the mail tools over MCP"),
        "bridge": ("bridge", "connect standard input and output to the node"),
    },
}
"""The commands under the headings of ``sotbus --help``."""

COMMANDS = {name: command for group in GROUPS.values() for name, command in group.items()}
"""Command: the module in this package that has ``run_<command>``, and one line of help."""

COMM_COMMANDS = ("join", "leave", "send", "poll", "unread", "list", "whoami", "init", "status", "log", "watch", "prune")
"""Commands that ``sotbus comm`` has too, the same ones."""

COMM_HELP = "run a sot-comm command"

SCRIPT_WORDS = (
    "These commands, and the wrappers comm-*.sh, take their words as the scripts of sot-comm do:",
    "  join NAME       the first word is the handle",
    "  send            --broadcast counts anywhere; every word after the target is text, '--' too;",
    "                  '-' alone sends what is piped in, or a dash if nothing is",
)
"""In which ``sotbus comm`` differs from ``sotbus``."""

UNBOUNDED = ("serve", "bridge", "hook", "mcp")
"""Commands that go on for ever, or have a deadline of their own; ``watch`` is bounded until it begins to."""

LOCK_WAITS = {"send": "inbox_lock_wait_s", **dict.fromkeys(("poll", "unread", "inbox"), "inbox_read_wait_s")}
"""The longest wait for a lock that belongs to a command; of every other one it is the registry's."""

TEXT_COMMANDS = ("send",)
"""Commands whose words are text from the first one that is no option: ``--config`` counts only before it."""

ADDRESS_OPTIONS = {"--json": 1, "--quiet": 1, **dict.fromkeys(("--id", "--key", "--as", "--expires", "--wait"), 2)}
"""Options before an address, and how many words each is."""

_as_script = False
"""Whether this process's command was called as ``sotbus comm``, which speaks in the words of sot-comm's scripts."""


def is_script() -> bool:
    """Whether this command was called as ``sotbus comm``."""
    return _as_script


def usage(program: str = "sotbus", commands: Sequence[str] = tuple(COMMANDS)) -> str:
    """The text of ``sotbus --help``, and of ``sotbus comm --help``."""
    listing = []
    for heading, names in (GROUPS if program == "sotbus" else {"commands": commands}).items():
        listing += ["", f"{heading}:", *(f"  {name:<11} {COMMANDS[name][1]}" for name in names)]
    lines = [
        f"usage: {program} [--config FILE] COMMAND [ARGUMENT ...]",
        "",
        "Durable messages between coding agents, terminals and scripts.",
        *listing,
        *((f"  comm        {COMM_HELP}: sotbus comm send ...",) if program == "sotbus" else ()),
        "",
        "options:",
        "  --config FILE   read this config file; it may stand before or after the command",
        "",
        "examples:",
        f"  {program + ' join':<30}  take a handle named after this project and host",
        f"  {program + ' list':<30}  see who is there",
        f"""  {program + " send @api-vm 'done'":<30}  write to a session""",
        f"  {program + ' poll':<30}  read your mail",
        "",
        *((*SCRIPT_WORDS, "") if program == "sotbus comm" else ()),
        f"'{program} help COMMAND' or '{program} COMMAND --help' says more. 'sotbus --version' prints the version.",
        "exit status: 0 done, 1 refused or FAILED, 2 usage, 3 a join was refused a slot, 75 try again",
    ]
    return "\n".join(lines)


def main(argv: Sequence[str] | None = None, box: Box | None = None) -> int:
    """Run one command; returns the exit status.

    :param argv: the arguments, without the program's name; the process's own by default.
    :param box: this machine, where it is not to be read (tests that lay a folder on an unusual mount).
    """
    global _as_script
    os.umask(0o077)
    words = list(sys.argv[1:] if argv is None else argv)
    program, commands = "sotbus", tuple(COMMANDS)
    name, as_json = "", _wants_json("", words)
    try:
        words, file = _take_config(words, leading=True)
        words = _take_help(words)
        if words[:1] == ["comm"]:
            words, nearer = _take_config(words[1:], leading=True)
            words = _take_help(words)
            program, commands, file = "sotbus comm", COMM_COMMANDS, nearer or file
        name = words[0] if words else "--help"
        if name in ("--help", "-h", "help"):
            from sotbus.cli import output

            return _say(output.fitted(usage(program, commands), 1), 0 if words else EX_USAGE)
        if name in ("--version", "-V"):
            import sotbus

            return _say(f"sotbus {sotbus.__version__}", 0)
        if name not in commands:
            raise _unknown(name, program, commands)
        words, nearer = _take_config(words[1:], leading=name in TEXT_COMMANDS)
        as_json = as_json and _wants_json(name, words)
        watchdog.on_timeout = None
        if as_json:
            from sotbus.cli import output

            watchdog.on_timeout = output.json_error
        _as_script = program == "sotbus comm"
        if _as_script:
            from sotbus.cli.script_words import as_sotbus

            words = as_sotbus(name, words)
        return _run(name, words, box, nearer or file)
    except (SotbusError, OSError) as error:
        status = _failed(name, error, as_json=as_json)
        return 0 if name == "hook" else status  # Claude Code takes a hook's exit status 2 for a refusal
    except SystemExit as stop:  # argparse's, after the help
        return stop.code if isinstance(stop.code, int) else 0
    except KeyboardInterrupt:
        return 130
    finally:
        interrupts.end()


def options_of_address(words: list[str]) -> int:
    """How many words are the options before an address."""
    at = 0
    while at < len(words) and (name := words[at].partition("=")[0]) in ADDRESS_OPTIONS:
        at += ADDRESS_OPTIONS[name] if name == words[at] else 1
    return at


def _wants_json(name: str, words: list[str]) -> bool:
    """Whether ``--json`` is among a command's options. Known before they are parsed, since parsing may fail."""
    if name in ("send", "ask", "reply"):
        at = options_of_address(words)
        if not "".join(words[at : at + 1]).startswith("-"):  # else an unknown option hides where the text begins
            words = words[:at]
    return "--json" in words[: words.index("--") if "--" in words else None]


def _take_config(words: list[str], *, leading: bool) -> tuple[list[str], str | None]:
    """The words without ``--config FILE``, and the file; of several the last.

    :param leading: stop at the first other word; else at a ``--``.

    *Errors*: UsageError.
    """
    file: str | None = None
    kept: list[str] = []
    rest = iter(words)
    for word in rest:
        if word == "--config" or word.startswith("--config="):
            file = next(rest, "") if word == "--config" else word.partition("=")[2]
            if not file:
                raise UsageError("sotbus: --config needs a FILE")
        else:
            kept.append(word)
            if leading or word == "--":
                break
    return kept + list(rest), file


def _take_help(words: list[str]) -> list[str]:
    """``help COMMAND`` as ``COMMAND --help``, ``help comm COMMAND`` too. Further words are dropped."""
    if words[:1] != ["help"]:
        return words
    asked, _ = _take_config(words[1:], leading=True)
    return [*asked[: 2 if asked[:1] == ["comm"] else 1], "--help"]


def _run(name: str, words: list[str], box: Box | None, file: str | None) -> int:
    """Call the command, under a bound on what its file system takes.

    :param file: the config file that ``--config`` names.
    """
    if name not in UNBOUNDED:
        watchdog.start(LOCK_WAITS.get(name, "lock_wait_s"))
    try:
        return _call(name, words, box, file)
    finally:
        watchdog.stop()


def _call(name: str, words: list[str], box: Box | None, file: str | None) -> int:
    """Import the command's module and call it.

    The file of ``--config`` is put into ``$SOTBUS_CONFIG`` while the command runs, so that this process and its
    children find it.
    """
    if name != "send":
        gc.enable()
    loaded = __import__(f"sotbus.cli.{COMMANDS[name][0]}", fromlist=["run"])
    run = getattr(loaded, f"run_{name}")
    if file is None:
        status: int = run(words, box)
    elif name == "config":  # it shows how the file was found
        status = run(["--config", file, *words], box)
    else:
        before = os.environ.get("SOTBUS_CONFIG")
        os.environ["SOTBUS_CONFIG"] = os.path.abspath(file)
        try:
            status = run(words, box)
        finally:
            if before is None:
                del os.environ["SOTBUS_CONFIG"]
            else:
                os.environ["SOTBUS_CONFIG"] = before
    if sys.stdout is not None:
        sys.stdout.flush()
    return status


def _say(text: str, status: int) -> int:
    from sotbus.cli import output

    output.out(text)
    output.flush()
    return status


def _failed(name: str, error: SotbusError | OSError, *, as_json: bool) -> int:
    """Report the error that ended the command, unless it is a closed pipe; returns the exit status."""
    from sotbus.cli import output

    shown = error if isinstance(error, SotbusError) else FolderError(f"sotbus {name}: {output.reason_of(error)}")
    if isinstance(error, InboxBusy):  # the text, which sot-comm fixes, names another program to run again
        error.hint = f"run 'sotbus {name}' again"
    if not isinstance(error, BrokenPipeError):
        output.report(shown)
        if as_json:
            output.json_error(shown)
    if isinstance(error, OSError):
        output.silence()
    return shown.exit_status


def _unknown(name: str, program: str, commands: Sequence[str]) -> UsageError:
    from difflib import get_close_matches

    close = get_close_matches(name, commands, n=1)
    if name in COMMANDS:
        hint = f"it is 'sotbus {name}'"
    elif name == "--json":
        hint = "put it after the command"
    else:
        hint = f"did you mean '{close[0]}'?" if close else f"'{program} --help' lists the commands"
    what = "option" if name.startswith("-") else "command"
    return UsageError(f"{program}: there is no {what} {name!r}; {hint}")


def _not_joined(client: Client) -> NotJoined:
    from sotbus.cli.not_joined import explain

    return explain(client)


def open_client(box: Box | None = None, *, new_config: bool = False, environ: Mapping[str, str] = os.environ) -> Client:
    """The client that a command works with: config, machine, folder and bounds, as the environment says.

    The file is the one that ``--config`` names, else found (:func:`sotbus.config.loader.found`).

    :param environ: this process's, or what it is for a call that a server gets.
    :param new_config: whether a file that is named may be missing, because it is to be written.

    *Errors*: ConfigError, FolderError, PluginError.
    """
    from sotbus.cli import output
    from sotbus.comm.client import Client as CommClient
    from sotbus.config import loader as configuration
    from sotbus.machine.box import Box as ThisBox
    from sotbus.plugin.assembly import assemble

    here = box or ThisBox.here(environ)
    path = configuration.find(environ, here.declared_host)
    if new_config and path is not None and not os.path.lexists(path):
        path = None
    config = configuration.load(path, configuration.cache_folder(environ))
    client = assemble(here, environ, config, lambda line: output.err(output.shown(line)), CommClient)
    if not _as_script:
        client.not_joined = _not_joined
    watchdog.bound(client.settings, client.folder.root)
    client.folder.check_owner()
    client.registry.lock.free_dead()  # the page's "run any comm command"
    return client
