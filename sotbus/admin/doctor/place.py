"""The input of the checks: the comm folder, the box, the config and the node. Facts are read lazily and cached."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sotbus.admin.doctor.check import NotChecked
from sotbus.client.session.client import Client
from sotbus.config import loader as configuration
from sotbus.errors import RegistryUnreadable, SotbusError
from sotbus.folder.folder import Folder
from sotbus.folder.lock.boots import Boots
from sotbus.folder.lock.managers import inbox_lock_manager
from sotbus.folder.registry import json_text
from sotbus.folder.registry.handles import is_handle
from sotbus.folder.registry.registry import Registry
from sotbus.folder.settings import NO_TOPOLOGY, Settings, Topology
from sotbus.machine.box import Box
from sotbus.machine.mounts import Mount
from sotbus.plugin import harnesses
from sotbus.plugin.catalog import DEFAULTS, Catalog
from sotbus.plugin.defaults import shared_files
from sotbus.plugin.faults import PluginFaults
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode

if TYPE_CHECKING:
    from sotbus.admin.doctor.checks.node_view import NodeView
    from sotbus.client.node import NodeClient
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.folder.protocols import LockManager
    from sotbus.plugin.installer import Installer

PROBE_FILES = ".sotbus-probe-"
"""The name prefix of the probes' temporary files in ``inbox/``, which are not mailboxes."""


