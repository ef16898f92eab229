"""The configured plugins in pluggy, with one typed method per hook. The node and every append call hooks through it.

Each plugin is called separately, in the config's order. An error names the plugin and its distribution, and the other
plugins are still called. The base class, in :mod:`sotbus.plugin.loading`, has the hooks that readers of mail need too.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pluggy

from sotbus import hookspecs
from sotbus.config.table import Problem
from sotbus.errors import PluginError
from sotbus.plugin import locations
from sotbus.plugin.entry_points import entry_points
from sotbus.plugin.error_text import one_line
from sotbus.plugin.faults import Fault, kind_of
from sotbus.plugin.folder_delivery import StorageDelivery
from sotbus.plugin.guards import (
    GuardedDelivery,
    GuardedLinkDelivery,
    GuardedScheduler,
    GuardedTransport,
    GuardedWaker,
    with_guarded_functions,
)
from sotbus.plugin.loading import (
    LOCK_MANAGER_HOOK,
    OPTIONS,
    Loaded,
    LoadedPlugins,
    describe_cause,
    lacks,
    protocol_mistake,
)
from sotbus.protocols import Addresses, BoxFacts, Delivery, Identity, LinkMethod

if TYPE_CHECKING:
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.plugin.faults import Report
    from sotbus.plugin.link_delivery import LinkDelivery

DELIVERY_HOOK = "sotbus_delivery"

LINK = "its link"
"""The name of the fault of a plugin that should carry a peer's mail, and has no delivery."""

VALUES = {"sotbus_addresses": Addresses, "sotbus_pairing": LinkMethod, "sotbus_identity": Identity}
"""The hooks that return a value, each with its class."""


