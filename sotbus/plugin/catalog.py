"""The plugins of a config, each loaded when a command first needs one of its hooks.

The :mod:`~sotbus.plugin.index` says which plugin has which hook, so a send through the node imports none.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING

from sotbus.config import loader
from sotbus.config.loader import DEFAULT_PLUGINS, STORAGE_PLUGINS
from sotbus.errors import PluginError
from sotbus.machine.box import read_host_names
from sotbus.machine.file_systems import FileSystemTable
from sotbus.machine.harnesses import HarnessKind, HarnessTable
from sotbus.plugin.entry_points import LOCK_GROUP, OWN_DISTRIBUTION, offers, skipped
from sotbus.plugin.index import read_index

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from sotbus.config.loader import Config
    from sotbus.folder.context import Context
    from sotbus.folder.lock.managers import Factory
    from sotbus.folder.mailbox.inbox import Appender, Inbox
    from sotbus.machine.mounts import FileSystem, Mount
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.plugin.faults import Report
    from sotbus.plugin.index import Index
    from sotbus.plugin.manager import Plugins
    from sotbus.plugin.own_delivery import OwnDelivery
    from sotbus.protocols import LockManager


class Catalog:
    """The named plugins, loaded on demand.

    :param report: receives the error of a plugin that is passed over.
    :param config: has the plugins' tables; without it, their hooks get no settings.
    """

    def __init__(self, names: Sequence[str], index: Index, report: Report, config: Config | None = None) -> None:
        self.names = names
        self.index = index
        self.report = report
        self.config = config
        self._lock_modules: dict[str, Plugins] = {}

    @classmethod
    def of(cls, config: Config, environ: Mapping[str, str], host: str, report: Report) -> Catalog:
        """Find the plugins of a config, from the cache if that is current. Never raises."""
        index = read_index(config.plugins, loader.cache_folder(environ), host)
        DEFAULTS.use_index(index)
        return cls(config.plugins, index, report, config)

    def having(self, hook: str) -> list[str]:
        """Return the names of the installed plugins that may have a hook, in order."""
        return [name for name in self.names if self._is_installed(name) and self.index.may_have(name, hook)]

    def with_lock_module(self) -> list[str]:
        """Return the names of the plugins that may have a lock manager or describe file systems, in order."""
        with_hook = self.having("sotbus_lock_manager")
        return [name for name in self.names if name in with_hook or self._declares_locks(name)]

    def report_missing(self) -> None:
        """Report each plugin that is not installed. Going on without it is safe; see :meth:`load_lock_module`."""
        for name in self.names:
            if not self._is_installed(name):
                self.report(skipped(name, self.index.points))

    def lock_managers(self, *, at_once: bool = False) -> tuple[Factory, ...]:
        """Return the plugins' factories of lock managers (which lock inbox files), in the order to try them.

        This also registers the file systems that the plugins describe, besides those of the default plugins.

        :param at_once: load no plugin on demand, so that no factory raises.

        *Errors*: :class:`PluginError` for a plugin that declares a lock manager and cannot be loaded. ConfigError if a
        lock manager's settings are invalid; for a plugin that is loaded on demand, its factory raises that.
        """
        names = self.with_lock_module()
        for name in names:
            if self._declares_locks(name) and name not in DEFAULT_PLUGINS:
                DEFAULTS.file_systems.register(name, self.load_lock_module(name).file_systems())
            elif at_once:
                self.load_lock_module(name)
        return tuple(map(self._lock_manager_factory, names))

    def load(self, name: str) -> Plugins:
        """Load a plugin's main module. If that fails, report it, and return no plugin."""
        plugins = self._empty()
        try:
            plugins.add_installed(name, self.index.points)
        except PluginError as error:
            self.report(error)
        return plugins

    def load_lock_module(self, name: str) -> Plugins:
        """Load the module of a plugin that may have a lock manager, with its settings. See :meth:`lock_managers`.

        A broken plugin that declares no lock manager is reported and skipped. That cannot lead to a write with the
        wrong kind of lock: the comm folder records which kind its writers must use, and any other is refused.
        """
        if name not in self._lock_modules:
            if self._declares_locks(name):
                plugins = self._empty()
                plugins.add_lock_module(name, self.index.points)
            else:
                plugins = self.load(name)
            if self.config is not None:
                plugins.read_lock_settings(self.config)
            self._lock_modules[name] = plugins
        return self._lock_modules[name]

    def harnesses(self) -> list[HarnessKind]:
        """Return the agent programs of these and of the default plugins, without importing any plugin."""
        names = dict.fromkeys([*DEFAULT_PLUGINS, *self.names])
        return [self._harness_kind(name) for name in names if name in self.index.harnesses]

    def open_delivery(self, context: Context) -> OwnDelivery:
        """Return the means by which this process files mail in a comm folder itself."""
        from sotbus.plugin.own_delivery import OwnDelivery

        loaders = [partial(self.load, name) for name in self.having("sotbus_delivery")]
        return OwnDelivery(context, self.config, self.index, loaders)

    def _is_installed(self, name: str) -> bool:
        return any(point.name == name for point in self.index.points)

    def _declares_locks(self, name: str) -> bool:
        return bool(offers(name, LOCK_GROUP, self.index.points))

    def _lock_manager_factory(self, name: str) -> Factory:
        return lambda mount, machine_id: self.load_lock_module(name).lock_manager(mount, machine_id, DEFAULTS)

    def _harness_kind(self, name: str) -> HarnessKind:
        row = self.index.harnesses[name]

        def load() -> BaseHarness:
            from sotbus.plugin.base_harness import UnknownHarness

            found = self.load(name).harnesses()
            return found[0][1] if found else UnknownHarness(row["name"])

        return HarnessKind.from_row(row, load)

    def _empty(self) -> Plugins:
        from sotbus.plugin.manager import Plugins  # a send through the node needs no pluggy

        return Plugins(self.report)


