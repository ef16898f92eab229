"""The steps of setup that concern the coding agents: plugins, permission rules, and the command on their PATH."""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Sequence
from functools import partial
from importlib.util import find_spec

from sotbus.config import documents
from sotbus.hook.program import CODEX_REVIEW, PROGRAMS, Program, reviewed_hooks
from sotbus.machine import installation
from sotbus.setup.agent_plugin import AgentPlugin
from sotbus.setup.permissions import RULES
from sotbus.setup.plan import Plan
from sotbus.setup.record import Record


def find_programs(plan: Plan) -> list[Program]:
    """The agents on the PATH that support plugins."""
    found = [program for program in PROGRAMS.values() if program.is_there()]
    if not found:
        plan.notes.append(f"No agent ({', '.join(PROGRAMS)}) is on the PATH. Install one, then run setup again.")
    usable = [program for program in found if program.takes_plugins()]
    plan.notes += [
        f"{program.title} was skipped, because '{program.name} plugin' fails. Upgrade it, then run setup again."
        for program in found
        if program not in usable
    ]
    return usable


def install(plan: Plan, record: Record, programs: Sequence[Program]) -> None:
    """*Errors*: ConfigError for a settings file that cannot be edited."""
    _link_command(plan, record)
    has_tools = find_spec("mcp") is not None
    if programs and not has_tools:
        hint = installation.install_hint("mcp")
        plan.notes.append(f"Codex needs the MCP tools to read mail. Install them, then run setup again: {hint}")
    for program in programs:
        name, plugin = program.name, AgentPlugin(program, os.environ)
        parts = "hooks, skill and MCP tools" if has_tools else "hooks and skill"
        plan.add(name, f"install the {parts} as a plugin, from {plugin.folder}", partial(_install, plan, plugin))
        path = os.path.join(program.home(os.environ), RULES[name].file)
        apply = partial(_set_rules, record, name, path)
        if record.permissions:
            _add_rules(name, path, dry_run=True)
            plan.add(name, f"allow without a dialog, in {path}:", apply, RULES[name].summary)
        elif name in record.rules:
            plan.add(name, "remove the permission rules that setup added", apply)


def remove(plan: Plan, record: Record) -> None:
    for name, program in PROGRAMS.items():
        if name in record.rules:
            plan.add(name, "remove the permission rules that setup added", partial(_remove_rules, record, name))
        plugin = AgentPlugin(program, os.environ)
        if os.path.isdir(plugin.folder):
            plan.add(name, f"uninstall the plugin, and delete {plugin.folder}", partial(_uninstall, plugin))
            plan.notes.append(f"Restart any running {program.title} session to unload the plugin.")

    def unlink() -> str:
        os.unlink(_link_path())
        return "link deleted"

    if _is_own_link(record):
        plan.add("command", f"delete the link {_link_path()}", unlink)


def _install(plan: Plan, plugin: AgentPlugin) -> str:
    changed = plugin.install()
    if changed:
        plan.notes.append(f"Restart any running {plugin.program.title} session to load the plugin.")
    if plugin.program.name == "codex" and (changed or not reviewed_hooks(os.environ)):
        plan.notes.append(CODEX_REVIEW)
    return "plugin installed" if changed else "plugin up to date"


def _uninstall(plugin: AgentPlugin) -> str:
    plugin.remove()
    return "plugin removed"


def _add_rules(name: str, path: str, *, dry_run: bool = False) -> list[str]:
    rules = RULES[name]
    return documents.edit(path, lambda file: [rule for rule in rules.names if rules.add(file, rule)], dry_run=dry_run)


def _set_rules(record: Record, name: str, path: str) -> str:
    if not record.permissions:  # also where the user has declined them after seeing the plan
        return _remove_rules(record, name) if name in record.rules else "no permission rules added"
    files = record.rules.setdefault(name, {})
    files[path] = sorted({*files.get(path, ()), *_add_rules(name, path, dry_run=True)})
    record.save()
    return "permission rules added" if _add_rules(name, path) else "permission rules up to date"


def _remove_rules(record: Record, name: str) -> str:
    def change(added: Sequence[str], settings: object) -> None:
        for rule in added:
            RULES[name].remove(settings, rule)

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
        problem = f"Your PATH has another sotbus first, {found}" if found else "sotbus is not on your PATH"
        plan.notes.append(f'{problem}. Add to your shell profile: export PATH={shlex.quote(folder)}:"$PATH"')


def _link_path() -> str:
    return os.path.expanduser("~/.local/bin/sotbus")


def _is_own_link(record: Record) -> bool:
    return os.path.islink(_link_path()) and os.readlink(_link_path()) == record.link
