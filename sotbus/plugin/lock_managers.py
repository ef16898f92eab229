"""Loading of the configured plugins' lock managers, which lock inbox files, with as few imports as possible.

Bundled plugins are called directly, without pluggy. If a third-party plugin has an entry point in the group
``sotbus.lock_managers``, only that entry point's module is imported. If it has none, the whole plugin is imported, but
only when no plugin before it in the config can lock files on the inboxes' mount.
"""

from __future__ import annotations

from sotbus.errors import PluginError
from sotbus.machine.mounts import BUNDLED
from sotbus.package import BUNDLED_PLUGINS
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, EntryPoint, cached_entry_points, entry_points, offers, skipped

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.config.loader import Config
    from sotbus.errors import SotbusError
    from sotbus.folder.lock.managers import Factory
    from sotbus.plugin.manager import Plugins


def resolve(
    names: Sequence[str],
    report: Callable[[SotbusError], None],
    cache: str = "",
    host: str = "",
    config: Config | None = None,
    *,
    at_once: bool = False,
) -> tuple[Factory, ...]:
    """Return the named plugins' factories of lock managers (which lock inbox files), in the order to try them.

    This also registers the kinds of file system that third-party plugins describe.

    :param cache: the folder of the entry-point cache; ``""`` to use none.
    :param host: this machine's host name. Each host has its own cache file.
    :param config: has the plugins' tables; without it, their hooks get no settings.
    :param at_once: load no plugin on demand, so that no factory raises.

    A plugin that is not installed is reported and skipped, which is safe for the reason given in :func:`load`.

    *Errors*: :class:`PluginError` for a plugin that declares a lock manager and cannot be loaded. ConfigError if a
    lock manager's settings are invalid; for a plugin that is loaded on demand, its factory raises that.
    """
    names = [name for name in names if name in BUNDLED or name not in BUNDLED_PLUGINS]
    installed = []
    if others := set(names) - BUNDLED.keys():
        installed = cached_entry_points(others, cache, host) if cache else entry_points()
    factories: list[Factory] = []
    for name in names:
        if name in BUNDLED:
            factories.append(_bundled(BUNDLED[name]))
        elif offers(name, LOCK_GROUP, installed) or (at_once and offers(name, GROUP, installed)):
            factories.append(load(name, report, installed, config).lock_manager)
        elif offers(name, GROUP, installed):
            factories.append(_on_demand(name, report, installed, config))
        else:
            report(skipped(name, installed))
    return tuple(factories)


def _bundled(package: str) -> Factory:
    return lambda mount, machine_id: __import__(package).lock_manager(mount, machine_id)


def load(
    name: str, report: Callable[[SotbusError], None], installed: list[EntryPoint], config: Config | None
) -> Plugins:
    """Load the module of a third-party plugin that may have a lock manager, with its settings. See :func:`resolve`.

    A broken plugin that declares no lock manager is reported and skipped. That cannot lead to a write with the wrong
    kind of lock: the folder with the mailboxes records which kind its writers must use, and any other is refused.
    """
    from sotbus.plugin.manager import Plugins

    if offers(name, LOCK_GROUP, installed):
        plugins = Plugins.load_lock_manager(name, report, installed)
    else:
        plugins = Plugins(report)
        try:
            plugins.add_installed(name, installed)
        except PluginError as error:
            report(error)
    if config is not None:
        plugins.read_lock_settings(config)
    return plugins


def _on_demand(
    name: str, report: Callable[[SotbusError], None], installed: list[EntryPoint], config: Config | None
) -> Factory:
    """Return a lock manager factory that loads its plugin on first use."""
    loaded: list[Factory] = []

    def first() -> Factory:
        loaded.append(load(name, report, installed, config).lock_manager)
        return loaded[0]

    return lambda mount, machine_id: (loaded[0] if loaded else first())(mount, machine_id)
