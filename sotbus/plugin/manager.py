"""The class that wraps pluggy's plugin manager, with one typed method for each hook. Nothing else calls a hook.

Each plugin is called separately, in the config's order. An error names the plugin and its distribution, and the other
plugins are still called.

``poll`` and the hooks of agents import this module, so each guard is imported by the method that needs it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from types import CoroutineType
from typing import TYPE_CHECKING, Any

import pluggy

from sotbus import hookspecs
from sotbus.errors import ConfigError, PluginError, SotbusError
from sotbus.machine.mounts import DECLARED
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, described, entry_points, find_entry_point, offers
from sotbus.plugin.error_text import flatten, one_line
from sotbus.plugin.faults import Fault, PluginFaults
from sotbus.plugin.hook_results import as_link, checked_file_systems, describe_mistake
from sotbus.plugin.loading import LoadedPlugin, describe_cause, import_plugin, register

if TYPE_CHECKING:
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.config.table import Problem
    from sotbus.machine.box import DefaultPlugins
    from sotbus.machine.mounts import FileSystem, Mount
    from sotbus.plugin.entry_points import EntryPoint
    from sotbus.plugin.faults import Report
    from sotbus.plugin.guard import GuardedLockManager
    from sotbus.plugin.guards import GuardedScheduler, GuardedWaker
    from sotbus.plugin.harness_guard import GuardedHarness
    from sotbus.plugin.link_delivery import LinkDelivery
    from sotbus.protocols import Addresses, BoxFacts, Delivery, Identity, LinkMethod

DELIVERY_HOOK = "sotbus_delivery"
FILE_SYSTEMS_HOOK = "sotbus_file_systems"
LOCK_MANAGER_HOOK = "sotbus_lock_manager"
SETTINGS_HOOK = "sotbus_settings"

LINK = "its link"
"""The name of the fault of a plugin that should carry a peer's mail, and has no delivery."""


