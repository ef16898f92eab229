"""``sotbus link`` and ``sotbus unlink`` (docs/federation.md)."""

from __future__ import annotations

import os
import signal
import stat
import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import fields
from functools import partial

from sotbus.admin.link import ssh
from sotbus.admin.link.inviting import Inviting
from sotbus.admin.link.pairing import Pairing
from sotbus.admin.link.planning import Options
from sotbus.admin.link.pool import open_box
from sotbus.cli import hints, output
from sotbus.cli.context import this_box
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
