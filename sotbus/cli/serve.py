"""``sotbus serve``: run this box's node, or check whether it could run."""

from __future__ import annotations

import os
from argparse import SUPPRESS
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.client.session.autostart import is_stopped, stop_marker
from sotbus.errors import EX_FAILED, SotbusError
from sotbus.folder.folder import remove_quietly
from sotbus.machine import NO_NODE, system
from sotbus.machine.user_manager import FINAL_STATUS, FINAL_VARIABLE
from sotbus.node.preflight import Severity
from sotbus.node.sockets.node_lock import NodeRunsError
from sotbus.plugin.defaults import DefaultBox
from sotbus.state.log.log import Sink
from sotbus.state.process import Notifier

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.state.config import Setup


GC_OBJECTS = 20_000
"""The garbage collector's threshold: the number of new objects between two collections.

The default, 700, took a fifth of the node's time under load, and found nothing to collect.
"""


def declare_serve(parser: Parser) -> None:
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


def run_serve(given: Namespace) -> int:
    """Run the node until a signal stops it. *Errors*: SotbusError if it cannot start."""
    if not system.may_run_node():
        raise SotbusError(NO_NODE)
    if given.check:
        return _check()
    from sotbus.state.config import read

    warnings: list[SotbusError] = []
    _prepare_start(warnings)
    _prepare_pool(warnings)
    setup = read(os.environ, None)
    for warning in warnings:
        output.report(warning, "warning: ")
    if given.detached is None:
        try:
            return _serve(setup, Sink(given.log) if given.log else None, given.log_level, Notifier(os.environ))
        except NodeRunsError as error:
            if FINAL_VARIABLE not in os.environ:
                raise
            output.report(error)
            return FINAL_STATUS
    from sotbus.node.detached import RotatingLog, StartLock
    from sotbus.node.keeper import Keeper

    keeper = Keeper(_record_path(), os.path.dirname(given.detached))
    lock, status = StartLock(keeper.start), EX_FAILED
    try:
        status = _serve(setup, RotatingLog(given.detached), given.log_level, lock)
    finally:
        if status:
            lock.note_failure()
        else:
            keeper.dismiss()
    return status


def _record_path() -> str:
    from sotbus.config.loader import setup_record

    return setup_record(os.environ, DefaultBox.here(os.environ).declared_host)


def _prepare_start(warnings: list[SotbusError]) -> None:
    """Load the saved variables, unless the node is started from a shell. A unit's start also ends a ``node stop``."""
    from sotbus.node.launch import FINGERPRINT
    from sotbus.state.environment import load_saved

    if FINAL_VARIABLE in os.environ:
        remove_quietly(stop_marker(_record_path()))
    if FINGERPRINT in os.environ or "NOTIFY_SOCKET" in os.environ:
        try:
            load_saved(_record_path())
        except SotbusError as error:
            warnings.append(error)


def _final(status: int) -> int:
    """Return the exit status that keeps the unit from restarting the node, or ``status`` if there is no such unit."""
    return FINAL_STATUS if FINAL_VARIABLE in os.environ else status


def _prepare_pool(warnings: list[SotbusError]) -> None:
    from sotbus.config.loader import config_folder
    from sotbus.config.pool import card_path

    box = DefaultBox.here(os.environ)
    if os.path.lexists(card_path(config_folder(os.environ), box.declared_host)):
        from sotbus.admin.link.pool import prepare_start

        try:
            prepare_start(box)
        except (SotbusError, OSError, ValueError) as error:
            warnings.append(SotbusError(f"cannot update this host's entry in the login pool: {error}"))


def _serve(setup: Setup, sink: Sink | None, level: str, notifier: Notifier) -> int:
    import gc

    import trio

    from sotbus.node.node import Node
    from sotbus.plugin.pinned_code import pin_code
    from sotbus.state.log.formatter import RepeatLimiter
    from sotbus.state.log.log import EventLog, causes
    from sotbus.state.process import limit_arenas

    pin_code()
    limit_arenas()
    system.allow_open_files()  # each client and link needs a descriptor
    with EventLog(sink, level=level, repeats=RepeatLimiter()) as log:
        node = Node(setup, log, notifier)
        gc.freeze()  # the objects created so far live until exit, so do not scan them
        gc.set_threshold(GC_OBJECTS)
        try:
            trio.run(node.run)
        except BaseExceptionGroup as group:
            refused, others = group.split(SotbusError)
            if others is not None:
                log.exception("ended by an error", others)
            for error in causes(refused) if refused is not None else ():
                output.report(error)
            return _final(EX_FAILED) if group.subgroup(NodeRunsError) else EX_FAILED
    # "sotbus node stop" sends a signal if it cannot reach systemd.
    return _final(0) if node.is_retired or (FINAL_VARIABLE in os.environ and is_stopped(_record_path())) else 0


def _check() -> int:
    """Print a line for each precondition of starting the node, without writing files or listening."""
    from sotbus.node.preflight import check

    status = 0
    for line in check(os.environ, None):
        if line.level == Severity.FAULT:
            status = EX_FAILED
        level = f"{line.level}: " if line.level else ""
        output.out(f"{line.name:<10} {level}{output.shown(line.text)}")
        if line.hint:
            output.out(f"{'':<10} hint: {output.shown(line.hint)}")
    output.flush()
    return status
