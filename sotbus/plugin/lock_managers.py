"""The lock managers of the plugins that the config names, loaded as cheaply as possible.

In-tree plugins are called without pluggy. Of a plugin in the entry-point group ``sotbus.lock_managers`` only that
module is loaded. Any other plugin may have a lock manager too, and is loaded if no plugin before it knows the mount.
"""

from __future__ import annotations

from sotbus.errors import PluginError
from sotbus.plugin.entry_points import GROUP, IN_TREE, LOCK_GROUP, WITHOUT, entry_points, offers

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.lock.managers import Factory
    from sotbus.errors import SotbusError


def resolve(names: Sequence[str], report: Callable[[SotbusError], None]) -> tuple[Factory, ...]:
    """What to ask, in order, for a mount's lock manager.

    *Errors*: :class:`PluginError` for a plugin that is not installed, and for one that declares a lock manager and
    cannot be loaded.
    """
    names = [name for name in names if name not in WITHOUT]
    installed = entry_points() if set(names) - IN_TREE.keys() else []
    factories: list[Factory] = []
    for name in names:
        if name in IN_TREE:
            factories.append(__import__(f"{IN_TREE[name]}.lock_manager", fromlist=["make"]).make)
        elif offers(name, GROUP, installed) and not offers(name, LOCK_GROUP, installed):
            factories.append(_on_demand(name, report))
        else:
            from sotbus.plugin.manager import Plugins

            factories.append(Plugins.load_lock_manager(name, report).lock_manager)
    return tuple(factories)


def _on_demand(name: str, report: Callable[[SotbusError], None]) -> Factory:
    """A factory that loads its plugin on first use.

    A broken plugin is reported and skipped. If it had the folder's lock manager, the lock record refuses the write.
    """
    from functools import cache

    @cache
    def load() -> Factory:
        from sotbus.plugin.manager import Plugins

        try:
            return Plugins.load([name], report).lock_manager
        except PluginError as error:
            report(error)
            return Plugins(report).lock_manager

    return lambda mount, machine_id: load()(mount, machine_id)
