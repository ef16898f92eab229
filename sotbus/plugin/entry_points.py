"""Discovery of installed plugins by their entry points, without importing the plugins or pluggy.

Every plugin has an entry point in the group ``sotbus``; the node and the Python API load it from there. A plugin with a
lock manager (which locks inbox files) may add a second entry point, in the group ``sotbus.lock_managers``. Commands
then import only that entry point's module instead of the whole plugin.
"""

import sys
from collections.abc import Collection
from typing import NamedTuple

from sotbus.config.loader import AGENT_PLUGINS
from sotbus.errors import PluginError

GROUP = "sotbus"
"""The entry-point group of all plugins."""

OWN_DISTRIBUTION = "sotbus"

LOCK_GROUP = "sotbus.lock_managers"
"""The entry-point group for modules with ``sotbus_lock_manager``. A plugin has the same name in both groups."""


class PluginSkipped(PluginError):
    """A note that a configured plugin is not installed here. Only the node's environment must have them all."""


class EntryPoint(NamedTuple):
    """A plugin's entry point.

    It replaces the class in ``importlib.metadata``, whose import takes longer than a whole send.
    """

    group: str
    name: str
    value: str
    distribution: str
    version: str

    @property
    def module(self) -> str:
        return self.value.partition("[")[0].partition(":")[0].strip()

    def load(self) -> object:
        """Import and return the entry point's object, which is given as ``module:attribute [extras]``."""
        __import__(self.module)
        found: object = sys.modules[self.module]
        attributes = self.value.partition("[")[0].partition(":")[2].strip()
        for name in filter(None, attributes.split(".")):
            found = getattr(found, name)
        return found


def entry_points() -> list[EntryPoint]:
    """Return the entry points of all installed plugins, in the groups ``sotbus`` and ``sotbus.lock_managers``.

    If two distributions have the same name, the first on ``sys.path`` wins, as for an import. A distribution with
    unreadable metadata is skipped, so that a broken plugin has no effect unless it is configured.
    """
    from importlib import metadata

    offering = set()
    for dist in metadata.distributions():
        try:
            if f"[{GROUP}" in (dist.read_text("entry_points.txt") or ""):
                offering.add(dist.metadata["Name"])
        except Exception:
            continue
    found: dict[tuple[str, ...], EntryPoint] = {}
    for name in offering:
        try:
            dist = metadata.distribution(name)
            points = [point for point in dist.entry_points if point.group in (GROUP, LOCK_GROUP)]
            origin = dist.metadata["Name"], dist.version
        except Exception:
            continue
        for point in points:
            fields = point.group, point.name, point.value, *origin
            found[fields] = EntryPoint(*fields)
    return list(found.values())


def offers(name: str, group: str, installed: list[EntryPoint]) -> list[EntryPoint]:
    """Return the entry points of one plugin in one group."""
    return [point for point in installed if point.name == name and point.group == group]


def find_entry_point(name: str, group: str, installed: list[EntryPoint]) -> EntryPoint:
    """Return a plugin's entry point in a group. *Errors*: PluginError unless exactly one distribution provides it."""
    found = offers(name, group, installed)
    if name in AGENT_PLUGINS:  # a third-party plugin for this agent overrides the bundled one
        found = [point for point in found if point.distribution != OWN_DISTRIBUTION] or found
    if not found:
        raise not_installed(name, installed)
    if len({described(point) for point in found}) > 1:
        both = " and ".join(sorted(described(point) for point in found))
        raise PluginError(f"plugin {name!r} is provided by {both}", hint="uninstall one of them")
    return found[0]


def described(point: EntryPoint) -> str:
    """Return the name and version of an entry point's distribution, for error messages."""
    return f"{point.distribution} {point.version}"


def not_installed(name: str, installed: list[EntryPoint]) -> PluginError:
    """Return the error for a configured plugin that no distribution provides, as after a reinstallation without it."""
    from sotbus.config.table import similar_name
    from sotbus.machine.installation import plugin_hint

    known = sorted({point.name for point in installed})
    guess = f" (did you mean {meant!r}?)" if (meant := similar_name(name, known)) else ""
    return PluginError(
        f"plugin {name!r} is not installed{guess}; installed plugins: {', '.join(known) or 'none'}",
        hint=f"install its package ({plugin_hint()}), or remove it from the config's 'plugins' or 'extra_plugins'",
    )


def skipped(name: str, installed: list[EntryPoint]) -> PluginError:
    """Return the note for a command that goes on without a configured plugin, because it is not installed."""
    from sotbus.config.table import similar_name

    meant = similar_name(name, {point.name for point in installed})
    remedy = f"did you mean {meant!r} in 'plugins'?" if meant else "see 'sotbus plugins'"
    return PluginSkipped(f"note: continuing without the plugin {name!r}, which is not installed; {remedy}")


def skipped_among(names: Collection[str]) -> list[PluginError]:
    """Return :func:`skipped` for each of these plugins that is not installed."""
    installed = entry_points()
    return [skipped(name, installed) for name in names if all(point.name != name for point in installed)]


def require_installed(names: Collection[str]) -> None:
    """Check that these plugins are installed, for a command that must not act without them. *Errors*: PluginError."""
    installed = entry_points()
    for name in names:
        if all(point.name != name for point in installed):
            raise not_installed(name, installed)
