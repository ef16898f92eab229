"""``sotbus link`` and ``sotbus unlink`` (docs/federation.md)."""

from __future__ import annotations

import signal
import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import fields

from sotbus.cli import output
from sotbus.cli.context import this_box
from sotbus.cli.watchdog import watchdog
from sotbus.config.schema import await_plugins
from sotbus.errors import SotbusError, UsageError
from sotbus.link import ssh
from sotbus.link.config_edit import DEFAULT
from sotbus.link.pairing import Pairing
from sotbus.link.planning import Options
from sotbus.link.pool import open_box
from sotbus.machine.installation import installed_plugins

NOT_FOR = {
    "invite": ("peer", "roaming", "remote_command", "replace", "nickname", "allow", "view", "via", "inbox"),
    "accept": ("roaming", "remote_command", "via", "inbox"),
    "peer": ("inbox",),
}
"""The options that cannot be combined with ``--invite``, ``--accept`` and ``--peer``."""


def run_link(given: Namespace) -> int:
    for form, names in NOT_FOR.items():
        for name in names if getattr(given, form) else ():
            if getattr(given, name) is not None:
                raise UsageError(f"sotbus link: --{name.replace('_', '-')} cannot be combined with --{form}")
    if given.via not in (None, DEFAULT) and (given.address or given.port):
        raise UsageError(f"sotbus link: --address and --port cannot be combined with --via {given.via}")
    # The user writes a plugin's table before the link enables the plugin. The far end is told which one only later.
    await_plugins(installed_plugins() if given.stdio else filter(None, [given.via]))
    if given.stdio:
        _prepare()
        ssh.serve(this_box())
        return 0
    options = Options(
        **{field.name: value for field in fields(Options) if (value := getattr(given, field.name)) is not None}
    )
    with _pairing(given) as pairing:
        if given.invite:
            pairing.invite(options)
        elif given.accept is not None:
            pairing.accept(" ".join(given.accept), options)
        else:
            pairing.link(given.destination, given.remote_command or "", options)
    return 0


def run_unlink(given: Namespace) -> int:
    with _pairing(given) as pairing:
        pairing.unlink(given.node, "" if given.local else given.ssh, given.remote_command or "")
    return 0


def _prepare() -> None:
    watchdog.stop()  # ssh and the user may take long
    for number in (signal.SIGTERM, signal.SIGHUP):  # exit through the code that undoes the changes
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda received, _: sys.exit(128 + received))


@contextmanager
def _pairing(given: Namespace) -> Iterator[Pairing]:
    def confirm() -> None:
        if not given.yes and output.prompt("Continue? [y/N] ", given.subcommand) not in ("y", "yes"):
            raise SotbusError("Nothing was changed.")

    _prepare()
    with ExitStack() as stack, closing(open_box(this_box())) as local:
        yield Pairing(local, stack, lambda line: output.answer(output.shown(line)), confirm)