class Place:
    """The installation that doctor examines: a comm folder (``~/.sot-comm``), this box, and its config.

    :param folder: the comm folder, or None if its path is unknown; ``folder_problem`` then says why.
    :param config_path: the config file, or None if there is none.
    :param config_problem: the error from loading the config file, if any.
    :param plugin_names: the plugins in the config, or None for the bundled ones.
    :param plugins: a function that loads the configured plugins and describes them. If it raises SotbusError, the
        ``plugins`` check fails.
    :param topology: the config's ``[topology]`` settings, which say which box owns the folder.
    :param environ: the variables used to find the node's socket and the peers file; by default this process's.
    :param faults: the record of the faults of the plugins that the checks call.
    :param clock: returns seconds since the epoch.
    """

    def __init__(
        self,
        folder: Folder | None,
        box: Box,
        *,
        config_path: str | None = None,
        config_problem: SotbusError | None = None,
        folder_problem: str = "",
        plugin_names: Sequence[str] | None = None,
        plugins: Callable[[], str],
        topology: Topology = NO_TOPOLOGY,
        environ: Mapping[str, str] | None = None,
        clock: Callable[[], float] = time.time,
        faults: PluginFaults | None = None,
    ) -> None:
        self.named_folder = folder
        self.box = box
        self.config_path = config_path
        self.config_problem = config_problem
        self.folder_problem = folder_problem
        self.plugin_names = plugin_names
        self.plugins = plugins
        self.topology = topology
        self.environ = os.environ if environ is None else environ
        self.clock = clock
        self.faults = faults or PluginFaults()

    def __repr__(self) -> str:
        return f"<Place {self.named_folder} on {self.box.declared_host}>"

    @cached_property
    def folder(self) -> Folder:
        """The comm folder. *Errors*: :class:`NotChecked` if it is unknown, missing or inaccessible."""
        if self.named_folder is None:
            raise NotChecked("the location of the comm folder is unknown (see folder)")
        if not os.path.isdir(self.named_folder.root):
            raise NotChecked("there is no comm folder (see folder)")
        if not os.access(self.named_folder.root, os.X_OK, effective_ids=os.access in os.supports_effective_ids):
            raise NotChecked("this user has no access to the comm folder (see folder)")
        return self.named_folder

    @cached_property
    def mount(self) -> Mount:
        """The mount that holds the inboxes. *Errors*: :class:`NotChecked` if it is unknown."""
        found = self.box.mount_of(self.folder.inboxes)
        if found is None:
            raise NotChecked(f"the mount of {self.folder.inboxes} cannot be found in {self.box.mountinfo_path}")
        return found

    @property
    def boots(self) -> Boots | None:
        """The boot IDs that the comm folder has recorded for this machine, used to detect a running clone of it.

        It is None if no clone could be detected, for example because the folder is not on a shared mount.
        """
        try:
            return Boots.on(self.mount, self.folder, self.box)
        except NotChecked:
            return None

    @cached_property
    def lock_manager(self) -> LockManager | None:
        """The object that locks inboxes on this box, or None if it is unknown. *Errors*: :class:`NotChecked`."""
        return inbox_lock_manager(self.folder.inboxes, self.box)

    @property
    def identity(self) -> str | None:
        """The string that identifies how this box locks inboxes, or None if unknown. *Errors*: :class:`NotChecked`."""
        return self.lock_manager.identity if self.lock_manager is not None else None

    @property
    def role(self) -> str:
        """This box's relation to the comm folder (``~/.sot-comm``). *Errors*: :class:`NotChecked`.

        It is ``HUB`` if this box owns the folder, and ``GUEST`` if it mounts the folder of another box.
        """
        return self.topology.role_on(self.identity, self.box)

    @property
    def role_described(self) -> str:
        """A suffix for a check's message, saying whether this box owns the comm folder (hub) or only mounts it (guest).

        It is ``""`` if the config has no ``[topology]`` settings. *Errors*: :class:`NotChecked`.
        """
        described = self.topology.described_on(self.identity, self.box)
        return described and f"; {described}"

    @cached_property
    def config(self) -> Config:
        """The loaded config. *Errors*: :class:`NotChecked` if it is known to be invalid; ConfigError."""
        if self.config_problem is not None:
            raise NotChecked("the config is invalid (see config)")
        return configuration.load(self.config_path, self.box.declared_host)

    @cached_property
    def client(self) -> Client:
        """A client of the comm folder with default settings, which starts no node. *Errors*: :class:`NotChecked`."""
        settings = Settings(setup_record=configuration.setup_record(self.environ, self.box.declared_host))
        return Client(self.folder, self.box, self.environ, settings, notify=lambda _: None)

    @cached_property
    def installers(self) -> Mapping[str, Installer]:
        """The objects that install sotbus's hooks into each coding agent, by the agent's name.

        They are the installers of the default plugins, and those of configured plugins if the config is valid.
        """
        with suppress(NotChecked, SotbusError):  # the checks of the config and of the plugins report it
            DEFAULTS.harnesses.register(
                Catalog.of(self.config, self.environ, self.box.declared_host, self.faults).harnesses()
            )
        return harnesses.installers(self.environ)

    @cached_property
    def node(self) -> NodeView:
        """The state of this box's node, requested once with a 2 s timeout. *Errors*: see :attr:`config`."""
        from sotbus.admin.doctor.checks.node_view import ask_node

        return ask_node(self.environ, self.box, self.config.node_socket, self.named_folder)

    @cached_property
    def node_client(self) -> NodeClient:
        """A client of this box's node, which never starts one. *Errors*: see :attr:`config` and :attr:`folder`."""
        from sotbus.client.node import NodeClient

        return NodeClient(
            self.environ,
            self.box.declared_host,
            socket=self.config.node_socket,
            comm_home=self.folder.root,
            is_named=self.folder.is_named,
        )

    @cached_property
    def relay(self) -> NodeView:
        """The status of the daemon at ``$SOT_RELAY_ENDPOINT``, which forwards this box's mail if the box has no node.

        It is requested on first use and then cached.
        """
        from sotbus.admin.doctor.checks.node_view import ask_relay

        return ask_relay(self.environ, self.box.declared_host)

    @cached_property
    def peers(self) -> Sequence[Peer]:
        """The peers in this box's peers file; empty if there is no file. *Errors*: ConfigError."""
        from sotbus.config.peers import peers_file, read

        path = peers_file(configuration.config_folder(self.environ), self.box.declared_host)
        found = read(path)
        if all(peer.public_key for peer in found):  # no plugin is needed, so a broken one cannot hide the peers
            return found
        return self.own_node.read_peers(path, Plugins.configured(self.config, lambda _: None))

    @cached_property
    def own_node(self) -> OwnNode:
        """The name and identity of this box's node. *Errors*: see :attr:`config`; SotbusError for a bad credential."""
        return OwnNode.of(self.config, self.box.declared_host)

    @cached_property
    def state_folder(self) -> str | None:
        """The node's state folder, or None if it does not exist yet or the config is invalid."""
        from sotbus.state.store.database import state_folder

        try:
            path = state_folder(self.environ, self.config.node_state, self.box.mountinfo())
        except (NotChecked, SotbusError):
            return None
        return path if os.path.isdir(path) else None

    @cached_property
    def registry_text(self) -> bytes:
        """The raw bytes of ``registry.json``.

        The file may be empty only briefly, so an empty read is retried. The value is ``b""`` if the file stays empty.

        *Errors*: :class:`NotChecked` if it cannot be read.
        """
        try:
            if os.path.isfile(self.folder.registry):
                Registry(self.folder, self.box).read()  # retries if the file is briefly empty
        except RegistryUnreadable:
            pass  # the checks diagnose the raw content
        try:
            return shared_files.read(self.folder.registry)
        except OSError as error:
            raise NotChecked("the registry cannot be read (see registry)") from error

    @cached_property
    def agents(self) -> dict[str, Any]:
        """The registry's entries, keyed by handle. *Errors*: :class:`NotChecked` if the registry cannot be read."""
        try:
            agents: dict[str, Any] = json_text.parse(self.registry_text)["agents"]
        except json_text.NotARegistryError as error:
            raise NotChecked("the registry cannot be read (see registry-empty, registry-json)") from error
        return agents

    def handles_in(self, name: str, ending: str) -> list[str]:
        """Return the handles that have a file with this suffix in a subfolder, such as ``inbox`` and ``.jsonl``."""
        handles = [leaf.removesuffix(ending) for leaf in self.names_in(name) if leaf.endswith(ending)]
        return [handle for handle in handles if is_handle(handle) and not handle.startswith(PROBE_FILES)]

    def names_in(self, name: str) -> list[str]:
        """Return the sorted names in a subfolder of the comm folder. *Errors*: :class:`NotChecked`."""
        try:
            return sorted(os.listdir(f"{self.folder.root}/{name}"))
        except OSError as error:
            raise NotChecked(f"{name or self.folder.root}/ cannot be listed (see folder-parts)") from error
