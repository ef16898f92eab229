"""``sotbus link`` and ``sotbus unlink`` (docs/federation.md)."""

from __future__ import annotations

import os
import signal
import stat
import sys
from argparse import SUPPRESS, BooleanOptionalAction, Namespace
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import fields
from functools import partial

from sotbus.admin.link import endpoints, ssh
from sotbus.admin.link.inviting import Inviting
from sotbus.admin.link.pairing import Pairing
from sotbus.admin.link.planning import Options
from sotbus.admin.link.pool import open_box
from sotbus.cli import arguments, hints, output
from sotbus.cli.context import this_box
from sotbus.cli.parser import Parser
from sotbus.cli.watchdog import watchdog
from sotbus.config.config_edit import DEFAULT
from sotbus.config.schema import await_plugins
from sotbus.errors import SotbusError, UsageError
from sotbus.machine.installation import installed_plugins

NOT_FOR = {
    "invite": ("peer", "remote_command", "replace", "nickname", "allow", "view", "inbox", "all_boxes"),
    "accept_file": ("remote_command", "via", "inbox", "replace", "nickname"),
    "accept": ("remote_command", "via", "inbox"),
    "peer": ("inbox",),
}
"""The options that cannot be combined with each of these."""

ALL_BOXES_QUESTION = "Link all your boxes with all of theirs? Then answer 'all'; 'y' keeps to this plan."
"""Part of the one confirmation, because a script that types a single ``y`` would hang at a second prompt."""


def declare_link(parser: Parser) -> None:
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
    parser.add("--nickname", "a short name for the other node", metavar="NAME", type=arguments.peer_value("nickname"))
    parser.add(
        "--allow",
        "grant the other node only these rights, such as send,reply",
        metavar="RIGHTS",
        type=lambda text: arguments.peer_value("allow")(text) or (),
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


def _add_remote(parser: Parser) -> None:
    parser.flag("--yes", "do not ask for confirmation")
    parser.add(
        "--remote-command", "the command that runs sotbus on the other box (default: detected)", metavar="COMMAND"
    )


@arguments.checked
def _port(text: str) -> int:
    if not (text.isascii() and text.isdecimal() and 0 < int(text) < 1 << 16):
        raise ValueError(f"{text!r} is not a valid port; expected 1 to 65535")
    return int(text)


@arguments.checked
def _host(text: str) -> str:
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if not endpoints.can_dial(endpoints.join(host, 1)) or (":" in host and not endpoints.is_ip(host)):
        raise ValueError(f"{text!r} is not a host name or an IP address; give the port with --port")
    return host


def _read_link(parser: Parser, words: list[str]) -> Namespace:
    if set(words) - {"--yes"} == {"--inbox"}:
        hint = "run 'sotbus link HOST --inbox' for each of your other boxes, also if it is linked already"
        raise UsageError("sotbus link: --inbox needs the other box", hint=hint)
    return parser.parse_intermixed(words)


def run_link(given: Namespace) -> int:
    if given.invite and given.roaming:
        hint = "a laptop invites with --no-listen, or the others accept it with --roaming"
        raise UsageError("sotbus link: --roaming cannot be combined with --invite", hint=hint)
    for form, names in NOT_FOR.items():
        for name in names if getattr(given, form) else ():
            if getattr(given, name) is not None:
                raise UsageError(f"sotbus link: --{name} cannot be combined with --{form}".replace("_", "-"))
    if given.all_boxes and given.destination and not given.peer:
        hint = "add --peer if that is another person's hub; your own boxes need neither option"
        raise UsageError("sotbus link: --all-boxes is for links with other people", hint=hint)
    if given.via not in (None, DEFAULT) and (given.address or given.port):
        raise UsageError(f"sotbus link: --address and --port cannot be combined with --via {given.via}")
    # The user writes a plugin's table before the link enables the plugin. The far end is told which one only later,
    # as is a box that accepts an invitation.
    may_use_any = given.stdio or given.accept or given.accept_file
    await_plugins(installed_plugins() if may_use_any else filter(None, [given.via]))
    if given.stdio:
        _prepare()
        ssh.serve(this_box())
        return 0
    options = Options(
        **{field.name: value for field in fields(Options) if (value := getattr(given, field.name)) is not None}
    )
    if given.destination is not None:
        try:
            with _pairing(given) as pairing:
                pairing.link(given.destination, given.remote_command or "", options)
        except SotbusError as error:
            error.hint = hints.find("link", [given.destination], hints.UNKNOWN_NAMES) or error.hint
            raise
        return 0
    _prepare()
    with closing(open_box(this_box())) as local:
        inviting = Inviting(local, _say_and_echo if given.invite else _say, partial(_confirm, given))
        if given.invite:
            inviting.invite(options)
        elif given.accept is not None:
            inviting.accept(" ".join(given.accept), options)
        else:
            inviting.accept_file(given.accept_file, options)
    return 0


def declare_unlink(parser: Parser) -> None:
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


def run_unlink(given: Namespace) -> int:
    with _pairing(given) as pairing:
        remedy = pairing.unlink(given.node, "" if given.local else given.ssh, given.remote_command or "")
    if remedy:
        _say(remedy)
    return 0


def _prepare() -> None:
    watchdog.stop()  # ssh and the user may take long
    for number in (signal.SIGTERM, signal.SIGHUP):  # exit through the code that undoes the changes
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda received, _: sys.exit(128 + received))


@contextmanager
def _pairing(given: Namespace) -> Iterator[Pairing]:
    _prepare()
    with ExitStack() as stack, closing(open_box(this_box())) as local:
        yield Pairing(local, stack, _say, partial(_confirm, given))


def _say(line: str) -> None:
    output.answer(output.shown(line))


def _say_and_echo(line: str) -> None:
    """Print a line, and if it goes to a file, also show it on the terminal."""
    _say(line)
    with suppress(OSError):
        if os.isatty(2) and stat.S_ISREG(os.fstat(1).st_mode):
            output.err(output.shown(line), wrap=False)


def _confirm(given: Namespace, offers_all_boxes: bool) -> bool:
    if given.yes:
        return False
    question = f"{ALL_BOXES_QUESTION}\n" if offers_all_boxes else ""
    answer = output.prompt(f"{question}Continue? [y/N] ", given.subcommand)
    if offers_all_boxes and answer in ("a", "all"):
        return True
    if answer not in ("y", "yes"):
        raise SotbusError("Nothing was changed.")
    return False
