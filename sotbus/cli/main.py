"""Run one command: parse the line, import the command's module, call it, and report its error."""

from __future__ import annotations

import gc
import os
import sys
from typing import TYPE_CHECKING

from sotbus.cli import commands, context
from sotbus.cli.message_text import check_first_word
from sotbus.cli.piped_input import check_no_input
from sotbus.cli.watchdog import interrupts, watchdog
from sotbus.errors import FolderError, InboxBusy, SotbusError
from sotbus.machine import system

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Sequence

    from sotbus.machine.box import Box

UNBOUNDED = ("serve", "bridge", "hook", "mcp")
"""Commands that run without the watchdog, the thread that exits the process if a file system hangs.

They run indefinitely or have their own deadline. ``watch`` is not listed, because it stops the watchdog itself.
"""

BRIEF = ("send", "poll", "hook")
"""Modules whose commands are so short that they run without the garbage collector.

Such a command enables the collector before a long wait.
"""

WITH_TEXT = ("send", "ask", "reply", "ack", "status", "human", "spawn", "on")
"""Commands whose arguments may hold a private text. They erase them from ``ps``."""

LOCK_WAITS = {"send": "inbox_lock_wait_s", **dict.fromkeys(("poll", "unread", "inbox"), "inbox_read_wait_s")}
"""The setting that limits each command's wait for a lock. Other commands use the registry's ``lock_wait_s``."""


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
        given = commands.parse(words)
        name, as_json, is_script = given.subcommand, getattr(given, "json", False), given.script
        if argv is None and name in WITH_TEXT:
            system.hide_arguments(words[1:])
        return _run(given, box, as_json=as_json)
    except (SotbusError, OSError) as error:
        status = _failed(name, error, as_json=as_json, is_script=is_script)
        return 0 if name == "hook" else status  # Claude Code treats a hook's exit status 2 as a refusal
    except SystemExit as stop:  # raised by argparse after printing help
        return stop.code if isinstance(stop.code, int) else 0
    except KeyboardInterrupt:
        return 130
    finally:
        interrupts.end()


def _run(given: Namespace, box: Box | None, *, as_json: bool) -> int:
    """Import and run the parsed command, and return its exit status.

    Most commands run under the watchdog, which exits the process if a file system hangs. The value of ``--config`` is
    exported as ``$SOTBUS_CONFIG`` meanwhile, so that child processes use it too. A command that manages the node
    ignores the ``$SOT_SOCKET`` that sot-comm's daemon sets in its rows.
    """
    name, before = (
        given.subcommand,
        {variable: os.environ.get(variable) for variable in ("SOTBUS_CONFIG", "SOT_SOCKET")},
    )
    if name not in UNBOUNDED:
        from sotbus.cli import output

        watchdog.on_timeout = output.json_error if as_json else None
        watchdog.start(LOCK_WAITS.get(name, "lock_wait_s"))
    try:
        context.box, context.is_script = box, given.script
        if given.config and name != "config":  # "config" reads the option itself, to show how the file was found
            os.environ["SOTBUS_CONFIG"] = os.path.abspath(given.config)
        if before["SOT_SOCKET"] and _manages_node(name) and _is_served_by_sotd(before["SOT_SOCKET"]):
            del os.environ["SOT_SOCKET"]
        if name == "doctor":
            from sotbus.cli import sandbox

            sandbox.refuse_diagnosis()
        check_first_word(given)
        check_no_input(given)
        run = getattr(__import__(f"sotbus.cli.{given.module}", fromlist=["run"]), f"run_{name}")
        if given.module not in BRIEF:
            gc.enable()
        status: int = run(given)
        if sys.stdout is not None:
            sys.stdout.flush()
        return status
    finally:
        watchdog.stop()
        context.box, context.is_script = None, False
        for variable, value in before.items():
            if value is None:
                os.environ.pop(variable, None)
            else:
                os.environ[variable] = value


def _manages_node(name: str) -> bool:
    group: str = commands.COMMANDS[name].group
    return group == commands.ADMINISTRATION


def _is_served_by_sotd(endpoint: str) -> bool:
    """Check whether sot-comm's daemon has this socket, and not a node that has taken its place."""
    from sotbus.client.node import is_sotd_socket
    from sotbus.machine.runtime_folder import lock_path

    path = endpoint.removeprefix("unix:")
    return is_sotd_socket(path) and os.path.exists(path) and not os.path.exists(lock_path(path))


def _failed(name: str, error: SotbusError | OSError, *, as_json: bool, is_script: bool) -> int:
    """Print the error that ended a command, and return the exit status. A broken pipe is not reported."""
    from sotbus.cli import output, sandbox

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
