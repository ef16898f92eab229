"""The configured plugins, with one typed method per hook. No other module calls hooks.

Each plugin is called separately, in the config's order. An error names the plugin and its distribution, and the other
plugins are still called.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Container, Coroutine, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from functools import cached_property
from typing import Any

import pluggy

from sotbus import hookspecs
from sotbus.config.schema import PLUGIN
from sotbus.config.table import Problem, TableReader
from sotbus.config.typed_table import typed_table
from sotbus.errors import ConfigError, PluginError, SotbusError
from sotbus.folder.lock.managers import identity_of, is_fallback
from sotbus.machine import harnesses, mounts
from sotbus.machine.mounts import Mount
from sotbus.plugin import locations
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, EntryPoint, described, entry_points, not_installed, offers
from sotbus.plugin.error_text import flatten, one_line
from sotbus.plugin.faults import Fault, PluginFaults, Report, kind_of
from sotbus.plugin.guards import (
    CALL_S,
    GuardedDelivery,
    GuardedHarness,
    GuardedLinkDelivery,
    GuardedLockManager,
    GuardedScheduler,
    GuardedTransport,
    GuardedWaker,
    with_guarded_functions,
)
from sotbus.protocols import Addresses, BoxFacts, Delivery, Identity, LinkMethod, LockManager

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer

LOCK_MANAGER_HOOK = "sotbus_lock_manager"
FILE_SYSTEMS_HOOK = "sotbus_file_systems"
SETTINGS_HOOK = "sotbus_settings"
DELIVERY_HOOK = "sotbus_delivery"

LINK = "its link"
"""The name of the fault of a plugin that should carry a peer's mail, and has no delivery."""

PROTOCOLS = {
    LOCK_MANAGER_HOOK: "LockManager",
    "sotbus_wake": "Waker",
    "sotbus_scheduler": "Scheduler",
    "sotbus_harness": "Harness",
}

REQUIRED = {
    "LockManager": ("identity", "hold"),
    "Delivery": ("reaches", "deliver"),
    "Transport": ("reaches", "request"),
    "Waker": ("wake",),
    "Scheduler": ("name", "query"),
    "Harness": ("name",),
}
"""The members without which an object is of no use. If another one is missing, only the calls of that one fail."""


@dataclasses.dataclass(frozen=True)
class Loaded:
    """A loaded plugin: its name, distribution and module, and the hooks that it implements."""

    name: str
    distribution: str
    version: str
    module: str
    hooks: tuple[str, ...]

    @cached_property
    def described(self) -> str:
        """The plugin's name and distribution, for error messages."""
        return f"plugin {self.name!r} ({self.distribution} {self.version})"


