"""The plugins that the config names, with one typed method per hook; no other module calls hooks.

Each implementation is called by itself, in the order of the config's list. An error names the plugin and its
distribution, and the other plugins are called all the same.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Set
from typing import Any

import pluggy

from sotbus.comm.lock.managers import identity_of, is_fallback
from sotbus.config.schema import PLUGIN
from sotbus.config.table import Problem, TableReader
from sotbus.config.typed_table import typed_table
from sotbus.errors import ConfigError, PluginError, SotbusError
from sotbus.machine import file_systems, harnesses
from sotbus.machine.mounts import Mount
from sotbus.plugin import hookspecs
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, EntryPoint, described, entry_points, offers
from sotbus.plugin.guards import GuardedDelivery, GuardedHarness, GuardedLockManager, GuardedTransport, GuardedWaker
from sotbus.plugin.protocols import Addresses, BoxFacts, Delivery, Identity, LockManager, Waker

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer

LOCK_MANAGER_HOOK = "sotbus_lock_manager"
FILE_SYSTEMS_HOOK = "sotbus_file_systems"


@dataclasses.dataclass(frozen=True)
class Loaded:
    """One loaded plugin: its name, where it comes from, and the hooks that it implements."""

    name: str
    distribution: str
    version: str
    module: str
    hooks: tuple[str, ...]

    @property
    def described(self) -> str:
        """The plugin and its distribution, as errors name it."""
        return f"plugin {self.name!r} ({self.distribution} {self.version})"


Report = Callable[[SotbusError], object]
"""Receives an error for the person: the plugin's own SotbusError, or a PluginError that names the plugin."""


