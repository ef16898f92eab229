"""``sotbus hooks``: let the sessions of a coding agent take part by themselves."""

from __future__ import annotations

import json
import os
from argparse import Namespace
from importlib.util import find_spec

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.watchdog import watchdog
from sotbus.errors import EX_FAILED, SotbusError, UsageError
from sotbus.hook.program import CODEX_REVIEW, PROGRAMS, Program, reviewed_hooks
from sotbus.hook.tick import last_event
from sotbus.setup.agent_plugin import AgentPlugin


def run_hooks(given: Namespace) -> int:
    if given.action == "status":
        return _status([PROGRAMS[given.harness]] if given.harness else list(PROGRAMS.values()))
    if given.harness is None:
        raise UsageError(
            f"sotbus hooks {given.action}: for which program?", hint=f"sotbus hooks {given.action} {'|'.join(PROGRAMS)}"
        )
    program = PROGRAMS[given.harness]
    watchdog.pause()  # the program takes its own time, and so does the person
    return _install(program, sure=given.yes) if given.action == "install" else _remove(program)


def _install(program: Program, *, sure: bool) -> int:
    """*Errors*: SotbusError."""
    if not program.is_there():
        raise SotbusError(
            f"there is no command '{program.name}'; nothing was installed",
            hint=f"install {program.title}, or put it on the PATH",
        )
    plugin = AgentPlugin(program, os.environ)
    if not program.takes_plugins():
        output.err(f"{program.title} {program.version()} has no plugins. Put this into {program.hooks_file} yourself:")
        output.out(json.dumps(plugin.hooks, indent=2))
        return EX_FAILED
    output.out(f"{program.title} will run these commands, and have a skill that says how to write to others:")
    for own, several in plugin.hooks["hooks"].items():
        for one in several:
            output.out(f"  {own:<18}  {one['hooks'][0]['command']}")
    if find_spec("mcp") is not None:
        output.out("It will also start 'sotbus mcp', so that its agent has tools for mail.")
    output.out(f"The plugin is in {output.shown(plugin.folder)}.")
    output.flush()
    if not sure and output.prompt("Install it? [y/N] ", "hooks install") not in ("y", "yes"):
        output.out("Nothing was installed.")
        return EX_FAILED
    plugin.install()
    output.out(f"Installed. Each session of {program.title} that starts from now on joins by itself.")
    if program.name == "codex":
        output.out(CODEX_REVIEW)
    return 0


def _remove(program: Program) -> int:
    """*Errors*: SotbusError."""
    if not AgentPlugin(program, os.environ).remove():
        output.out(f"The hooks are not installed in {program.title}.")
        return 0
    output.out(f"Removed from {program.title}. Sessions that run now keep their hooks until they end.")
    return 0


def _status(programs: list[Program]) -> int:
    """For each program: its version, whether the hooks are installed and allowed, and the last event."""
    folder = open_client().folder
    watchdog.pause()
    for program in programs:
        output.out(f"{program.title}:")
        for what, found in _facts(program, last_event(folder, program.name)).items():
            output.out(f"  {what:<11} {output.shown(found)}")
    return 0


def _facts(program: Program, last: str) -> dict[str, str]:
    if not program.is_there():
        return {"version": f"there is no command '{program.name}'", "last event": last or "none"}
    try:
        plugin = program.installed() if program.takes_plugins() else None
    except SotbusError as error:
        return {"version": program.version(), "hooks": str(error), "last event": last or "none"}
    found = {"version": program.version() or "unknown"}
    if plugin is None:
        found["hooks"] = f"not installed: sotbus hooks install {program.name}"
    else:
        found["hooks"] = "installed" if plugin.get("enabled") else "installed, and disabled by the person"
        if program.name == "codex":
            number = reviewed_hooks(os.environ)
            found["reviewed"] = f"{number} hooks" if number else "no; codex asks for it at its next start"
    return {**found, "last event": last or "none"}