class Plugins(LoadedPlugins):
    """Loaded plugins whose hooks pluggy validates and calls. See the base class for the parameters."""

    def __init__(self, report: Report, settings: Mapping[str, object] | None = None) -> None:
        super().__init__(report, settings)
        self._manager = pluggy.PluginManager(hookspecs.PROJECT)
        self._manager.add_hookspecs(hookspecs)
        self._callers: dict[tuple[str, str], pluggy.HookCaller] = {}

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
        plugins = cls(lambda _: None)
        for name in config.plugin_tables.keys() & config.plugins:
            with suppress(PluginError):  # whoever needs the plugin reports it
                plugins.add_installed(name)
        plugins.read_settings(config)
        return sorted([*config.ignored, *plugins.ignored], key=Problem.position)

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
        found: list[tuple[str, Delivery]] = []
        for plugin, made in self._call_delivery_hooks(box):
            if link := _as_link(made):
                found.append((plugin.name, self._guard_link(plugin, link, box)))
            elif not isinstance(made, StorageDelivery) or made.is_for_comm_folder:
                found.append((plugin.name, GuardedDelivery(plugin.described, made, self.faults)))
        self.check_carriers(box, [name for name, _ in found])
        return found

    def appenders(self, box: BoxFacts) -> list[StorageDelivery]:
        """Return the deliveries that can append to a mailbox file, whichever mount the comm folder is on."""
        return [made for _, made in self._call_delivery_hooks(box) if isinstance(made, StorageDelivery)]

    def _call_delivery_hooks(self, box: BoxFacts) -> Iterator[tuple[Loaded, Any]]:
        return self._call_each(DELIVERY_HOOK, lambda name: {"box": self.facts_for(box, name)})

    def _guard_link(self, plugin: Loaded, link: LinkDelivery, box: BoxFacts) -> Delivery:
        from sotbus.plugin.link_delivery import LinkDelivery

        link.transport = GuardedTransport(plugin.described, link.transport, self.faults, box.peers)
        if type(link) is LinkDelivery:  # only its transport is the plugin's code
            return link
        return GuardedLinkDelivery(plugin.described, link, self.faults)

    def check_carriers(self, box: BoxFacts, delivering: Container[str]) -> None:
        """Record a fault of each plugin that a peer's entry selects, but that has no delivery.

        :param delivering: the names of the plugins that have one.
        """
        for plugin in self.loaded:
            if plugin.name in delivering:
                continue
            stranded = [peer.name for peer in box.peers if self.carrier(box.host, peer) == plugin.name]
            if stranded and not self._failure(plugin, DELIVERY_HOOK):
                why = "returned None" if DELIVERY_HOOK in plugin.hooks else "is not marked with @hookimpl, or missing"
                problem = f"to {', '.join(stranded)} is missing: {DELIVERY_HOOK} {why}"
                where = locations.definition(plugin.object, DELIVERY_HOOK)
                self.faults.add(Fault(plugin.described, LINK, problem, where))
            else:
                self.faults.end(plugin.described, LINK)

    def wakers(self, box: BoxFacts) -> list[tuple[str, GuardedWaker]]:
        """Return each plugin's name and :class:`Waker`, wrapped to catch its errors, in the config's order."""
        found = self._call_each("sotbus_wake", lambda name: {"box": self.facts_for(box, name)})
        return [(plugin.name, GuardedWaker(plugin.described, made, self.faults)) for plugin, made in found]

    def schedulers(self) -> list[tuple[str, GuardedScheduler]]:
        """Return each plugin's name and :class:`Scheduler`, wrapped to catch its errors, in the config's order."""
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

    def _register(self, plugin: Loaded) -> None:
        self._callers.clear()
        try:
            for function in plugin.functions.values():
                _mark_for_pluggy(function)
            hash(plugin.object)
            self._manager.register(plugin.object, plugin.name)
            self._manager.check_pending()
        except (TypeError, ValueError, pluggy.PluginValidationError) as error:
            if self._manager.get_plugin(plugin.name) is plugin.object:
                self._manager.unregister(name=plugin.name)
            raise PluginError(f"{plugin.described} cannot be registered: {describe_cause(error)}") from error

    def _invoke(self, plugin: Loaded, hook: str, arguments: dict[str, Any]) -> object:
        answer = self._caller(hook, plugin.name)(**arguments)
        if hook == LOCK_MANAGER_HOOK:  # it has firstresult, so pluggy returns no list
            return answer
        return answer[0] if answer else None

    def _mistake(self, hook: str, answer: object) -> str:
        if hook == DELIVERY_HOOK:
            return _delivery_mistake(answer)
        if hook == "sotbus_wake":
            only_notifies = lacks(answer, "wake") and not lacks(answer, "notify")
            return "" if only_notifies else protocol_mistake(answer, "Waker")
        if hook == "sotbus_scheduler":
            return protocol_mistake(answer, "Scheduler")
        if hook == "sotbus_environment" and not _are_variables(answer):
            return f"{kind_of(answer)}, not a list of names of variables"
        if hook in VALUES and not isinstance(answer, VALUES[hook]):
            return f"{kind_of(answer)}, not an instance of {VALUES[hook].__name__}"
        return super()._mistake(hook, answer)

    def _caller(self, hook: str, name: str) -> pluggy.HookCaller:
        """Return a hook caller that calls only this plugin's implementation."""
        caller = self._callers.get((hook, name))
        if caller is None:
            others = [plugin for other, plugin in self._manager.list_name_plugin() if other != name]
            caller = self._callers[hook, name] = self._manager.subset_hook_caller(hook, others)
        return caller


def _mark_for_pluggy(hook: Any) -> None:
    """Give pluggy's own mark to a function that has that of :func:`sotbus.plugin.loading.hookimpl`."""
    function = getattr(hook, "__func__", hook)
    if (options := getattr(function, OPTIONS, None)) is not None:
        pluggy.HookimplMarker(hookspecs.PROJECT)(**options)(function)


def _are_variables(names: object) -> bool:
    return isinstance(names, list | tuple) and all(isinstance(name, str) and name.isidentifier() for name in names)


def _as_link(delivery: object) -> LinkDelivery | None:
    """Return a delivery if it is a ``LinkDelivery``. That class needs trio, which an append does without."""
    if lacks(delivery, "ask"):
        return None
    from sotbus.plugin.link_delivery import LinkDelivery

    return delivery if isinstance(delivery, LinkDelivery) else None


def _delivery_mistake(answer: object) -> str:
    if link := _as_link(answer):
        return _link_mistake(link)
    if lacks(answer, "deliver") and not lacks(answer, "request"):
        return f"a Transport ({kind_of(answer)}), not a Delivery; return LinkDelivery(transport) instead"
    return protocol_mistake(answer, "Delivery")


def _link_mistake(link: LinkDelivery) -> str:
    from sotbus.plugin.link_delivery import LinkDelivery

    mistake = protocol_mistake(getattr(link, "transport", None), "Transport")
    if mistake and type(link).ask is not LinkDelivery.ask and hasattr(link, "transport"):
        return ""  # this subclass may not use its transport
    return mistake and f"a LinkDelivery around {mistake}"
