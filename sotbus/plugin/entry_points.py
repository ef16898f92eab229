"""Which plugins are installed, by their entry points, without importing any.

A plugin is in the group ``sotbus``, which the node and the API load. It may also name the module of its lock
manager in the group ``sotbus.lock_managers``, so that commands import only that. Nothing here loads pluggy.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

GROUP = "sotbus"
"""The group of all plugins."""

LOCK_GROUP = "sotbus.lock_managers"
"""The group of the plugins with the hook ``sotbus_lock_manager``, under the same names."""

IN_TREE = {"filesystem": "sotbus_filesystem", "nfs": "sotbus_nfs"}
"""The in-tree plugins with a lock manager, and their packages."""

WITHOUT = frozenset(["claude", "codex", "tmux", "zmq"])
"""The in-tree plugins without one."""


def entry_points() -> list[EntryPoint]:
    """Every plugin's entry points in both groups.

    Of two distributions with one name the first on ``sys.path`` counts, as for an import. One whose metadata cannot be
    read offers nothing: a broken plugin that nobody named has no effect.
    """
    from importlib import metadata

    offering = set()
    for dist in metadata.distributions():
        try:
            if f"[{GROUP}" in (dist.read_text("entry_points.txt") or ""):
                offering.add(dist.metadata["Name"])
        except Exception:
            continue
    found: dict[tuple[str, str, str, str], EntryPoint] = {}
    for name in offering:
        try:
            dist = metadata.distribution(name)
            points = [point for point in dist.entry_points if point.group in (GROUP, LOCK_GROUP)]
            title = dist.metadata["Name"].lower().replace("_", "-").replace(".", "-")
        except Exception:
            continue
        found.update({(title, point.group, point.name, point.value): point for point in points})
    return list(found.values())


def offers(name: str, group: str, installed: list[EntryPoint]) -> list[EntryPoint]:
    """The entry points of one plugin in one group."""
    return [point for point in installed if point.name == name and point.group == group]


def described(point: EntryPoint) -> str:
    """A plugin's distribution, as errors name it."""
    dist = point.dist
    return f"{dist.metadata['Name']} {dist.version}" if dist is not None else "no distribution"
