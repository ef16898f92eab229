"""Loading of the configured plugins' lock managers, which lock inbox files, with as few imports as possible.

Bundled plugins are called directly, without pluggy. If a third-party plugin has an entry point in the group
``sotbus.lock_managers``, only that entry point's module is imported. If it has none, the whole plugin is imported, but
only when no plugin before it in the config can lock files on the inboxes' mount.
"""

from __future__ import annotations

from sotbus.errors import PluginError
from sotbus.machine.mounts import BUNDLED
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
    """Return the named plugins' factories of lock managers (which lock inbox files), in the order to try them.

    This also registers the kinds of file system that third-party plugins describe.

    :param cache: the folder of the entry-point cache; ``""`` to use none.
    :param host: this machine's host name. Each host has its own cache file.

    A plugin that is not installed is reported and skipped, which is safe for the reason given in :func:`_on_demand`.

    *Errors*: :class:`PluginError` for a plugin that declares a lock manager and cannot be loaded.
    """
    names = [name for name in names if name in BUNDLED or name not in BUNDLED_PLUGINS]
    installed = []
    if others := set(names) - BUNDLED.keys():
        installed = cached_entry_points(others, cache, host) if cache else entry_points()
    factories: list[Factory] = []
    for name in names:
        if name in BUNDLED:
            factories.append(_bundled(BUNDLED[name]))
        elif offers(name, LOCK_GROUP, installed):
            from sotbus.plugin.manager import Plugins

            factories.append(Plugins.load_lock_manager(name, report, installed).lock_manager)
        elif offers(name, GROUP, installed):
            factories.append(_on_demand(name, report, installed))
        else:
            note = f"note: continuing without the plugin {name!r}, which is not installed; see 'sotbus plugins'"
            report(PluginError(note))
    return tuple(factories)


def _bundled(package: str) -> Factory:
    return lambda mount, machine_id: __import__(package).lock_manager(mount, machine_id)


def _on_demand(name: str, report: Callable[[SotbusError], None], installed: list[EntryPoint]) -> Factory:
    """Return a lock manager factory that loads its plugin on first use.

    A broken plugin is reported and skipped. That cannot lead to a write with the wrong kind of lock: the folder with
    the mailboxes records which kind its writers must use, and a write with any other kind is refused.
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