class ProcessPlugins:
    """The default plugins, which a process has whatever its config says, or if it reads none.

    They say how file systems behave, which lock sot-comm prescribes for a mount, and which processes are agents. They
    also append to the mailboxes for which no configured plugin does. Nothing is read or loaded before it is needed.

    ``file_systems`` and ``harnesses`` are the process's tables, to which the configured plugins add.
    """

    def __init__(self) -> None:
        self.file_systems: FileSystemTable = FileSystemTable(self)
        self.harnesses: HarnessTable = HarnessTable(lambda: self._find_catalog().harnesses())
        self._catalog: Catalog | None = None
        self._descriptions: dict[str, list[FileSystem]] = {}
        self._appenders: Sequence[Appender] = ()

    def __reduce__(self) -> str:
        """Pickle the plugins as a reference, so that a ``Box`` or a ``Folder`` can go to a worker process."""
        return "DEFAULTS"

    def use_index(self, index: Index) -> None:
        """Find the plugins in an index that was just read, unless they have been found already."""
        self._catalog = self._catalog or _catalog_defaults(index)

    def describe_file_systems(self) -> Iterator[FileSystem]:
        """Yield the descriptions of file systems. *Errors*: PluginError if the installation is damaged."""
        for name in STORAGE_PLUGINS:
            if name not in self._descriptions:  # of two threads' results, the first stays
                self._descriptions.setdefault(name, self._find_catalog().load_lock_module(name).file_systems())
            yield from self._descriptions[name]

    def opens_plainly(self, fstype: str) -> bool:
        """Check, without loading a plugin, that this type is described as local, and as needing only open(2)."""
        return fstype in self._find_catalog().index.plain_types

    def specified_lock_manager(self, mount: Mount | None, machine_id: str | None) -> LockManager | None:
        """Return the lock manager that sot-comm prescribes for a mount, or None if it prescribes the fallback."""
        for name in STORAGE_PLUGINS:
            for manager in self._find_catalog().load_lock_module(name).offered_lock_managers(mount, machine_id):
                return manager
        return None

    def find_appender(self, inbox: Inbox) -> Appender:
        """Return the delivery that appends to a mailbox."""
        if not self._appenders:
            from sotbus.plugin.own_delivery import load_appenders

            self._appenders = load_appenders(self._find_catalog().index, inbox.folder)
        return next(appender for appender in self._appenders if appender.suits(inbox))

    def open_delivery(self, context: Context) -> OwnDelivery:
        """Return the means by which a process without a config files mail in a comm folder."""
        return self._find_catalog().open_delivery(context)

    def packages(self) -> Iterable[str]:
        """Return the top-level packages of the plugins that an upgrade of sotbus replaces."""
        points = self._find_catalog().index.points
        return {point.module.partition(".")[0] for point in points if point.distribution == OWN_DISTRIBUTION}

    def _find_catalog(self) -> Catalog:
        if self._catalog is None:
            host, _ = read_host_names(os.environ)
            self._catalog = _catalog_defaults(read_index((), loader.cache_folder(os.environ), host))
        return self._catalog


def _catalog_defaults(index: Index) -> Catalog:
    return Catalog(DEFAULT_PLUGINS, index, lambda _: None)


DEFAULTS = ProcessPlugins()
"""This process's default plugins. Lower packages get them as an argument; see :mod:`sotbus.plugin.defaults`."""
