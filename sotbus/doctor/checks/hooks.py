"""The check of the hooks through which the sessions of a coding agent take part."""

from __future__ import annotations

import os
from importlib.util import find_spec

from sotbus.doctor.check import Check, NotChecked, fault, ok
from sotbus.doctor.place import Place
from sotbus.hook.plugin_folder import folder_of, installed_program
from sotbus.hook.program import PROGRAMS, Program, reviewed_hooks
from sotbus.hook.tick import last_event
from sotbus.machine.installation import install_hint
from sotbus.setup.agent_plugin import AgentPlugin

SETUP = "run: sotbus setup"


def programs_with_hooks(place: Place) -> list[Program]:
    return [program for program in PROGRAMS.values() if os.path.isdir(folder_of(program.name, place.environ))]


def hooks(place: Place) -> Check:
    """Installed hooks are enabled, up to date and reviewed, and have the plugin and the extra that they need."""
    installed = programs_with_hooks(place)
    if not installed:
        raise NotChecked("no hooks are installed: sotbus setup")
    told = []
    for program in installed:
        found = _fault(program, place)
        if found is not None:
            return found
        last = last_event(place.named_folder, program.name) if place.named_folder else ""
        told.append(f"{program.title}: {last or 'no event yet'}")
    return ok("; ".join(told))


def _fault(program: Program, place: Place) -> Check | None:
    name, again = program.name, f"run: sotbus hooks install {program.name}"
    if not program.is_there():
        return fault(
            f"the hooks of {program.title} are installed, and there is no command '{name}'",
            f"run: sotbus hooks remove {name}",
        )
    plugin = program.installed()
    if plugin is None:
        return fault(f"{program.title} no longer has the hooks", again)
    if not plugin.get("enabled"):
        return fault(f"the hooks are disabled in {program.title}", f"run: {name} plugin, and enable sotbus")
    own = AgentPlugin(program, place.environ)
    path = installed_program(own.folder)
    if path is not None and not os.access(path, os.X_OK):
        return fault(f"the hooks of {program.title} run {path}, which is missing or not executable", SETUP)
    if name not in place.config.plugins:
        return fault(f'"{name}" is missing from plugins in {place.config_path}, and the node needs it', SETUP)
    if name == "codex" and find_spec("mcp") is None:
        return fault(
            "the extra 'mcp' is not installed, so Codex cannot read mail in its sandbox",
            f"{install_hint('mcp')} && sotbus setup",
        )
    if not own.is_current(plugin):
        return fault(f"the plugin of {program.title} is outdated, or belongs to another installation of sotbus", SETUP)
    if name == "codex" and not reviewed_hooks(place.environ):
        return fault("Codex runs no hook that you have not reviewed", "start codex, and review the hooks that it shows")
    return None
