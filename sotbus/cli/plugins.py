"""``sotbus plugins``: which plugins the config loads, from where, and which hooks they have."""

from __future__ import annotations

import json
import os

from sotbus.cli import layout, output
from sotbus.cli.context import this_box
from sotbus.config import loader as configuration
from sotbus.errors import EX_FAILED, ConfigError, PluginError, SotbusError
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, entry_points, offers
from sotbus.plugin.manager import LOCK_MANAGER_HOOK, Plugins

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Sequence
    from typing import Any

    from sotbus.plugin.manager import Loaded


def _row(name: str, distribution: str = "", version: str = "", module: str = "") -> dict[str, Any]:
    """One plugin as ``--json`` prints it. ``hooks`` is null where it was not imported, ``error`` where it can be."""
    return {
        "name": name,
        "loaded": False,
        "distribution": distribution or None,
        "version": version or None,
        "module": module or None,
        "hooks": None,
        "error": None,
    }


def run_plugins(given: Namespace) -> int:
    here = this_box()
    config = configuration.load(configuration.find(os.environ, here.declared_host))
    rows, errors = _named(config)
    if given.all:
        rows += [row for row in _installed() if row["name"] not in config.plugins]
    if given.json:
        output.out(json.dumps(rows, ensure_ascii=True))
    else:
        output.out(f"plugins in {output.shown(config.path or 'the default config')}:")
        _table(rows)
    for error in errors:
        output.report(error)
    return EX_FAILED if errors else 0


def _named(config: configuration.Config) -> tuple[list[dict[str, Any]], list[SotbusError]]:
    """A row for each plugin of the config, and what is wrong with them."""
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
            one = plugins.loaded[-1]
            rows[name] = _row(name, one.distribution, one.version, one.module) | {"loaded": True, "hooks": _hooks(one)}
    for name, problems in plugins.read_settings(config).items():
        errors += [ConfigError(str(problem)) for problem in problems]
        rows[name]["error"] = str(problems[0])
    return list(rows.values()), errors


def _hooks(one: Loaded) -> list[str]:
    """A plugin's hooks; its lock manager's may be in another module, which commands load."""
    declared = offers(one.name, LOCK_GROUP, entry_points())
    return sorted({*one.hooks, *([LOCK_MANAGER_HOOK] if declared else [])})


def _installed() -> list[dict[str, Any]]:
    """Every plugin that a distribution offers, by name, without importing any."""
    rows = []
    installed = entry_points()
    for point in installed:
        if point.group != GROUP and offers(point.name, GROUP, installed):
            continue  # its other entry point has the row
        rows.append(_row(point.name, point.distribution, point.version, point.value))
    return sorted(rows, key=lambda row: str(row["name"]))


def _table(rows: Sequence[dict[str, Any]]) -> None:
    """Name, distribution and version, module, and the hooks or why there are none; columns fit their widest value."""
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