class Plugins:
    """The loaded plugins of one process.

    :param report: called with the error if a plugin raises; the other plugins are still called. If it is a
        :class:`PluginFaults`, it records the faults of the plugins and of their objects.
    :param settings: each plugin's parsed section of the config, by plugin name. A plugin's hooks receive its own
        section as ``box.settings``.
    """

    def __init__(self, report: Report, settings: Mapping[str, object] | None = None) -> None:
        self._manager = pluggy.PluginManager(hookspecs.PROJECT)
        self._manager.add_hookspecs(hookspecs)
        self.faults = PluginFaults.behind(report)
        self.settings = dict(settings or {})
        self.loaded: list[Loaded] = []
        self._claimed: set[tuple[str, type]] = set()
        self.ignored: list[Problem] = []
        self._callers: dict[tuple[str, str], pluggy.HookCaller] = {}
        self._borrowed_types: dict[str, type] = {}

    def __repr__(self) -> str:
        return f"<Plugins {', '.join(plugin.name for plugin in self.loaded) or 'none'}>"

    @classmethod
    def load(cls, names: Iterable[str], report: Report, *, if_installed: bool = False) -> Plugins:
        """Load the named plugins from their entry points.

        :param if_installed: skip a plugin that is not installed.

        *Errors*: :class:`PluginError`, naming the plugin, its distribution and the cause, if no distribution or more
        than one provides the plugin, if its import fails, or if it has an unknown hook or hook argument.
        """
        plugins, installed = cls(report), entry_points()
        for name in names:
            if not if_installed or any(point.name == name for point in installed):
                plugins.add_installed(name, installed)
        return plugins

    @classmethod
    def load_lock_manager(cls, name: str, report: Report, installed: list[EntryPoint]) -> Plugins:
        """Load only the module that a plugin names in the entry-point group ``sotbus.lock_managers``.

        Register the kinds of file system that the module describes. Return a :class:`Plugins` that holds only this
        module.

        *Errors*: :class:`PluginError`, as for :meth:`load`. It is also raised if the module provides neither a lock
        manager nor file system descriptions, or if a description is invalid, because writing to inboxes without them
        could be unsafe.
        """
        plugins = cls(report)
        point = _single_entry_point(name, LOCK_GROUP, installed)
        plugins.add(name, _import_plugin(name, point), described(point))
        if {LOCK_MANAGER_HOOK, FILE_SYSTEMS_HOOK}.isdisjoint(plugins.loaded[-1].hooks):
            raise PluginError(
                f"plugin {name!r} ({described(point)}) declares a lock manager in the entry-point group "
                f"{LOCK_GROUP}, but {point.value} has no hook {LOCK_MANAGER_HOOK}"
            )
        try:
            for kinds in map(tuple, plugins._caller(FILE_SYSTEMS_HOOK, name)()):
                if not all(isinstance(kind, mounts.FileSystem) and isinstance(kind.types, Set) for kind in kinds):
                    raise TypeError("expected instances of FileSystem, each with a set of types")
                mounts.register(name, kinds)
        except Exception as error:
            raise PluginError(f"{plugins.loaded[-1].described}: {FILE_SYSTEMS_HOOK}: {_cause(error)}") from error
        if plugins._locks_need_settings():
            plugins._borrow_settings_type(name, offers(name, GROUP, installed))
        return plugins

    def _locks_need_settings(self) -> bool:
        return any(
            "settings" in hook.argnames for hook in getattr(self._manager.hook, LOCK_MANAGER_HOOK).get_hookimpls()
        )

    def _borrow_settings_type(self, name: str, points: Iterable[EntryPoint]) -> None:
        """If the module just added declares no settings, take their type from the plugin's other module.

        *Errors*: PluginError if that cannot be loaded.
        """
        for point in points:
            if SETTINGS_HOOK not in self.loaded[-1].hooks and point.module != self.loaded[-1].module:
                other = Plugins(self.faults)
                other.add(name, _import_plugin(name, point), described(point))
                self._borrowed_types |= other.settings_types()

    def read_lock_settings(self, config: Config) -> None:
        """Parse the plugins' tables if a lock manager's hook takes settings. *Errors*: as :meth:`require_settings`."""
        if self._locks_need_settings():
            self.require_settings(config)

    @classmethod
    def configured(cls, config: Config, report: Report, *, if_installed: bool = False) -> Plugins:
        """Load the plugins in the config, and parse each one's table into its settings type.

        :param if_installed: see :meth:`load`.

        *Errors*: as for :meth:`load`; :class:`ConfigError` for the first problem that :meth:`read_settings` finds.
        """
        plugins = cls.load(config.plugins, report, if_installed=if_installed)
        plugins.require_settings(config)
        return plugins

    @classmethod
    def find_ignored(cls, config: Config) -> list[Problem]:
        """Return the unknown keys that a config tolerates, also those in the tables of the plugins that load."""
        plugins = cls(lambda _: None)
        for name in config.plugin_tables.keys() & config.plugins:
            with suppress(PluginError):  # whoever needs the plugin reports it
                plugins.add_installed(name)
        plugins.read_settings(config)
        return sorted([*config.ignored, *plugins.ignored], key=Problem.position)

    def require_settings(self, config: Config) -> None:
        """Call :meth:`read_settings`. *Errors*: ConfigError for the first problem."""
        for problems in self.read_settings(config).values():
            raise ConfigError(str(problems[0]))

    def read_settings(self, config: Config) -> dict[str, list[Problem]]:
        """Parse each loaded plugin's table in the config into ``settings``. Return the problems found.

        Unknown keys that the config tolerates are no problems, and are described in ``ignored``.
        """
        types = self.settings_types()
        problems = {}
        for plugin in self.loaded:
            table = config.plugin_tables.get(plugin.name)
            found = self._read_table(config, plugin, table, types.get(plugin.name))
            if ignored := [problem for problem in found if config.tolerates(problem)]:
                self.ignored += ignored
                unknown = [problem.keys[2:] for problem in ignored]
                rest = {key: value for key, value in (table or {}).items() if (key,) not in unknown}
                found = [] if () in unknown else self._read_table(config, plugin, rest, types.get(plugin.name))
            if found:
                problems[plugin.name] = found
        return problems

    def _read_table(
        self, config: Config, plugin: Loaded, table: Mapping[str, object] | None, kind: type | None
    ) -> list[Problem]:
        """Parse a plugin's table into ``settings``, and return its problems, each in the file that has its key."""
        name, reader = plugin.name, TableReader("", dict)
        if kind is not None:
            try:
                self.settings[name] = typed_table(reader, name, table or {}, kind)
            except Exception as error:
                reader.wrong((PLUGIN, name), f"{plugin.described}: its settings type raised {_cause(error)}")
        elif table is not None and (failed := self._failure(plugin, SETTINGS_HOOK)):
            reader.wrong((PLUGIN, name), f"[plugin.{name}] cannot be read: {failed.text}")
        elif table is not None:
            reader.wrong((PLUGIN, name), f"[plugin.{name}] belongs to a plugin that has no settings", is_unknown=True)
        for problem in reader.problems:
            problem.file, problem.line = config.locate_plugin(name) if table is None else config.locate(problem.keys)
            problem.text = one_line(problem.text)
        return reader.by_line()

    def add_installed(self, name: str, installed: list[EntryPoint] | None = None) -> None:
        """Load one plugin from its entry point. *Errors*: as for :meth:`load`."""
        installed = installed or entry_points()
        declared = offers(name, LOCK_GROUP, installed)
        point = _single_entry_point(
            name, GROUP if offers(name, GROUP, installed) or not declared else LOCK_GROUP, installed
        )
        if point.distribution != hookspecs.PROJECT:  # first, since the import may hang
            self.faults.claim(f"plugin {name!r} ({described(point)})", point.module.partition(".")[0])
        plugin = _import_plugin(name, point)
        if (
            hasattr(plugin, FILE_SYSTEMS_HOOK)
            and name not in mounts.BUNDLED
            and not any(hasattr(_import_plugin(name, lock_point), FILE_SYSTEMS_HOOK) for lock_point in declared)
        ):
            raise PluginError(
                f"plugin {name!r} ({described(point)}): commands would not call its {FILE_SYSTEMS_HOOK}",
                hint=f"list the module with that hook in the entry-point group {LOCK_GROUP}",
            )
        self.add(name, plugin, described(point))
        self._borrow_settings_type(name, declared)

    def add(self, name: str, plugin: object, distribution: str = "no distribution") -> None:
        """Register a plugin object under a name. *Errors*: :class:`PluginError`, as for :meth:`load`."""
        if any(other.name == name for other in self.loaded):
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
        self.loaded.append(loaded := Loaded(name, title, version, module, hooks))
        self.faults.register(loaded.described, name)
        self._claim(loaded, plugin)

    def _claim(self, plugin: Loaded, owner: object) -> None:
        if plugin.distribution != hookspecs.PROJECT and (plugin.name, type(owner)) not in self._claimed:
            self._claimed.add((plugin.name, type(owner)))
            self.faults.claim(plugin.described, locations.package_of(owner), type(owner).__name__)

    def settings_types(self) -> dict[str, type]:
        """Return the dataclass for each plugin's table in the config, by plugin name."""
        own = {plugin.name: kind for plugin, kind in self._call_each(SETTINGS_HOOK, lambda _: {})}
        return self._borrowed_types | own

    def lock_manager(self, mount: Mount | None, machine_id: str | None) -> LockManager | None:
        """Return the first acceptable lock manager (which locks inbox files) that a plugin has for the mount, or None.

        Each manager has an ``identity`` string that names its way of locking. If the sot-comm specification defines an
        identity for this kind of mount, only a manager with that identity is acceptable.

        On any other mount, a manager may have the fallback identity ``none@...``, or one that its plugin invented. It
        may not have an identity that the specification defines for a different kind of mount.
        """
        specified = identity_of(mount, machine_id)
        for guarded, identity in self.offered_lock_managers(mount, machine_id):
            if identity == specified:
                return guarded
            if machine_id and is_fallback(specified):
                if not is_fallback(identity) and mounts.of_lock(identity) not in (*mounts.bundled(), mounts.DECLARED):
                    return guarded
                problem = f"returned a lock manager that claims {identity!r}, but the mount's identity is {specified!r}"
                self.faults.pass_over(Fault.of(guarded.plugin, LOCK_MANAGER_HOOK, problem, guarded.inner))
        return None

    def offered_lock_managers(
        self, mount: Mount | None, machine_id: str | None
    ) -> Iterator[tuple[GuardedLockManager, str]]:
        """Yield each lock manager that a plugin returns for the mount, acceptable or not, with its identity."""
        asked = {"mount": mount, "machine_id": machine_id}
        for plugin, manager in self._call_each(
            LOCK_MANAGER_HOOK, lambda name: {**asked, "settings": self.settings.get(name)}
        ):
            guarded = GuardedLockManager(plugin.described, manager, self.faults)
            try:
                identity = guarded.identity
            except PluginError as error:
                self.faults(error)
            else:
                yield guarded, identity

    def addresses(self, host: str) -> dict[str, Addresses]:
        """Return the peer addresses that each plugin supports, by plugin name, in the config's order.

        :param host: this box's host name.
        """
        asked = {"host": host}
        found = self._call_each("sotbus_addresses", lambda name: {**asked, "settings": self.settings.get(name)})
        return {
            plugin.name: with_guarded_functions(plugin.described, made, self.faults, check=[ValueError], identify=[])
            for plugin, made in found
        }

    def address_problem(self, host: str, address: str) -> str:
        """Validate a peer's address. Return ``expected ...`` with the correct form, or ``""`` if it is acceptable."""
        known = self.addresses(host).values()
        for addresses in known:
            if addresses.has(address):
                try:
                    addresses.check(address)
                except ValueError as error:
                    return one_line(f"expected {error}")
                return ""
        if not known:  # the hook is optional, so a transport may dial addresses that it does not declare
            return ""
        return f"expected {' or '.join(addresses.form for addresses in known)} (supported by the loaded plugins)"

    def link_methods(self) -> dict[str, LinkMethod]:
        """Return the way in which each plugin's transport pairs nodes, by plugin name."""
        found = self._call_each("sotbus_pairing", lambda name: {"settings": self.settings.get(name)})
        return {
            plugin.name: with_guarded_functions(plugin.described, method, self.faults, dial=[ValueError])
            for plugin, method in found
        }

    def carrier(self, host: str, peer: Peer) -> str:
        """Return the name of the plugin that a peer's entry selects by ``via`` or by its address; ``""`` if none."""
        known = self.addresses(host).items()
        return peer.via or next((name for name, own in known if peer.address and own.has(peer.address)), "")

    def needs_key(self, host: str, peer: Peer) -> bool:
        """Return whether a peer's entry must have a public key. Its address must be valid."""
        method = self.link_methods().get(self.carrier(host, peer))
        return self.identify(host, peer.address) is None and (method is None or method.needs_key)

    def keyless_transports(self, host: str) -> list[str]:
        """Return the plugins that link nodes without keys, provided that no other plugin links nodes with them."""
        methods = self.link_methods()
        unpaired = (own for name, own in self.addresses(host).items() if name not in methods)
        if any(method.needs_key for method in methods.values()) or any(own.identify is None for own in unpaired):
            return []
        return list(methods)

    def variables(self) -> list[str]:
        """Return the names of the environment variables that the plugins need in the node."""
        return [name for _, names in self._call_each("sotbus_environment", lambda _: {}) for name in names]

    def node_variables(self, config: Config) -> list[str]:
        """Return the variables that setup saves and the node renews. *Errors*: PluginError.

        A login to a cluster needs those of a link over ssh, even if that plugin is not enabled.
        """
        names = self.variables()
        if config.clusters:
            names += Plugins.load(["ssh"], self.faults).variables()
        return list(dict.fromkeys(names))

    def identify(self, host: str, address: str | None) -> Identity | None:
        """Return the :class:`Identity` that a peer's address contains. The address must be valid.

        Return None if the peer is identified by its public key instead.
        """
        known = self.addresses(host).values()
        return next(
            (
                addresses.identify(address)
                for addresses in known
                if address and addresses.identify and addresses.has(address)
            ),
            None,
        )

    def identity(self) -> Identity | None:
        """Return this node's :class:`Identity` (its name, taken from a credential), or None if no plugin provides one.

        The first plugin that provides an identity wins.

        *Errors*: the plugin's own SotbusError; PluginError.
        """
        for plugin, found in self._call_each(
            "sotbus_identity", lambda name: {"settings": self.settings.get(name)}, is_fatal=True
        ):
            identity: Identity = with_guarded_functions(plugin.described, found, self.faults, check=[])
            return identity
        return None

    def server_configs(self, box: BoxFacts, server: str, folder: str) -> list[str]:
        """Return the config texts that plugins generate for the servers, such as NATS, through which they link nodes.

        *Errors*: a SotbusError that a plugin raises; PluginError for any other failure of a plugin.
        """
        asked = {"server": server, "folder": folder}
        found = self._call_each(
            "sotbus_server_config", lambda name: {"box": self.facts_for(box, name), **asked}, is_fatal=True
        )
        return [str(text) for _, text in found]

    def deliveries(self, box: BoxFacts) -> list[tuple[str, Delivery]]:
        """Return each plugin's name and :class:`Delivery`, wrapped to catch its errors, in the config's order."""
        from sotbus.plugin.link_delivery import LinkDelivery

        found: list[tuple[str, Delivery]] = []
        for plugin, made in self._call_each(DELIVERY_HOOK, lambda name: {"box": self.facts_for(box, name)}):
            if not isinstance(made, LinkDelivery):
                found.append((plugin.name, GuardedDelivery(plugin.described, made, self.faults)))
                continue
            self._claim(plugin, made.transport)
            made.transport = GuardedTransport(plugin.described, made.transport, self.faults, box.peers)
            is_ours = type(made) is LinkDelivery  # so only its transport needs a guard
            found.append((plugin.name, made if is_ours else GuardedLinkDelivery(plugin.described, made, self.faults)))
        self.check_carriers(box, [name for name, _ in found])
        return found

    def check_carriers(self, box: BoxFacts, delivering: Container[str]) -> None:
        """Record a fault of each third-party plugin that a peer's entry selects, but that has no delivery.

        :param delivering: the names of the plugins that have one.
        """
        for plugin in self.loaded:
            if plugin.described not in self.faults.third_party or plugin.name in delivering:
                continue
            stranded = [peer.name for peer in box.peers if self.carrier(box.host, peer) == plugin.name]
            if stranded and not self._failure(plugin, DELIVERY_HOOK):
                why = "returned None" if DELIVERY_HOOK in plugin.hooks else "is not marked with @hookimpl, or missing"
                problem = f"to {', '.join(stranded)} is missing: {DELIVERY_HOOK} {why}"
                module = self._manager.get_plugin(plugin.name)
                self.faults.add(Fault(plugin.described, LINK, problem, locations.definition(module, DELIVERY_HOOK)))
            else:
                self.faults.end(plugin.described, LINK)

    def _failure(self, plugin: Loaded, hook: str) -> Fault | None:
        """Return the fault of a plugin's hook, if its last call failed."""
        return next((fault for fault in self.faults.current(hook) if fault.plugin == plugin.described), None)

    def wakers(self, box: BoxFacts) -> list[tuple[str, GuardedWaker]]:
        """Return each plugin's name and :class:`Waker`, wrapped to catch its errors, in the config's order."""
        found = self._call_each("sotbus_wake", lambda name: {"box": self.facts_for(box, name)})
        return [(plugin.name, GuardedWaker(plugin.described, made, self.faults)) for plugin, made in found]

    def schedulers(self) -> list[tuple[str, GuardedScheduler]]:
        """Return each plugin's name and :class:`Scheduler`, wrapped to catch its errors, in the config's order."""
        found = self._call_each("sotbus_scheduler", lambda name: {"settings": self.settings.get(name)})
        return [(plugin.name, GuardedScheduler(plugin.described, made, self.faults)) for plugin, made in found]

    def harnesses(self) -> list[tuple[str, GuardedHarness]]:
        """Return each plugin's name and :class:`Harness`, wrapped to catch its errors, in the config's order."""
        found = self._call_each("sotbus_harness", lambda _: {})
        return [(plugin.name, GuardedHarness(plugin.described, made, self.faults)) for plugin, made in found]

    def facts_for(self, box: BoxFacts, name: str) -> BoxFacts:
        """Return the copy of ``box`` that is passed to one plugin.

        The copy has that plugin's settings, and omits the peers that other plugins connect to.
        """
        if not box.peers:
            return dataclasses.replace(box, settings=self.settings.get(name))
        own, method = self.addresses(box.host).get(name), self.link_methods().get(name)

        def is_for_it(peer: Peer) -> bool:
            if peer.via:
                return peer.via == name
            if own is not None and peer.address is not None:
                return own.has(peer.address)
            is_keyless = method is not None and not method.needs_key  # it could not tell this peer from an impostor
            return not is_keyless and (own is not None or bool(peer.public_key))

        return dataclasses.replace(box, settings=self.settings.get(name), peers=tuple(filter(is_for_it, box.peers)))

    def _call_each(
        self, hook: str, arguments: Callable[[str], dict[str, Any]], *, is_fatal: bool = False
    ) -> Iterator[tuple[Loaded, Any]]:
        """Call a hook on each plugin in order, and yield the plugin with its result.

        A plugin that returns None is skipped. One that raises or returns the wrong kind of thing is skipped too, and
        its fault is recorded and reported.

        :param arguments: takes a plugin's name, and returns the hook's arguments for that plugin.
        :param is_fatal: raise the error of a plugin instead.
        """
        for plugin in self.loaded:
            if hook not in plugin.hooks:
                continue
            answer = self._call(plugin, hook, arguments(plugin.name))
            if not isinstance(answer, Fault):
                self.faults.end(plugin.described, hook)
                if answer is not None:
                    self._claim(plugin, answer)
                    yield plugin, answer
            elif is_fatal:
                raise answer.error()
            else:
                self.faults.pass_over(answer)

    def _call(self, plugin: Loaded, hook: str, arguments: dict[str, Any]) -> object:
        """Call one plugin's hook, and return its result or a :class:`Fault`."""
        module = self._manager.get_plugin(plugin.name)
        try:
            with self.faults.watching(plugin.described, hook, module, CALL_S):
                answer = self._caller(hook, plugin.name)(**arguments)
        except SotbusError as error:  # no bug: it names the user's setting or file that is at fault
            flatten(error)
            return Fault(plugin.described, hook, f"refused to run: {error}", hint=error.hint, original=error)
        except Exception as error:
            return Fault.raised(plugin.described, hook, error, module)
        if isinstance(answer, list) and hook != LOCK_MANAGER_HOOK:  # without firstresult, pluggy returns a list
            answer = answer[0] if answer else None
        if isinstance(answer, Coroutine):
            answer.close()
            return self._fault(plugin, hook, "is async; hooks must be synchronous")
        if answer is not None and (mistake := _mistake(hook, answer)):
            return self._fault(plugin, hook, f"returned {mistake}")
        return answer

    def _fault(self, plugin: Loaded, hook: str, problem: str) -> Fault:
        return Fault.of(plugin.described, hook, problem, self._manager.get_plugin(plugin.name))

    def _caller(self, hook: str, name: str) -> pluggy.HookCaller:
        """Return a hook caller that calls only this plugin's implementation."""
        caller = self._callers.get((hook, name))
        if caller is None:
            others = [plugin for other, plugin in self._manager.list_name_plugin() if other != name]
            caller = self._callers[hook, name] = self._manager.subset_hook_caller(hook, others)
        return caller


