"""``sotbus hooks``: installing, removing and inspecting the hooks that connect a coding agent to sotbus."""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Iterable, Mapping

from sotbus.admin.setup import agent_steps, libraries, mcp_steps
from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.agents.hook.presence import last_event
from sotbus.cli import arguments, output
from sotbus.cli.context import open_client, this_box
from sotbus.cli.parser import Parser
from sotbus.cli.setup import AGAIN, apply
from sotbus.cli.watchdog import watchdog
from sotbus.config import loader
from sotbus.config.loader import AGENT_PLUGINS
from sotbus.errors import EX_FAILED, SotbusError, UsageError
from sotbus.machine.text import quoted
from sotbus.plugin.harnesses import installers
from sotbus.plugin.installer import Installer


def declare_hooks(parser: Parser) -> None:
    parser.describe(
        "Manage the hooks that make an agent's sessions join and leave automatically, and read waiting mail before "
        "they end a turn. 'sotbus setup' installs them too, and also starts the node, which is needed to wake idle "
        "sessions.",
        "  sotbus hooks install claude\n"
        "  sotbus hooks status\n"
        "  sotbus hooks remove claude\n\n"
        "exit status: 0 success, 1 failure, 2 usage error",
    )
    parser.add("action", "the action", choices=("install", "status", "remove"))
    parser.add(
        "harness",
        "the agent; 'status' shows all agents by default",
        nargs="?",
        choices=arguments.AgentNames(AGENT_PLUGINS),
    )
    parser.flag("--yes", "do not ask for confirmation")


def run_hooks(given: Namespace) -> int:
    plan = SetupPlan()
    if given.action == "install":
        libraries.install(plan)
    known = known_installers()
    watchdog.pause()  # the agent's program and the user may take long
    if given.harness is None:
        if given.action == "status":
            return _status(known.values())
        raise UsageError(
            f"sotbus hooks {given.action}: an agent name is required",
            hint=f"sotbus hooks {given.action} {'|'.join(known)}",
        )
    installer = chosen(known, given.harness)
    if given.action == "status":
        return _status([installer])
    return _install(plan, installer, sure=given.yes) if given.action == "install" else _remove(installer)


def known_installers() -> dict[str, Installer]:
    """Return the hook installer of each bundled or configured agent program, by name.

    An invalid config only causes a warning, so that hooks can still be removed.
    """
    try:
        open_client()
    except SotbusError as error:
        output.err(f"warning: only the bundled agents are available: {output.shown(str(error))}")
    return installers(os.environ)


def chosen(known: Mapping[str, Installer], name: str) -> Installer:
    """Return the installer for an agent's name. *Errors*: UsageError if it is unknown."""
    if name not in known:
        hint = f"choose from {', '.join(known)}, or add its plugin to 'extra_plugins' in the config"
        raise UsageError(f"unknown agent {quoted(name)}", hint=hint)
    return known[name]


def _install(plan: SetupPlan, installer: Installer, *, sure: bool) -> int:
    """Install an agent's hooks in each of its profiles (settings folders).

    The changes are shown first. The user is asked to confirm them, unless ``sure`` is true.

    *Errors*: SotbusError.
    """
    title = installer.title
    if not installer.is_there():
        raise SotbusError(
            f"command '{installer.program}' not found; nothing was installed",
            hint=agent_steps.editor_advice(installer) or f"install {title}, or put it on the PATH",
        )
    if obstacle := installer.obstacle():
        manual = installer.manual_settings()
        if manual is None:
            raise SotbusError(f"nothing was installed, because {obstacle}", hint=f"upgrade {title}")
        output.err(f"{title} {installer.version()} does not support plugins. Add this to {manual[0]}:")
        output.out(manual[1])
        return EX_FAILED
    mcp_steps.choose(plan, [installer])
    for profile in agent_steps.profiles(installer, _record()):
        agent_steps.connect(plan, profile)
    changes = [line for step in plan.steps for line in (step.description, *step.details)]
    output.out(f"For {title}:")
    for line in (*changes, *(f"  {command}" for command in installer.commands())):
        output.out(f"  {output.shown(line)}")
    output.flush()
    if not sure and output.prompt("Install it? [y/N] ", "hooks install") not in ("y", "yes"):
        output.out("Nothing was installed.")
        return EX_FAILED
    if apply(plan):
        raise SotbusError(f"the hooks were not installed in every profile of {title}", hint=AGAIN)
    output.out(f"Installed. New {title} sessions will join automatically.")
    output.out("To have idle sessions woken, also run 'sotbus setup', which configures and starts the node.")
    for note in dict.fromkeys(plan.notes):
        output.out(output.shown(note))
    return 0


def _remove(installer: Installer) -> int:
    """Remove an agent's hooks from each of its profiles (settings folders). *Errors*: SotbusError."""
    plan = SetupPlan()
    agent_steps.disconnect(plan, _record(), installer)
    if not plan.steps and not installer.remove():  # some installers have no settings folder
        output.out(f"The hooks are not installed in {installer.title}.")
        return 0
    if apply(plan):
        raise SotbusError(f"the hooks were not removed from every profile of {installer.title}", hint=AGAIN)
    output.out(f"Removed from {installer.title}. Running sessions keep their hooks until they exit.")
    return 0


def _record() -> SetupRecord:
    """Load the file that lists the changes that ``sotbus setup`` has made on this box. *Errors*: ConfigError."""
    return SetupRecord.load(loader.setup_record(os.environ, this_box().declared_host))


def _status(agents: Iterable[Installer]) -> int:
    """Print each agent's version, whether its hooks are installed and allowed, and its last hook event."""
    folder = open_client().folder
    watchdog.pause()
    record = _record()
    for agent in agents:
        profiles = agent_steps.profiles(agent, record)
        for installer in profiles:
            output.out(
                f"{agent.title} ({output.shown(installer.profile_folder)}):" if profiles[1:] else f"{agent.title}:"
            )
            for what, found in {**_facts(installer), "last event": last_event(folder, agent.name) or "none"}.items():
                output.out(f"  {what:<11} {output.shown(found)}")
    return 0


def _facts(installer: Installer) -> Mapping[str, str]:
    if not installer.is_there():
        return {"version": f"command '{installer.program}' not found"}
    facts = {"version": "unknown"}
    try:
        facts["version"] = installer.version() or "unknown"
        return {**facts, **installer.status()}
    except (SotbusError, OSError) as error:
        return {**facts, "hooks": str(error)}
