"""Run one command: import its module, parse its arguments, call it, and report its error."""

from __future__ import annotations

import gc
import os
import sys
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from sotbus.cli import commands, context, output
from sotbus.cli.commands import Command, Group
from sotbus.cli.message_text import check_first_word
from sotbus.cli.watchdog import interrupts, watchdog
from sotbus.errors import FolderError, InboxBusy, SotbusError
from sotbus.machine import system

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator, Sequence

    from sotbus.machine.box import Box


def main(argv: Sequence[str] | None = None, box: Box | None = None) -> int:
    """Run one command, and return its exit status.

    :param argv: the arguments, without the program's name; by default those of this process.
    :param box: this machine; detected by default. Tests pass one to simulate an unusual mount.
    """
    context.umask = os.umask(0o077)
    words = list(sys.argv[1:] if argv is None else argv)
    name, is_script = "", False
    # A guess before parsing, which selects the format of usage errors.
    as_json = "--json" in words[: words.index("--") if "--" in words else None]
    try:
        selected = commands.select(words)
        command = selected.command
        name = command.name
        if argv is None and command.has_text:
            system.hide_arguments(words[1:])  # before the import, which may be slow
        with _watched(command):
            watchdog.on_timeout = output.json_error if as_json else None
            given = commands.read_arguments(selected)
            is_script = given.script
            as_json = getattr(given, "json", False)
            watchdog.on_timeout = output.json_error if as_json else None
            return _run(command, given, box)
    except (SotbusError, OSError) as error:
        status = _failed(name, error, as_json=as_json, is_script=is_script)
        return 0 if name == "hook" else status  # Claude Code treats a hook's exit status 2 as a refusal
    except SystemExit as stop:  # raised by argparse after printing help
        return stop.code if isinstance(stop.code, int) else 0
    except KeyboardInterrupt:
        return 130
    finally:
        interrupts.end()


@contextmanager
def _watched(command: Command) -> Iterator[None]:
    """Exit the process if a file system hangs in this block. That includes the one from which the code is imported."""
    if command.has_watchdog:
        watchdog.start(command.lock_wait)
    try:
        yield
    finally:
        watchdog.stop()


def _run(command: Command, given: Namespace, box: Box | None) -> int:
    """Run the parsed command, and return its exit status.

    The value of ``--config`` is exported as ``$SOTBUS_CONFIG`` meanwhile, so that child processes use it too. A command
    that manages the node ignores the ``$SOT_SOCKET`` that sot-comm's daemon sets in its rows.
    """
    before = {variable: os.environ.get(variable) for variable in ("SOTBUS_CONFIG", "SOT_SOCKET")}
    try:
        context.box, context.is_script = box, given.script
        if given.config and command.name != "config":  # which reads the option itself, to show how it found the file
            os.environ["SOTBUS_CONFIG"] = os.path.abspath(given.config)
        manages_node = command.group is Group.ADMINISTRATION
        if before["SOT_SOCKET"] and manages_node and _is_served_by_sotd(before["SOT_SOCKET"]):
            del os.environ["SOT_SOCKET"]
        check_first_word(given)
        if command.has_text:
            from sotbus.cli.piped_input import check_no_input

            check_no_input(given)
        run = getattr(import_module(f"sotbus.cli.{given.module}"), f"run_{command.name}")
        if not command.is_brief or given.module != command.module:  # a message to many has its own module
            gc.enable()
        status: int = run(given)
        if sys.stdout is not None:
            sys.stdout.flush()
        return status
    finally:
        context.box, context.is_script = None, False
        for variable, value in before.items():
            if value is None:
                os.environ.pop(variable, None)
            else:
                os.environ[variable] = value


def _is_served_by_sotd(endpoint: str) -> bool:
    """Check whether sot-comm's daemon has this socket, and not a node that has taken its place."""
    from sotbus.client.node import is_sotd_socket
    from sotbus.machine.runtime_folder import lock_path

    path = endpoint.removeprefix("unix:")
    return is_sotd_socket(path) and os.path.exists(path) and not os.path.exists(lock_path(path))


def _failed(name: str, error: SotbusError | OSError, *, as_json: bool, is_script: bool) -> int:
    """Print the error that ended a command, and return the exit status. A broken pipe is not reported."""
    from sotbus.cli import sandbox

    shown = (
        error if isinstance(error, SotbusError) else FolderError(f"sotbus {name}: {output.describe_os_error(error)}")
    )
    if isinstance(error, InboxBusy):
        shown = error.for_scripts() if is_script else error
        shown.hint = f"run 'sotbus {name}' again"
    if not isinstance(error, BrokenPipeError):
        output.report(sandbox.explained(shown, error, is_script=is_script))
        if as_json:
            output.json_error(shown)
    if isinstance(error, OSError):
        output.silence()
    return shown.exit_status
