"""The steps of setup that concern the coding agents: plugins, permission rules, and the command on their PATH."""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from sotbus.admin.setup import mcp_steps
from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.config import documents
from sotbus.errors import SotbusError
from sotbus.machine import installation
from sotbus.plugin.harnesses import installers
from sotbus.plugin.installer import Installer, Rules


def find_agents(plan: SetupPlan) -> list[Installer]:
    """Return the installers of the agents that are on this machine and can be connected."""
    known, usable = installers(os.environ).values(), []
    found = [installer for installer in known if installer.is_there()]
    advice = [editor_advice(installer) for installer in known if installer not in found]
    plan.notes += filter(None, advice)
    if not found and not any(advice):
        programs = ", ".join(installer.program for installer in known)
        plan.notes.append(f"No agent ({programs}) is on the PATH. Install one, then run setup again.")
    for installer in found:
        try:
            obstacle = installer.obstacle()
        except SotbusError as error:
            obstacle = str(error)
        if obstacle:
            plan.notes.append(f"{installer.title} was skipped, because {obstacle}. Upgrade it, then run setup again.")
        else:
            usable.append(installer)
    return usable


def editor_advice(installer: Installer) -> str:
    """Say how to connect an agent that is not on the PATH, if an editor's extension has it. Otherwise return ``""``."""
    program = installer.editor_program()
    if not program:
        return ""
    command = f'PATH="$PATH":{shlex.quote(os.path.dirname(program))} sotbus setup'
    return f"{installer.title} is only in an editor's extension. To connect it, run once: {command}"


def profiles(installer: Installer, record: SetupRecord) -> Sequence[Installer]:
    """Return an installer for each of an agent's profiles (settings folders) that should be connected to sotbus.

    This includes profiles that are known only from the record of an earlier setup.
    """
    recorded = installers(record.node["environ"]).get(installer.name) if record.node else None
    ending = f"/{installer.PROFILE_FILE}"
    of_rules = [path.removesuffix(ending) for path in record.rules.get(installer.name, ()) if path.endswith(ending)]
    installer.consider_profiles([*of_rules, *([recorded.profile_folder] if recorded else [])])
    return installer.all_profiles()


def install(plan: SetupPlan, record: SetupRecord, agents: Sequence[Installer]) -> None:
    _link_command(plan, record)
    if not all(agent.mcp_command or agent.is_shell_only for agent in agents):
        hint = installation.install_hint("mcp")
        plan.notes.append(f"The MCP tools are not installed. Install them, then run setup again: {hint}")
    for agent in agents:
        for installer in profiles(agent, record):
            group = connect(plan, installer)
            if record.permissions and (rules := installer.rules()):
                what = f"allow without a permission prompt, in {rules.path}:"
                plan.add(agent.name, what, partial(_set_rules, record, installer, rules), rules.summary, group=group)
        if not record.permissions:
            _plan_rule_removal(plan, record, agent)


def connect(plan: SetupPlan, installer: Installer) -> str:
    """Add a step to the setup plan that installs sotbus's plugin in one profile (settings folder) of an agent.

    Return the name of the step's group. Later steps in that group are skipped if this step fails.
    """
    try:
        first, *rest = _changes(installer)
    except (SotbusError, OSError):  # the step fails too, and reports why
        first, rest = "install the hooks", []
    group = f"{installer.name} {installer.profile_folder}"
    plan.add(installer.name, first, partial(_install, plan, installer), rest, group=group)
    return group


def _changes(installer: Installer) -> list[str]:
    """Describe what an installation will do, as lines for the user to approve."""
    kept = [
        f"back up {path} as {copy}; it is restored on removal" for path, copy in installer.files_in_the_way().items()
    ]
    return [*(installer.describe() or ["install the hooks"]), *kept]


def remove(plan: SetupPlan, record: SetupRecord) -> None:
    for installer in installers(os.environ).values():
        disconnect(plan, record, installer)

    def unlink() -> str:
        os.unlink(_link_path())
        return "link deleted"

    if _is_own_link(record):
        plan.add("command", f"delete the link {_link_path()}", unlink)


