"""``sotbus on``: run a command on another of the user's boxes, over their ssh (docs/command-line.md)."""

from __future__ import annotations

import os
import signal
from argparse import SUPPRESS
from contextlib import suppress
from typing import TYPE_CHECKING, NoReturn

from sotbus.admin.link.own_boxes import OwnBoxes
from sotbus.admin.link.remote_command import Call, SshRoute, decode, ssh_line
from sotbus.admin.setup.record import SetupRecord
from sotbus.cli import caller, commands, context
from sotbus.cli.bridge import own_node
from sotbus.cli.main import main
from sotbus.cli.parser import LITERAL
from sotbus.cli.piped_input import check_no_input
from sotbus.cli.watchdog import watchdog
from sotbus.config.loader import load_own, setup_record
from sotbus.errors import ConfigError, SotbusError
from sotbus.machine import standard_input
from sotbus.plugin.defaults import harnesses
from sotbus.plugin.own_node import own_node_name

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.machine.box import Box


def declare_on(parser: Parser) -> None:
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


def run_on(given: Namespace) -> int:
    box = context.this_box()
    caller.has_named_box = True
    if given.encoded:
        return _answer(box, given.box, decode(given.command[0]))
    boxes = OwnBoxes(box, own_node(box))
    if not boxes.is_this_box(given.box):
        _withhold_unused_input(given.command)
        _become_ssh(boxes.route(given.box), given.command)
    return _run_here(given.command)


def _withhold_unused_input(words: list[str]) -> None:
    """Keep ssh from reading input for a command whose text is in its arguments. *Errors*: UsageError.

    ssh would use up the list of a ``while read`` loop, and only this box can tell that from input for the command.
    """
    command = commands.COMMANDS.get(words[0])
    has_own_text = command is not None and command.has_text and command.name != "on" and "-" not in words
    if not has_own_text or os.isatty(0):
        return
    if standard_input.is_supplied():
        check_no_input(commands.parse(words))
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)


def _answer(box: Box, host: str, call: Call) -> int:
    """Run a call from another box. If a pool's name has led it to the wrong host, pass it on to ``host``."""
    context.sent_by = call.person
    caller.has_terminal = call.has_terminal
    if host.lower() != box.declared_host.lower() and not OwnBoxes(box, own_node(box)).is_this_box(host):
        if not call.may_hop:
            why = f"ssh led to {box.declared_host}, and not to {host}; nothing was run"
            raise SotbusError(why, hint="if that box was renamed, run 'sotbus link' again")
        _become_ssh(SshRoute(call.name, host, host, call.program), call.words, may_hop=False)
    with suppress(ConfigError):  # the command may be the one that repairs the record
        _take_setup_environment(box)
    caller.called_as = call.name
    return _run_here(call.words)


def _take_setup_environment(box: Box) -> None:
    """Find programs and agents' settings as the shell that ran setup did. Often only an interactive one has them."""
    saved = SetupRecord.load(setup_record(os.environ, box.declared_host)).node.get("environ", {})
    folders = f"{saved.get('PATH', '')}:{os.environ.get('PATH', '')}".split(":")
    os.environ["PATH"] = ":".join(dict.fromkeys(filter(None, folders)))
    for kind in harnesses.known():
        for name in saved.keys() & kind.harness.settings_variables:
            os.environ.setdefault(name, saved[name])


def _run_here(words: list[str]) -> int:
    watchdog.stop()
    os.umask(context.umask)
    return main(words, context.box)


def _find_person() -> str:
    """Return the address at which the caller reads answers if that is the person, and otherwise ``""``."""
    if context.sent_by is not None:
        return context.sent_by
    with suppress(SotbusError, OSError):  # a fault of this box must not stop a command for another
        client = context.load_client(notify=lambda _: None)
        if context.is_person(client):
            mailbox = load_own(os.environ, client.box.declared_host).human_inbox.partition("@")[0]
            return f"{mailbox}@{own_node_name(client)}"
    return ""


def build_line(route: SshRoute, words: list[str], *, terminal: bool = False, may_hop: bool = True) -> list[str]:
    """Return the ssh command that runs ``sotbus WORDS`` for the caller on another box. See :func:`ssh_line`."""
    person = _find_person()
    return ssh_line(route, words, terminal=terminal, may_hop=may_hop, person=person, has_terminal=caller.sees_output())


def _become_ssh(route: SshRoute, words: list[str], *, may_hop: bool = True) -> NoReturn:
    # A terminal would merge the two outputs, and change the bytes of a pipe.
    line = build_line(route, words, terminal=all(map(os.isatty, (0, 1, 2))), may_hop=may_hop)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    try:
        os.execvp(line[0], line)
    except OSError as error:
        raise SotbusError(f"cannot run ssh: {error.strerror}", hint="install an OpenSSH client") from error
