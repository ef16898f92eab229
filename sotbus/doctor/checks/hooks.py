"""The check of the hooks through which the sessions of a coding agent take part."""

from __future__ import annotations

from sotbus.doctor.check import Check, NotChecked, fault, ok
from sotbus.doctor.place import Place
from sotbus.errors import SotbusError
from sotbus.hook.tick import last_event
from sotbus.plugin.harnesses import is_configured
from sotbus.plugin.installer import SETUP, Installer


def programs_with_hooks(place: Place) -> list[Installer]:
    return [installer for installer in place.installers.values() if installer.is_installed()]


def hooks(place: Place) -> Check:
    """Installed hooks have their agent and their plugin, and pass their installer's own check."""
    installed = programs_with_hooks(place)
    if not installed:
        raise NotChecked("no hooks are installed; run 'sotbus setup'")
    told = []
    for installer in installed:
        name = installer.name
        if not installer.is_there():
            text = f"the hooks of {installer.title} are installed, but the command '{installer.program}' was not found"
            return fault(text, f"run 'sotbus hooks remove {name}'")
        try:
            installer.check()
        except SotbusError as error:
            return fault(str(error), error.hint or SETUP)
        except OSError as error:
            return fault(f"the plugin of {installer.title} cannot be read: {error}", "fix its permissions")
        if not is_configured(name, place.config):
            return fault(f'"{name}" is missing from plugins in {place.config_path}, and the node needs it', SETUP)
        last = last_event(place.named_folder, name) if place.named_folder else ""
        told.append(f"{installer.title}: {last or 'no event yet'}")
    return ok("; ".join(told))
