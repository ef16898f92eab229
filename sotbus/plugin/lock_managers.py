"""The lock managers of the plugins that the config names, loaded as cheaply as possible.

In-tree plugins are called without pluggy. Of a plugin in the entry-point group ``sotbus.lock_managers`` only that
module is loaded. Any other plugin may have a lock manager too, and is loaded if no plugin before it knows the mount.
"""

from __future__ import annotations

from sotbus.errors import PluginError
from sotbus.machine.file_systems import BUNDLED
from sotbus.package import BUNDLED_PLUGINS
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, EntryPoint, cached_entry_points, entry_points, offers

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.lock.managers import Factory
    from sotbus.errors import SotbusError


def resolve(
    names: Sequence[str], report: Callable[[SotbusError], None], cache: str = "", host: str = ""
) -> tuple[Factory, ...]:
    """What to ask, in order, for a mount's lock manager. Also registers the plugins' file systems.

    :param cache, host: the cache folder, if it is to be used, and this box's name in it.

    *Errors*: :class:`PluginError` for a plugin that is not installed, and for one that declares a lock manager and
    cannot be loaded.
    """
    names = [name for name in names if name in BUNDLED or name not in BUNDLED_PLUGINS]
    installed = []
    if others := set(names) - BUNDLED.keys():
        installed = cached_entry_points(others, cache, host) if cache else entry_points()
    factories: list[Factory] = []
    for name in names:
        if name in BUNDLED:
            factories.append(_bundled(BUNDLED[name]))
        elif offers(name, GROUP, installed) and not offers(name, LOCK_GROUP, installed):
            factories.append(_on_demand(name, report, installed))
        else:
            from sotbus.plugin.manager import Plugins

            factories.append(Plugins.load_lock_manager(name, report, installed).lock_manager)
    return tuple(factories)


def _bundled(package: str) -> Factory:
    return lambda mount, machine_id: __import__(package).lock_manager(mount, machine_id)


def _on_demand(name: str, report: Callable[[SotbusError], None], installed: list[EntryPoint]) -> Factory:
    """A factory that loads its plugin on first use.

    A broken plugin is reported and skipped. If it had the folder's lock manager, the lock record refuses the write.
    """
    loaded: list[Factory] = []

    def load() -> Factory:
        from sotbus.plugin.manager import Plugins

        plugins = Plugins(report)
        try:
            plugins.add_installed(name, installed)
        except PluginError as error:
            report(error)
        loaded.append(plugins.lock_manager)
        return loaded[0]

    return lambda mount, machine_id: (loaded[0] if loaded else load())(mount, machine_id)
