"""The steps of setup that concern the coding agents: plugins, permission rules, and the command on their PATH."""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Sequence
from functools import partial

from sotbus.config import documents
from sotbus.errors import SotbusError
from sotbus.machine import installation
from sotbus.plugin.harnesses import installers
from sotbus.plugin.installer import Installer, Rules
from sotbus.setup.plan import Plan
from sotbus.setup.record import Record


def find_agents(plan: Plan) -> list[Installer]:
    """The installers of the agents that are on this machine and can be connected."""
    known, usable = installers(os.environ).values(), []
    found = [installer for installer in known if installer.is_there()]
    if not found:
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


def install(plan: Plan, record: Record, agents: Sequence[Installer]) -> None:
    """*Errors*: ConfigError for a settings file that cannot be edited."""
    _link_command(plan, record)
    if agents and not agents[0].mcp_command:
        hint = installation.install_hint("mcp")
        plan.notes.append(f"The MCP tools are not installed. Install them, then run setup again: {hint}")
    for installer in agents:
        name, rules = installer.name, installer.rules()
        try:
            for_plan = changes(installer)
        except (SotbusError, OSError):  # the step fails too, and reports why
            for_plan = ["install the hooks"]
        plan.add_isolated(name, for_plan[0], partial(_install, plan, installer), for_plan[1:])
        if rules is None:
            continue
        apply = partial(_set_rules, record, name, rules)
        if record.permissions:
            _add_rules(rules, dry_run=True)
            plan.add_isolated(name, f"allow without a permission prompt, in {rules.path}:", apply, rules.summary)
        elif name in record.rules:
            plan.add_isolated(name, "remove the permission rules that setup added", apply)


def changes(installer: Installer) -> list[str]:
    """What an installation will do, as lines for the user to approve."""
    kept = [
        f"back up {path} as {copy}; it is restored on removal" for path, copy in installer.files_in_the_way().items()
    ]
    return [*(installer.describe() or ["install the hooks"]), *kept]


def remove(plan: Plan, record: Record) -> None:
    for name, installer in installers(os.environ).items():
        if name in record.rules and (rules := installer.rules()):
            plan.add_isolated(
                name, "remove the permission rules that setup added", partial(_remove_rules, record, name, rules)
            )
        if installer.is_installed():
            plan.add_isolated(
                name, f"uninstall the plugin, and delete {installer.folder}", partial(_uninstall, installer)
            )
            plan.notes.append(f"Restart any running {installer.title} session to unload the plugin.")

    def unlink() -> str:
        os.unlink(_link_path())
        return "link deleted"

    if _is_own_link(record):
        plan.add("command", f"delete the link {_link_path()}", unlink)


def _install(plan: Plan, installer: Installer) -> str:
    changed = installer.install()
    if changed:
        plan.notes.append(f"Restart any running {installer.title} session to load the plugin.")
    plan.notes += installer.notes(changed=changed)
    return "plugin installed" if changed else "plugin up to date"


def _uninstall(installer: Installer) -> str:
    installer.remove()
    return "plugin removed"


def _add_rules(rules: Rules, *, dry_run: bool = False) -> list[str]:
    return documents.edit(
        rules.path, lambda file: [one for one in rules.names if rules.add(file, one)], dry_run=dry_run
    )


def _set_rules(record: Record, name: str, rules: Rules) -> str:
    if not record.permissions:  # also where the user has declined them after seeing the plan
        return _remove_rules(record, name, rules) if name in record.rules else "no permission rules added"
    files = record.rules.setdefault(name, {})
    files[rules.path] = sorted({*files.get(rules.path, ()), *_add_rules(rules, dry_run=True)})
    record.save()
    return "permission rules added" if _add_rules(rules) else "permission rules up to date"


def _remove_rules(record: Record, name: str, rules: Rules) -> str:
    def change(added: Sequence[str], settings: object) -> None:
        for rule in added:
            rules.remove(settings, rule)

    for path, added in record.rules[name].items():
        documents.edit(path, partial(change, added))
    del record.rules[name]
    record.save()
    return "permission rules removed"


def _link_command(plan: Plan, record: Record) -> None:
    """Link the command into ``~/.local/bin``, as uv and pipx do, for shells outside its virtual environment."""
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
    if found is None or not os.path.samefile(found, script):
        folder = os.path.dirname(link if links or os.path.realpath(link) == os.path.realpath(script) else script)
        problem = f"Another sotbus comes first on your PATH: {found}" if found else "sotbus is not on your PATH"
        plan.notes.append(f'{problem}. Add to your shell profile: export PATH={shlex.quote(folder)}:"$PATH"')


def _link_path() -> str:
    return os.path.expanduser("~/.local/bin/sotbus")


def _is_own_link(record: Record) -> bool:
    return os.path.islink(_link_path()) and os.readlink(_link_path()) == record.link
