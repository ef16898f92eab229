"""The check of the hooks through which the sessions of a coding agent take part."""

from __future__ import annotations

from sotbus.config import loader
from sotbus.doctor.check import Check, NotChecked, fault, ok
from sotbus.doctor.place import Place
from sotbus.errors import ConfigError, SotbusError
from sotbus.hook.tick import last_event
from sotbus.plugin.harnesses import is_configured
from sotbus.plugin.installer import SETUP, Installer
from sotbus.setup.agent_steps import profiles
from sotbus.setup.record import Record


def programs_with_hooks(place: Place) -> list[Installer]:
    return [agent for agent in place.installers.values() if agent.is_installed() or agent.is_connected()]


def hooks(place: Place) -> Check:
    """Installed hooks have their agent and their plugin, and pass their installer's own check in every profile."""
    try:
        record = Record.load(loader.setup_record(place.environ, place.box.declared_host))
    except ConfigError as error:
        return fault(str(error), error.hint)
    installed = programs_with_hooks(place)
    if not installed:
        raise NotChecked("no hooks are installed; run 'sotbus setup'")
    told = []
    for agent in installed:
        name = agent.name
        if not agent.is_there():
            text = f"the hooks of {agent.title} are installed, but the command '{agent.program}' was not found"
            return fault(text, f"run 'sotbus hooks remove {name}'")
        try:
            for installer in profiles(agent, record):
                installer.check()
        except SotbusError as error:
            return fault(str(error), error.hint or SETUP)
        except OSError as error:
            return fault(f"the plugin of {agent.title} cannot be read: {error}", "fix its permissions")
        if not is_configured(name, place.config):
            return fault(f'"{name}" is missing from plugins in {place.config_path}, and the node needs it', SETUP)
        last = last_event(place.named_folder, name) if place.named_folder else ""
        told.append(f"{agent.title}: {last or 'no event yet'}")
    return ok("; ".join(told))