def disconnect(plan: SetupPlan, record: SetupRecord, installer: Installer) -> None:
    """Add the steps that remove sotbus's permission rules and plugin from every settings folder of one agent."""
    connected = [profile.profile_folder for profile in profiles(installer, record) if profile.is_connected()]
    _plan_rule_removal(plan, record, installer)
    if connected or installer.is_installed():
        what, details = (
            f"uninstall the plugin, and delete {installer.folder}",
            [f"from {folder}" for folder in connected if folder],
        )
        plan.add(installer.name, what, partial(_uninstall, plan, installer), details, group=installer.name)


def _plan_rule_removal(plan: SetupPlan, record: SetupRecord, installer: Installer) -> None:
    if rules := installer.rules():
        for path in record.rules.get(installer.name, ()):
            apply = partial(_remove_rules, record, installer, replace(rules, path=path))
            plan.add(installer.name, f"remove the permission rules that setup added to {path}", apply, group=path)


def _install(plan: SetupPlan, installer: Installer) -> str:
    is_update = False
    with suppress(SotbusError, OSError):  # the installation fails too, and reports why
        is_update = installer.is_installed() and installer.is_connected()
    changed = installer.install()
    mcp_steps.note_installed(installer)
    if changed and is_update:
        plan.notes.append(f"A running {installer.title} session gets the updated plugin at its next start.")
    elif changed:
        plan.notes.append(f"Restart any running {installer.title} session to load the plugin.")
    plan.notes += installer.notes(changed=changed)
    return "plugin installed" if changed else "plugin up to date"


def _uninstall(plan: SetupPlan, installer: Installer) -> str:
    installer.remove()
    plan.notes.append(f"Restart any running {installer.title} session to unload the plugin.")
    return "plugin removed"


def _set_rules(record: SetupRecord, installer: Installer, rules: Rules) -> str:
    def add(settings: object) -> list[str]:
        return [name for name in rules.names if rules.add(settings, name)]

    if not record.permissions:  # the user has declined them after seeing the plan
        has_rules = rules.path in record.rules.get(installer.name, ())
        return _remove_rules(record, installer, rules) if has_rules else "no permission rules added"
    missing = documents.edit(rules.path, add, dry_run=True)
    files = record.rules.setdefault(installer.name, {})
    files[rules.path] = sorted({*files.get(rules.path, ()), *missing})
    record.save()
    return "permission rules added" if installer.edit_reversibly(rules.path, add) else "permission rules up to date"


def _remove_rules(record: SetupRecord, installer: Installer, rules: Rules) -> str:
    files = record.rules[installer.name]

    def change(settings: object) -> None:
        for name in files[rules.path]:
            rules.remove(settings, name)

    installer.edit_reversibly(rules.path, change)
    del files[rules.path]
    if not files:
        del record.rules[installer.name]
    record.save()
    return "permission rules removed"


def _link_command(plan: SetupPlan, record: SetupRecord) -> None:
    """Plan a symlink to the ``sotbus`` command in ``~/.local/bin``, as uv and pipx make.

    It lets shells outside sotbus's virtual environment find the command.
    """
    (script, *arguments), link = installation.command(), _link_path()
    if arguments:
        return

    def apply() -> str:
        if _is_own_link(record):
            os.unlink(link)
        record.link = script
        record.save()
        os.makedirs(os.path.dirname(link), exist_ok=True)
        os.symlink(script, link)
        return "linked"

    links = not os.path.lexists(link) or (_is_own_link(record) and record.link != script)
    if links:
        plan.add("command", f"link {link} to {script}", apply)
    found = shutil.which("sotbus")
    if links and found in (None, link) and os.path.dirname(link) in os.get_exec_path():
        return
    if found and script == installation.launcher_path("sotbus") and os.path.realpath(found) != os.path.realpath(script):
        path = f'export PATH={shlex.quote(os.path.dirname(script))}:"$PATH"'
        plan.notes.append(f"To run sotbus in a shell without this Python's module, add to your shell profile: {path}")
    elif found is None or not os.path.samefile(found, script):
        folder = os.path.dirname(link if links or os.path.realpath(link) == os.path.realpath(script) else script)
        problem = f"Another sotbus comes first on your PATH: {found}" if found else "sotbus is not on your PATH"
        plan.notes.append(f'{problem}. Add to your shell profile: export PATH={shlex.quote(folder)}:"$PATH"')


def _link_path() -> str:
    return os.path.expanduser("~/.local/bin/sotbus")


def _is_own_link(record: SetupRecord) -> bool:
    return os.path.islink(_link_path()) and os.readlink(_link_path()) == record.link