def _single_entry_point(name: str, group: str, installed: list[EntryPoint]) -> EntryPoint:
    """Return a plugin's entry point in a group. *Errors*: PluginError unless exactly one distribution provides it."""
    found = offers(name, group, installed)
    if name in harnesses.BUNDLED:  # a third-party plugin for this agent overrides the bundled one
        found = [point for point in found if point.distribution != hookspecs.PROJECT] or found
    if not found:
        raise not_installed(name, installed)
    if len({described(point) for point in found}) > 1:
        both = " and ".join(sorted(described(point) for point in found))
        raise PluginError(f"plugin {name!r} is provided by {both}", hint="uninstall one of them")
    return found[0]


def _import_plugin(name: str, point: EntryPoint) -> object:
    """Import and return an entry point's object. *Errors*: PluginError."""
    try:
        return point.load()
    except (Exception, SystemExit) as error:
        raise PluginError(
            f"plugin {name!r} ({described(point)}) cannot be imported from {point.value}: {_cause(error)}"
        ) from error


def _mistake(hook: str, answer: object) -> str:
    """Describe a hook's result if it is the wrong kind of thing, and otherwise return ``""``."""
    if hook == DELIVERY_HOOK:
        return _delivery_mistake(answer)
    if hook in PROTOCOLS:
        mistake = _protocol_mistake(answer, PROTOCOLS[hook])
        only_notifies = mistake and hook == "sotbus_wake" and _lacks(answer, "wake") and not _lacks(answer, "notify")
        return "" if only_notifies else mistake
    if hook == "sotbus_settings" and not (isinstance(answer, type) and dataclasses.is_dataclass(answer)):
        return f"{kind_of(answer)}, not a class that is a dataclass"
    if hook == "sotbus_environment" and not (
        isinstance(answer, list | tuple) and all(isinstance(name, str) and name.isidentifier() for name in answer)
    ):
        return f"{kind_of(answer)}, not a list of names of variables"
    kind = {"sotbus_addresses": Addresses, "sotbus_pairing": LinkMethod, "sotbus_identity": Identity}.get(hook, object)
    return "" if isinstance(answer, kind) else f"{kind_of(answer)}, not an instance of {kind.__name__}"


