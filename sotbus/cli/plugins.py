"""``sotbus plugins``: which plugins the config loads, from where, and which hooks they have."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any

from sotbus.cli import layout, output
from sotbus.cli.context import this_box
from sotbus.config import loader as configuration
from sotbus.errors import EX_FAILED, ConfigError, FolderError, PluginError, SotbusError
from sotbus.plugin import unused_locks
from sotbus.plugin.defaults import DefaultFolder
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, entry_points, offers
from sotbus.plugin.manager import LOCK_MANAGER_HOOK, Plugins

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Sequence

    from sotbus.cli.parser import Parser
    from sotbus.machine.box import Box
    from sotbus.plugin.loading import LoadedPlugin


def _row(name: str, distribution: str = "", version: str = "", module: str = "") -> dict[str, Any]:
    """Return the JSON object that ``sotbus plugins --json`` prints for one plugin.

    The caller fills in ``hooks`` if the plugin loads, or ``error`` if it does not. ``note`` says why its lock manager
    is not used.
    """
    return {
        "name": name,
        "loaded": False,
        "distribution": distribution or None,
        "version": version or None,
        "module": module or None,
        "hooks": None,
        "error": None,
        "note": None,
    }


def declare_plugins(parser: Parser) -> None:
    parser.describe(
        "List the configured plugins in order, each with its distribution, version, module and hooks. A plugin that "
        "fails to load is reported as an error, and the others are still listed.",
        "  sotbus plugins\n"
        "  sotbus plugins --all                             include installed plugins that are not enabled\n"
        "  sotbus plugins --json | jq -r '.[].distribution'\n\n"
        "exit status: 0 success, 1 a plugin failed to load, 2 usage error",
    )
    parser.flag("--json", "print one JSON array")
    parser.flag("--all", "also list installed plugins that the config does not enable")


def run_plugins(given: Namespace) -> int:
    here = this_box()
    config = configuration.load_own(os.environ, here.declared_host)
    rows, errors = _load_configured(config)
    unused = _unused_locks(config, here)
    for row in rows:
        row["note"] = next((plugin.text for plugin in unused if plugin.plugin == row["name"]), None)
    if given.all:
        rows += [row for row in _installed() if row["name"] not in config.plugins]
    if given.json:
        output.out(json.dumps(rows, ensure_ascii=True))
    else:
        listing = [file.path for file in config.files if file.get(("plugins",)) or file.get(("extra_plugins",))]
        where = " and ".join(listing) or config.path or "the default config"
        output.out(f"plugins in {output.shown(where)}:")
        _table(rows)
        for plugin in unused:
            output.err(output.shown(f"{'warning' if plugin.remedy else 'note'}: {plugin.text}"))
            if plugin.remedy:
                output.err(output.shown(f"hint: {plugin.remedy}"))
    for error in errors:
        output.report(error)
    return EX_FAILED if errors else 0


def _unused_locks(config: configuration.Config, here: Box) -> list[unused_locks.UnusedLockManager]:
    try:
        folder = DefaultFolder.of(os.environ, config.comm_home, config.trust_owner)
    except FolderError:  # every command that uses the folder reports it
        return []
    return unused_locks.find(config, here, folder.inboxes)


def _load_configured(config: configuration.Config) -> tuple[list[dict[str, Any]], list[SotbusError]]:
    """Load the configured plugins. Return a description of each plugin (see :func:`_row`), and a list of all errors."""
    rows: dict[str, dict[str, Any]] = {}
    errors: list[SotbusError] = []
    plugins = Plugins(errors.append)
    for name in config.plugins:
        try:
            plugins.add_installed(name)
        except PluginError as error:
            errors.append(error)
            offers = [row for row in _installed() if row["name"] == name]
            rows[name] = (offers[0] if len(offers) == 1 else _row(name)) | {"error": str(error)}
        else:
            plugin = plugins.loaded[-1]
            rows[name] = _row(name, plugin.distribution, plugin.version, plugin.module) | {
                "loaded": True,
                "hooks": _hooks(plugin),
            }
    for name, problems in plugins.read_settings(config).items():
        errors += [ConfigError(str(problem)) for problem in problems]
        rows[name]["error"] = str(problems[0])
    return list(rows.values()), errors


def _hooks(plugin: LoadedPlugin) -> list[str]:
    """Return the sorted names of the hooks that a plugin implements.

    The lock manager hook is declared by a separate entry point, so it is looked up separately.
    """
    declared = offers(plugin.name, LOCK_GROUP, entry_points())
    return sorted({*plugin.hooks, *([LOCK_MANAGER_HOOK] if declared else [])})


def _installed() -> list[dict[str, Any]]:
    """Describe every installed plugin (see :func:`_row`), sorted by name. No plugin is imported."""
    rows = []
    installed = entry_points()
    for point in installed:
        if point.group != GROUP and offers(point.name, GROUP, installed):
            continue  # the plugin is listed under its main entry point
        rows.append(_row(point.name, point.distribution, point.version, point.value))
    return sorted(rows, key=lambda row: str(row["name"]))


def _table(rows: Sequence[dict[str, Any]]) -> None:
    """Print each plugin's name, distribution and version, module, and its hooks or why it is not loaded."""
    if not rows:
        output.out("  (none)")
        return
    lines = []
    for row in rows:
        origin = f"{row['distribution'] or ''} {row['version'] or ''}".strip()
        lines.append([output.shown(cell) for cell in (row["name"], origin or "-", row["module"] or "-")])
    for row, cells in zip(rows, layout.columns(lines), strict=True):
        cells[0] = output.colour(cells[0], output.BOLD)
        if row["loaded"]:
            state = output.shown(", ".join(row["hooks"]) or "no hooks")
        elif row["error"]:
            state = output.colour("cannot be loaded", output.RED)
        else:
            state = output.colour("not loaded", output.DIM)
        output.out(f"  {'  '.join([*cells, state])}")