class Plugins:
    """The loaded plugins of one process.

    :param report: receives the errors of plugins that raise while the others go on.
    :param settings: typed tables by plugin name, handed to that plugin as ``box.settings``.
    """

    def __init__(self, report: Report, settings: Mapping[str, object] | None = None) -> None:
        self._manager = pluggy.PluginManager(hookspecs.PROJECT)
        self._manager.add_hookspecs(hookspecs)
        self._report = report
        self.settings = dict(settings or {})
        self.loaded: list[Loaded] = []
        self._callers: dict[tuple[str, str], pluggy.HookCaller] = {}

    def __repr__(self) -> str:
        return f"<Plugins {', '.join(one.name for one in self.loaded) or 'none'}>"

    @classmethod
    def load(cls, names: Iterable[str], report: Report) -> Plugins:
        """Load the named plugins from their entry points.

        *Errors*: :class:`PluginError` with plugin, distribution and cause: no distribution has the name, or two have;
        it raises at import; a hook or an argument of one is unknown.
        """
        plugins, installed = cls(report), entry_points()
        for name in names:
            plugins.add_installed(name, installed)
        return plugins

    @classmethod
    def load_lock_manager(cls, name: str, report: Report, installed: list[EntryPoint]) -> Plugins:
        """Load only what a plugin declares in the group ``sotbus.lock_managers``, and register its file systems.

        *Errors*: :class:`PluginError`, as :meth:`load`; also for one that has neither hook there, or whose
        file systems are invalid: to go on without them could be unsafe.
        """
        plugins = cls(report)
        point = _only(name, LOCK_GROUP, installed)
        plugins.add(name, _imported(name, point), described(point))
        if {LOCK_MANAGER_HOOK, FILE_SYSTEMS_HOOK}.isdisjoint(plugins.loaded[-1].hooks):
            raise PluginError(
                f"plugin {name!r} ({described(point)}) declares a lock manager in the entry-point group "
                f"{LOCK_GROUP}, but {point.value} has no hook {LOCK_MANAGER_HOOK}"
            )
        try:
            for kinds in map(tuple, plugins._caller(FILE_SYSTEMS_HOOK, name)()):
                if not all(isinstance(one, file_systems.FileSystem) and isinstance(one.types, Set) for one in kinds):
                    raise TypeError("expected instances of FileSystem, each with a set of types")
                file_systems.register(name, kinds)
        except Exception as error:
            raise PluginError(f"{plugins.loaded[-1].described}: {FILE_SYSTEMS_HOOK}: {_cause(error)}") from error
        return plugins

    @classmethod
    def configured(cls, config: Config, report: Report) -> Plugins:
        """Load what the config names, each with its own table as its own type.

        *Errors*: as :meth:`load`; :class:`ConfigError` for the first problem of :meth:`read_settings`.
        """
        plugins = cls.load(config.plugins, report)
        for problems in plugins.read_settings(config).values():
            raise ConfigError(str(problems[0]))
        return plugins

    def read_settings(self, config: Config) -> dict[str, list[Problem]]:
        """Read the tables of the loaded plugins into ``settings``, and return the problems of the invalid ones."""
        types = self.settings_types()
        problems = {}
        for one in self.loaded:
            reader = TableReader(config.path or "the config", lambda: config.lines)
            name, table = one.name, config.plugin_tables.get(one.name)
            if name in types:
                try:
                    self.settings[name] = typed_table(reader, name, table or {}, types[name])
                except Exception as error:
                    reader.wrong((PLUGIN, name), f"{one.described}: its settings type raised {_cause(error)}")
            elif table is not None:
                reader.wrong((PLUGIN, name), f"[plugin.{name}] belongs to a plugin that has no settings")
            if reader.problems:
                problems[name] = reader.by_line()
        return problems

    def add_installed(self, name: str, installed: list[EntryPoint] | None = None) -> None:
        """Load one plugin from its entry point. *Errors*: as :meth:`load`."""
        installed = installed or entry_points()
        declared = offers(name, LOCK_GROUP, installed)
        point = _only(name, GROUP if offers(name, GROUP, installed) or not declared else LOCK_GROUP, installed)
        plugin = _imported(name, point)
        if (
            hasattr(plugin, FILE_SYSTEMS_HOOK)
            and name not in file_systems.BUNDLED
            and not any(hasattr(_imported(name, one), FILE_SYSTEMS_HOOK) for one in declared)
        ):
            raise PluginError(
                f"plugin {name!r} ({described(point)}): commands would not call its {FILE_SYSTEMS_HOOK}",
                hint=f"list the module with that hook in the entry-point group {LOCK_GROUP}",
            )
        self.add(name, plugin, described(point))

    def add(self, name: str, plugin: object, distribution: str = "no distribution") -> None:
        """Register a plugin object under a name. *Errors*: :class:`PluginError`, as :meth:`load`."""
        if any(one.name == name for one in self.loaded):
            raise PluginError(f"plugin {name!r} ({distribution}): the name is already used by another loaded plugin")
        self._callers.clear()
        try:
            hash(plugin)
            self._manager.register(plugin, name)
            self._manager.check_pending()
        except (TypeError, ValueError, pluggy.PluginValidationError) as error:
            if self._manager.get_plugin(name) is plugin:
                self._manager.unregister(name=name)
            raise PluginError(f"plugin {name!r} ({distribution}) cannot be registered: {_cause(error)}") from error
        hooks = tuple(sorted(caller.name for caller in self._manager.get_hookcallers(plugin) or []))
        title, _, version = distribution.partition(" ")
        module = getattr(plugin, "__name__", type(plugin).__name__)
        self.loaded.append(Loaded(name, title, version, module, hooks))

    def settings_types(self) -> dict[str, type]:
        """The type of each plugin's own TOML table, by plugin name."""
        found = {}
        for one, kind in self._each("sotbus_settings", lambda _: {}):
            if not (isinstance(kind, type) and dataclasses.is_dataclass(kind)):
                self._report(
                    PluginError(f"{one.described}: sotbus_settings returned {kind!r}, which is not a dataclass")
                )
            else:
                found[one.name] = kind
        return found

    def lock_manager(self, mount: Mount | None, machine_id: str | None) -> LockManager | None:
        """The lock manager of the first plugin that has one for the mount, or None.

        Where the sot-comm specification names an identity for the mount, the manager must have that one. Where it has
        only ``none@``, the manager must not claim one of the specification's.
        """
        specified = identity_of(mount, machine_id)
        asked = {"mount": mount, "machine_id": machine_id}
        for one, manager in self._each("sotbus_lock_manager", lambda _: asked):
            guarded = GuardedLockManager(one.described, manager)
            try:
                identity = guarded.identity
            except PluginError as error:
                self._report(error)
                continue
            if identity == specified:
                return guarded
            if machine_id and is_fallback(specified):
                if not is_fallback(identity) and file_systems.of_lock(identity) not in file_systems.bundled():
                    return guarded
                self._report(
                    PluginError(
                        f"{one.described}: its lock manager claims {identity!r}, but the mount's identity is "
                        f"{specified!r}"
                    )
                )
        return None

    def addresses(self, host: str) -> dict[str, Addresses]:
        """Which addresses each plugin dials, by plugin name, in the config's order.

        :param host: this box's host name.
        """
        asked = {"host": host}
        found = self._each("sotbus_addresses", lambda name: {**asked, "settings": self.settings.get(name)})
        return {one.name: made for one, made in found}

    def address_problem(self, host: str, address: str) -> str:
        """What is expected instead of a peer's address; ``""`` where a loaded plugin dials it."""
        known = self.addresses(host).values()
        for one in known:
            if one.has(address):
                try:
                    one.check(address)
                except ValueError as error:
                    return f"expected {error}"
                return ""
        if not known:  # the hook is optional, so a transport may dial addresses that it does not declare
            return ""
        return f"expected {' or '.join(one.form for one in known)} (supported by the loaded plugins)"

    def identify(self, host: str, address: str | None) -> Identity | None:
        """The identity that a peer's valid address names; None if such a peer is known by its public key."""
        known = self.addresses(host).values()
        return next((one.identify(address) for one in known if address and one.identify and one.has(address)), None)

    def identity(self) -> Identity | None:
        """This node's identity, from the first plugin that has one. *Errors*: the plugin's SotbusError; PluginError."""
        for one, found in self._each("sotbus_identity", lambda name: {"settings": self.settings.get(name)}, _fail):
            if not isinstance(found, Identity):
                raise PluginError(f"{one.described}: sotbus_identity returned {found!r}, which is not an Identity")
            return found
        return None

    def server_configs(self, box: BoxFacts, server: str, folder: str) -> list[str]:
        """Each plugin's config for its servers. *Errors*: as of :meth:`identity`."""
        asked = {"server": server, "folder": folder}
        found = self._each("sotbus_server_config", lambda name: {"box": self.facts_of(box, name), **asked}, _fail)
        return [str(text) for _, text in found]

    def deliveries(self, box: BoxFacts) -> list[tuple[str, Delivery]]:
        """Every plugin's way to reach mailboxes, by plugin name, in the config's order."""
        from sotbus.plugin.link_delivery import LinkDelivery

        found: list[tuple[str, Delivery]] = []
        for one, made in self._each("sotbus_delivery", lambda name: {"box": self.facts_of(box, name)}):
            if isinstance(made, LinkDelivery):  # ours, over the plugin's own transport
                made.transport = GuardedTransport(one.described, made.transport, self._report)
                found.append((one.name, made))
            else:
                found.append((one.name, GuardedDelivery(one.described, made, self._report)))
        return found

    def wakers(self, box: BoxFacts) -> list[tuple[str, Waker]]:
        """Every plugin's way to notify an idle session, by plugin name, in the config's order."""
        found = self._each("sotbus_wake", lambda name: {"box": self.facts_of(box, name)})
        return [(one.name, GuardedWaker(one.described, made, self._report)) for one, made in found]

    def harnesses(self) -> list[tuple[str, GuardedHarness]]:
        """Every plugin's kind of session, by plugin name, in the config's order."""
        found = self._each("sotbus_harness", lambda _: {})
        return [(one.name, GuardedHarness(one.described, made, self._report)) for one, made in found]

    def facts_of(self, box: BoxFacts, name: str) -> BoxFacts:
        """The facts for one plugin: with that plugin's settings, and without the peers that others dial."""
        own = self.addresses(box.host).get(name)

        def is_for_it(peer: Peer) -> bool:
            return bool(peer.public_key) if own is None else peer.address is None or own.has(peer.address)

        return dataclasses.replace(box, settings=self.settings.get(name), peers=tuple(filter(is_for_it, box.peers)))

    def _each(
        self, hook: str, arguments: Callable[[str], dict[str, Any]], report: Report | None = None
    ) -> Iterator[tuple[Loaded, Any]]:
        """Each plugin with its result of a hook, in order; None is left out, and an exception is reported."""
        report = report or self._report
        for one in self.loaded:
            if hook not in one.hooks:
                continue
            try:
                answer = self._caller(hook, one.name)(**arguments(one.name))
            except SotbusError as error:  # what is wrong is the person's own setting or file, which it names
                report(error)
                continue
            except Exception as error:
                report(PluginError(f"{one.described}: {hook} raised {_cause(error)}"))
                continue
            if isinstance(answer, list):  # a hook without firstresult answers a list of what is not None
                answer = answer[0] if answer else None
            if isinstance(answer, Coroutine):
                answer.close()
                report(PluginError(f"{one.described}: {hook} is async; hooks must be synchronous"))
            elif answer is not None:
                yield one, answer

    def _caller(self, hook: str, name: str) -> pluggy.HookCaller:
        """Calls one plugin's implementation of a hook."""
        caller = self._callers.get((hook, name))
        if caller is None:
            others = [plugin for other, plugin in self._manager.list_name_plugin() if other != name]
            caller = self._callers[hook, name] = self._manager.subset_hook_caller(hook, others)
        return caller


def _only(name: str, group: str, installed: list[EntryPoint]) -> EntryPoint:
    """A plugin's one entry point in a group. *Errors*: PluginError where nobody offers it, or two distributions do."""
    found = offers(name, group, installed)
    if name in harnesses.BUNDLED:  # a third party may have supported that agent first
        found = [point for point in found if point.distribution != hookspecs.PROJECT] or found
    if not found:
        known = sorted({point.name for point in installed})
        raise PluginError(
            f"plugin {name!r} is not installed; installed plugins: {', '.join(known) or 'none'}",
            hint="install its package, or remove it from 'plugins' in the config",
        )
    if len({described(point) for point in found}) > 1:
        both = " and ".join(sorted(described(point) for point in found))
        raise PluginError(f"plugin {name!r} is provided by {both}", hint="uninstall one of them")
    return found[0]


def _imported(name: str, point: EntryPoint) -> object:
    """What an entry point names. *Errors*: PluginError."""
    try:
        return point.load()
    except (Exception, SystemExit) as error:
        raise PluginError(
            f"plugin {name!r} ({described(point)}) cannot be imported from {point.value}: {_cause(error)}"
        ) from error


def _fail(error: SotbusError) -> None:
    raise error


def _cause(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"