class Plugins:
    """The loaded plugins of one process, in the config's order.

    :param report: called with the error if a plugin raises; the other plugins are still called. If it is a
        :class:`PluginFaults`, it records the faults of the plugins and of their objects.
    :param settings: each plugin's parsed section of the config, by plugin name. A plugin's hooks receive its own
        section as ``box.settings``.
    """

    def __init__(self, report: Report, settings: Mapping[str, object] | None = None) -> None:
        self.faults = PluginFaults.behind(report)
        self.settings = dict(settings or {})
        self.loaded: list[LoadedPlugin] = []
        self.ignored: list[Problem] = []
        self._borrowed_types: dict[str, type] = {}
        self._manager = pluggy.PluginManager(hookspecs.PROJECT)
        self._manager.add_hookspecs(hookspecs)
        self._callers: dict[tuple[str, str], pluggy.HookCaller] = {}

    def __repr__(self) -> str:
        return f"<Plugins {', '.join(plugin.name for plugin in self.loaded) or 'none'}>"

    @classmethod
    def load(cls, names: Iterable[str], report: Report, *, if_installed: bool = False) -> Plugins:
        """Load the named plugins from their entry points.

        :param if_installed: skip a plugin that is not installed.

        *Errors*: as for :meth:`add_installed`. A plugin with an unknown hook or hook argument cannot be registered.
        """
        plugins, installed = cls(report), entry_points()
        for name in names:
            if not if_installed or any(point.name == name for point in installed):
                plugins.add_installed(name, installed)
        return plugins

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
        from sotbus.config.table import Problem

        plugins = cls(lambda _: None)
        for name in config.plugin_tables.keys() & config.plugins:
            with suppress(PluginError):  # whoever needs the plugin reports it
                plugins.add_installed(name)
        plugins.read_settings(config)
        return sorted([*config.ignored, *plugins.ignored], key=Problem.position)

    def add_installed(self, name: str, installed: list[EntryPoint] | None = None) -> None:
        """Load one plugin from its entry point.

        *Errors*: :class:`PluginError`, naming the plugin, its distribution and the cause, if no distribution or more
        than one provides the plugin, or if it cannot be imported or registered.
        """
        installed = installed or entry_points()
        declared = offers(name, LOCK_GROUP, installed)
        has_main_module = bool(offers(name, GROUP, installed))
        point = find_entry_point(name, GROUP if has_main_module or not declared else LOCK_GROUP, installed)
        self.add(name, import_plugin(name, point), described(point))
        if FILE_SYSTEMS_HOOK in self.loaded[-1].hooks:
            try:
                self._require_file_systems_in(declared)
            except PluginError:
                self._manager.unregister(name=self.loaded.pop().name)
                raise
        self._borrow_settings_type(name, declared)

    def _require_file_systems_in(self, lock_points: Iterable[EntryPoint]) -> None:
        """Check that commands find the file systems of the plugin just added too. *Errors*: PluginError."""
        plugin = self.loaded[-1]
        for point in lock_points:
            is_same = import_plugin(plugin.name, point) is plugin.namespace
            if is_same or FILE_SYSTEMS_HOOK in self._load_apart(plugin.name, point).loaded[0].hooks:
                return
        raise PluginError(
            f"{plugin.described}: commands would not call its {FILE_SYSTEMS_HOOK}",
            hint=f"list the module with that hook in the entry-point group {LOCK_GROUP}",
        )

    def add_lock_module(self, name: str, installed: list[EntryPoint]) -> None:
        """Load only the module that a plugin names in the entry-point group ``sotbus.lock_managers``.

        *Errors*: :class:`PluginError`, as for :meth:`add_installed`. It is also raised if the module provides neither a
        lock manager nor file system descriptions, because writing to inboxes without them could be unsafe.
        """
        point = find_entry_point(name, LOCK_GROUP, installed)
        self.add(name, import_plugin(name, point), described(point))
        if {LOCK_MANAGER_HOOK, FILE_SYSTEMS_HOOK}.isdisjoint(self.loaded[-1].hooks):
            raise PluginError(
                f"plugin {name!r} ({described(point)}) declares a lock manager in the entry-point group "
                f"{LOCK_GROUP}, but {point.value} has no hook {LOCK_MANAGER_HOOK}"
            )
        if self._locks_need_settings():
            self._borrow_settings_type(name, offers(name, GROUP, installed))

    def add(self, name: str, plugin: object, distribution: str = "no distribution") -> None:
        """Register a plugin object under a name. *Errors*: :class:`PluginError`, as for :meth:`add_installed`."""
        if any(other.name == name for other in self.loaded):
            raise PluginError(f"plugin {name!r} ({distribution}): the name is already used by another loaded plugin")
        self._callers.clear()
        loaded = register(self._manager, name, distribution, plugin)
        self.loaded.append(loaded)
        module = getattr(plugin, "__module__", loaded.module)
        self.faults.register(loaded.described, name, package=module.partition(".")[0])

    def _borrow_settings_type(self, name: str, points: Iterable[EntryPoint]) -> None:
        """If the module just added declares no settings, take their type from the plugin's other module.

        *Errors*: PluginError if that cannot be loaded.
        """
        for point in points:
            if SETTINGS_HOOK not in self.loaded[-1].hooks and point.module != self.loaded[-1].module:
                self._borrowed_types |= self._load_apart(name, point).settings_types()

    def _load_apart(self, name: str, point: EntryPoint) -> Plugins:
        """Load a plugin's other module, in a manager of its own. *Errors*: PluginError."""
        other = Plugins(self.faults)
        other.add(name, import_plugin(name, point), described(point))
        return other

    def settings_types(self) -> dict[str, type]:
        """Return the dataclass for each plugin's table in the config, by plugin name."""
        own = {plugin.name: kind for plugin, kind in self._call_each(SETTINGS_HOOK, lambda _: {})}
        return self._borrowed_types | own

    def read_lock_settings(self, config: Config) -> None:
        """Parse the plugins' tables if a lock manager's hook takes settings. *Errors*: as :meth:`require_settings`."""
        if self._locks_need_settings():
            self.require_settings(config)

    def _locks_need_settings(self) -> bool:
        hooks = (plugin.implementations.get(LOCK_MANAGER_HOOK) for plugin in self.loaded)
        return any("settings" in hook.argnames for hook in hooks if hook)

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
        self, config: Config, plugin: LoadedPlugin, table: Mapping[str, object] | None, kind: type | None
    ) -> list[Problem]:
        """Parse a plugin's table into ``settings``, and return its problems, each in the file that has its key."""
        from sotbus.config.schema import PLUGIN
        from sotbus.config.table import TableReader
        from sotbus.config.typed_table import typed_table

        name, reader = plugin.name, TableReader("", dict)
        if kind is not None:
            try:
                self.settings[name] = typed_table(reader, name, table or {}, kind)
            except Exception as error:
                reader.wrong((PLUGIN, name), f"{plugin.described}: its settings type raised {describe_cause(error)}")
        elif table is not None and (failed := self._failure(plugin, SETTINGS_HOOK)):
            reader.wrong((PLUGIN, name), f"[plugin.{name}] cannot be read: {failed.text}")
        elif table is not None:
            reader.wrong((PLUGIN, name), f"[plugin.{name}] belongs to a plugin that has no settings", is_unknown=True)
        for at, problem in enumerate(reader.problems):
            file, line = config.locate_plugin(name) if table is None else config.locate(problem.keys)
            reader.problems[at] = problem._replace(file=file, line=line, text=one_line(problem.text))
        return reader.by_line()

    def file_systems(self) -> list[FileSystem]:
        """Return the plugins' descriptions of file systems. *Errors*: PluginError, since locking depends on them."""
        found: list[FileSystem] = []
        for plugin in self.loaded:
            if FILE_SYSTEMS_HOOK in plugin.hooks:
                try:
                    found += checked_file_systems(self._invoke(plugin, FILE_SYSTEMS_HOOK, {}))
                except Exception as error:
                    raise PluginError(f"{plugin.described}: {FILE_SYSTEMS_HOOK}: {describe_cause(error)}") from error
        return found

    def lock_manager(
        self, mount: Mount | None, machine_id: str | None, defaults: DefaultPlugins
    ) -> GuardedLockManager | None:
        """Return the first acceptable lock manager (which locks inbox files) that a plugin has for the mount, or None.

        Each manager has an ``identity`` string that names its way of locking. If the sot-comm specification defines an
        identity for this kind of mount, only a manager with that identity is acceptable.

        On any other mount, a manager may have the fallback identity ``none@...``, or one that its plugin invented. It
        may not have an identity that the specification defines for a different kind of mount.
        """
        from sotbus.folder.lock.managers import choose, is_fallback

        for offered in self.offered_lock_managers(mount, machine_id):
            identity = offered.identity
            specified = choose(mount, machine_id, plugins=defaults).identity
            if identity == specified:
                return offered
            if machine_id and is_fallback(specified):
                table = defaults.file_systems
                is_reserved = is_fallback(identity) or table.of_lock(identity) in (*table.defaults(), DECLARED)
                if not is_reserved:
                    return offered
                problem = f"returned a lock manager that claims {identity!r}, but the mount's identity is {specified!r}"
                self.faults.pass_over(Fault.of(offered.plugin, LOCK_MANAGER_HOOK, problem, offered.inner))
        return None

    def offered_lock_managers(self, mount: Mount | None, machine_id: str | None) -> Iterator[GuardedLockManager]:
        """Yield each lock manager with a valid identity that a plugin returns for the mount, acceptable or not."""
        from sotbus.plugin.guard import GuardedLockManager

        def arguments(name: str) -> dict[str, Any]:
            return {"mount": mount, "machine_id": machine_id, "settings": self.settings.get(name)}

        for plugin, manager in self._call_each(LOCK_MANAGER_HOOK, arguments):
            guarded = GuardedLockManager(plugin.described, manager, self.faults)
            try:
                _ = guarded.identity
            except PluginError as error:
                self.faults(error)
            else:
                yield guarded

    def harnesses(self) -> list[tuple[str, GuardedHarness]]:
        """Return each plugin's name and :class:`Harness`, wrapped to catch its errors, in the config's order."""
        from sotbus.plugin.harness_guard import GuardedHarness

        found = self._call_each("sotbus_harness", lambda _: {})
        return [(plugin.name, GuardedHarness(plugin.described, made, self.faults)) for plugin, made in found]

    def addresses(self, host: str) -> dict[str, Addresses]:
        """Return the peer addresses that each plugin supports, by plugin name, in the config's order.

        :param host: this box's host name.
        """
        from sotbus.plugin.guards import with_guarded_functions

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
        from sotbus.plugin.guards import with_guarded_functions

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
        from sotbus.plugin.guards import with_guarded_functions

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
        from sotbus.folder.mailbox.inbox import Appender
        from sotbus.plugin.guards import GuardedDelivery

        found: list[tuple[str, Delivery]] = []
        for plugin, made in self._call_delivery_hooks(box):
            if link := as_link(made):
                found.append((plugin.name, self._guard_link(plugin, link, box)))
            elif not isinstance(made, Appender) or made.is_for_comm_folder:
                found.append((plugin.name, GuardedDelivery(plugin.described, made, self.faults)))
        self.check_carriers(box, [name for name, _ in found])
        return found

    def appenders(self, box: BoxFacts) -> list[Any]:
        """Return each ``StorageDelivery``, which appends to mailbox files, whichever mount the comm folder is on."""
        from sotbus.folder.mailbox.inbox import Appender

        return [made for _, made in self._call_delivery_hooks(box) if isinstance(made, Appender)]

    def _call_delivery_hooks(self, box: BoxFacts) -> Iterator[tuple[LoadedPlugin, Any]]:
        return self._call_each(DELIVERY_HOOK, lambda name: {"box": self.facts_for(box, name)})

    def _guard_link(self, plugin: LoadedPlugin, link: LinkDelivery, box: BoxFacts) -> Delivery:
        from sotbus.plugin.guards import GuardedLinkDelivery, GuardedTransport
        from sotbus.plugin.link_delivery import LinkDelivery

        link.transport = GuardedTransport(plugin.described, link.transport, self.faults, box.peers)
        if type(link) is LinkDelivery:  # only its transport is the plugin's code
            return link
        return GuardedLinkDelivery(plugin.described, link, self.faults)

    def check_carriers(self, box: BoxFacts, delivering: Container[str]) -> None:
        """Record a fault of each plugin that a peer's entry selects, but that has no delivery.

        :param delivering: the names of the plugins that have one.
        """
        from sotbus.plugin import locations

        for plugin in self.loaded:
            if plugin.name in delivering:
                continue
            stranded = [peer.name for peer in box.peers if self.carrier(box.host, peer) == plugin.name]
            if stranded and not self._failure(plugin, DELIVERY_HOOK):
                why = "returned None" if DELIVERY_HOOK in plugin.hooks else "is not marked with @hookimpl, or missing"
                problem = f"to {', '.join(stranded)} is missing: {DELIVERY_HOOK} {why}"
                where = locations.definition(plugin.namespace, DELIVERY_HOOK)
                self.faults.add(Fault(plugin.described, LINK, problem, where))
            else:
                self.faults.end(plugin.described, LINK)

    def wakers(self, box: BoxFacts) -> list[tuple[str, GuardedWaker]]:
        """Return each plugin's name and :class:`Waker`, wrapped to catch its errors, in the config's order."""
        from sotbus.plugin.guards import GuardedWaker

        found = self._call_each("sotbus_wake", lambda name: {"box": self.facts_for(box, name)})
        return [(plugin.name, GuardedWaker(plugin.described, made, self.faults)) for plugin, made in found]

    def schedulers(self) -> list[tuple[str, GuardedScheduler]]:
        """Return each plugin's name and :class:`Scheduler`, wrapped to catch its errors, in the config's order."""
        from sotbus.plugin.guards import GuardedScheduler

        found = self._call_each("sotbus_scheduler", lambda name: {"settings": self.settings.get(name)})
        return [(plugin.name, GuardedScheduler(plugin.described, made, self.faults)) for plugin, made in found]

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

    def _failure(self, plugin: LoadedPlugin, hook: str) -> Fault | None:
        """Return the fault of a plugin's hook, if its last call failed."""
        return next((fault for fault in self.faults.current(hook) if fault.plugin == plugin.described), None)

    def _call_each(
        self, hook: str, arguments: Callable[[str], dict[str, Any]], *, is_fatal: bool = False
    ) -> Iterator[tuple[LoadedPlugin, Any]]:
        """Call a hook on each plugin in order, and yield the plugin with its result.

        A plugin that returns None is skipped. One that raises or returns the wrong kind of thing is skipped too, and
        its fault is recorded and reported.

        :param arguments: takes a plugin's name, and returns the hook's arguments for that plugin.
        :param is_fatal: raise the error of a plugin instead.
        """
        for plugin in self.loaded:
            if hook not in plugin.implementations:
                continue
            answer = self._call(plugin, hook, arguments(plugin.name))
            if not isinstance(answer, Fault):
                self.faults.end(plugin.described, hook)
                if answer is not None:
                    yield plugin, answer
            elif is_fatal:
                raise answer.error()
            else:
                self.faults.pass_over(answer)

    def _call(self, plugin: LoadedPlugin, hook: str, arguments: dict[str, Any]) -> object:
        """Call one plugin's hook, and return its result or a :class:`Fault`."""
        try:
            answer = self._invoke(plugin, hook, arguments)
        except SotbusError as error:  # no bug: it names the user's setting or file that is at fault
            flatten(error)
            return Fault(plugin.described, hook, f"refused to run: {error}", hint=error.hint, original=error)
        except Exception as error:
            return Fault.raised(plugin.described, hook, error, plugin.namespace)
        if isinstance(answer, CoroutineType):
            answer.close()
            return Fault.of(plugin.described, hook, "is async; hooks must be synchronous", plugin.namespace)
        if answer is not None and (mistake := describe_mistake(hook, answer)):
            return Fault.of(plugin.described, hook, f"returned {mistake}", plugin.namespace)
        return answer

    def _invoke(self, plugin: LoadedPlugin, hook: str, arguments: dict[str, Any]) -> object:
        """Have pluggy call one plugin's hook, and return its result."""
        answer = self._caller(hook, plugin.name)(**arguments)
        if hook == LOCK_MANAGER_HOOK:  # it has firstresult, so pluggy returns no list
            return answer
        return answer[0] if answer else None

    def _caller(self, hook: str, name: str) -> pluggy.HookCaller:
        """Return a hook caller that calls only this plugin's implementation."""
        caller = self._callers.get((hook, name))
        if caller is None:
            others = [plugin for other, plugin in self._manager.list_name_plugin() if other != name]
            caller = self._callers[hook, name] = self._manager.subset_hook_caller(hook, others)
        return caller