def _delivery_mistake(answer: object) -> str:
    from sotbus.plugin.link_delivery import LinkDelivery

    if isinstance(answer, LinkDelivery):
        mistake = _protocol_mistake(getattr(answer, "transport", None), "Transport")
        if mistake and type(answer).ask is not LinkDelivery.ask and hasattr(answer, "transport"):
            return ""  # this subclass may not use its transport
        return mistake and f"a LinkDelivery around {mistake}"
    if _lacks(answer, "deliver") and not _lacks(answer, "request"):
        return f"a Transport ({kind_of(answer)}), not a Delivery; return LinkDelivery(transport) instead"
    return _protocol_mistake(answer, "Delivery")


def _protocol_mistake(answer: object, protocol: str) -> str:
    if missing := [name for name in REQUIRED[protocol] if _lacks(answer, name)]:
        return f"{kind_of(answer)}, not a {protocol}: it has no {' and no '.join(map(repr, missing))}"
    if isinstance(answer, type) and any(
        inspect.isfunction(member := inspect.getattr_static(answer, name, None)) or isinstance(member, property)
        for name in (*REQUIRED[protocol], "runs_in")
    ):
        return f"{kind_of(answer)}, not an instance of it"
    return ""


def _lacks(answer: object, name: str) -> bool:
    """Return whether an object has no such member. One that raises is there, and is reported when it is used."""
    try:
        getattr(answer, name)
    except Exception as error:
        return isinstance(error, AttributeError) and error.name in (name, None)
    return False


def _cause(error: BaseException) -> str:
    """Describe an exception, with the plugin's own file and line if its traceback has them."""
    where = Fault.raised("", "", error, None).where
    return f"{type(error).__name__}: {error}{f' (at {where})' if where else ''}"
