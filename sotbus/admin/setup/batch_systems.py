"""The batch systems that setup finds through scheduler plugins, and the settings that it writes for them."""

from __future__ import annotations

import copy
import os
from collections.abc import Mapping, Sequence

from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.config.editing import ConfigEdit
from sotbus.config.loader import CLUSTER_PLUGIN, CLUSTERS, Config
from sotbus.config.schema import PLUGIN
from sotbus.errors import PluginError, SotbusError
from sotbus.plugin.entry_points import GROUP, entry_points
from sotbus.plugin.guards import GuardedScheduler
from sotbus.plugin.manager import Plugins

SettingChanges = Mapping[str, Mapping[str, str | None]]
"""The keys to set in each plugin's table, by the plugin's name. None deletes a key."""

CLUSTER_KEYS = (PLUGIN, CLUSTER_PLUGIN, CLUSTERS)


def find(plan: SetupPlan, config: Config, record: SetupRecord) -> SettingChanges:
    """Return the changes for each installed plugin that finds its batch system. The user's own values are kept."""
    changes = {}
    for name, detected in _detect(plan, config).items():
        table, written = config.plugin_tables.get(name) or {}, record.plugin_settings.get(name, {})
        changes[name] = {
            key: detected.get(key)
            for key in {**detected, **written}
            if table.get(key) in (None, written.get(key)) and table.get(key) != detected.get(key)
        }
    return changes


def remember(record: SetupRecord, changes: SettingChanges) -> None:
    for name, settings in changes.items():
        merged = {**record.plugin_settings.get(name, {}), **settings}
        record.plugin_settings[name] = {key: value for key, value in merged.items() if value is not None}


def undo(config: ConfigEdit, record: SetupRecord) -> None:
    """Remove the settings that setup wrote, except those that the user has changed since."""
    for name, settings in record.plugin_settings.items():
        for key, value in settings.items():
            config.withdraw((PLUGIN, name, key), value)
    if record.clusters and isinstance(clusters := config.get(CLUSTER_KEYS), list):
        if kept := [name for name in clusters if name not in record.clusters]:
            config.set(CLUSTER_KEYS, kept)
        else:
            config.withdraw(CLUSTER_KEYS, clusters)


def with_clusters(config: Config, clusters: Sequence[str]) -> Config:
    """Return the config as it will be once it names these clusters."""
    if tuple(clusters) == config.clusters:
        return config
    planned, table = copy.copy(config), config.plugin_tables.get(CLUSTER_PLUGIN, {})
    planned.plugins = tuple(dict.fromkeys((*config.plugins, CLUSTER_PLUGIN)))
    planned.plugin_tables = {**config.plugin_tables, CLUSTER_PLUGIN: {**table, CLUSTERS: list(clusters)}}
    return planned


def job_signs(plan: SetupPlan, config: Config) -> dict[str, list[str]]:
    """Return the ``job_variables`` and ``job_cgroups`` of all installed schedulers, whether or not they are in use."""
    schedulers = [scheduler for _, scheduler in _schedulers(plan, config)]
    return {
        "job_variables": [name for scheduler in schedulers for name in scheduler.job_variables],
        "job_cgroups": [part for scheduler in schedulers for part in scheduler.job_cgroups],
    }


def _detect(plan: SetupPlan, config: Config) -> dict[str, Mapping[str, str]]:
    found = {name: scheduler.detect(os.environ) for name, scheduler in _schedulers(plan, config)}
    return {name: settings for name, settings in found.items() if settings is not None}


def _schedulers(plan: SetupPlan, config: Config) -> list[tuple[str, GuardedScheduler]]:
    def report(error: SotbusError) -> None:
        plan.notes.append(f"A batch system was skipped: {error}")

    installed, plugins = entry_points(), Plugins(report)
    for name in sorted({point.name for point in installed if point.group == GROUP}):
        try:
            plugins.add_installed(name, installed)
        except PluginError:
            continue  # a broken plugin has no effect unless it is configured, and then the node reports it
    plugins.read_settings(config)
    return plugins.schedulers()
