"""The check of the hooks that connect coding agents to sotbus."""

from __future__ import annotations

from collections.abc import Iterator

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok
from sotbus.admin.doctor.place import Place
from sotbus.admin.setup.agent_steps import profiles
from sotbus.admin.setup.record import SetupRecord
from sotbus.agents.hook.presence import last_event
from sotbus.config import loader
from sotbus.errors import ConfigError, SotbusError
from sotbus.plugin.harnesses import is_configured
from sotbus.plugin.installer import SETUP, Installer


def programs_with_hooks(place: Place) -> list[Installer]:
    return [agent for agent in place.installers.values() if agent.is_installed() or agent.is_connected()]


def hooks(place: Place) -> Check:
    """Check each coding agent that has sotbus's hooks.

    Its program must be installed, its plugin must be in the config, and its hooks must be intact in every profile
    (settings folder).
    """
    try:
        record = SetupRecord.load(loader.setup_record(place.environ, place.box.declared_host))
    except ConfigError as error:
        return fault(str(error), error.hint)
    installed = programs_with_hooks(place)
    if not installed:
        raise NotChecked("no hooks are installed; run 'sotbus setup'")
    problems = [problem for agent in installed for problem in _problems(place, agent, record)]
    if problems:
        texts, remedies = zip(*problems, strict=True)
        return fault("; ".join(dict.fromkeys(texts)), "; ".join(dict.fromkeys(remedies)))
    folder = place.named_folder
    events = {agent.title: last_event(folder, agent.name) if folder else "" for agent in installed}
    return ok("; ".join(f"{title}: {last or 'no event yet'}" for title, last in events.items()))


def _problems(place: Place, agent: Installer, record: SetupRecord) -> Iterator[tuple[str, str]]:
    """Yield ``(problem, remedy)`` for each fault in an agent's hooks, in any of its profiles (settings folders)."""
    if not agent.is_there():
        text = f"the hooks of {agent.title} are installed, but the command '{agent.program}' was not found"
        yield text, f"run 'sotbus hooks remove {agent.name}'"
        return
    is_sound = True
    for installer in profiles(agent, record):
        try:
            installer.check()
        except SotbusError as error:
            is_sound = False
            yield str(error), error.hint or SETUP
        except OSError as error:
            is_sound = False
            yield f"the plugin of {agent.title} cannot be read: {error}", "fix its permissions"
    if is_sound and not is_configured(agent.name, place.config):
        yield f'"{agent.name}" is missing from plugins in {place.config_path}, and the node needs it', SETUP
