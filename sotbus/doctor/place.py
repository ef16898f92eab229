"""What the checks read: a comm folder as this box sees it. Each fact is read once a run, when a check asks for it."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sotbus.comm import registry_json
from sotbus.comm.client import Client
from sotbus.comm.folder import Folder, read_file
from sotbus.comm.lock.boots import Boots
from sotbus.comm.lock.managers import inbox_lock_manager
from sotbus.comm.registry import Registry
from sotbus.comm.session.handles import is_handle
from sotbus.comm.settings import Settings
from sotbus.comm.topology import NO_TOPOLOGY, Topology
from sotbus.config import loader as configuration
from sotbus.doctor.check import NotChecked
from sotbus.errors import RegistryUnreadable, SotbusError
from sotbus.machine.box import Box
from sotbus.machine.mounts import Mount
from sotbus.plugin import harnesses
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode

if TYPE_CHECKING:
    from sotbus.comm.lock.protocol import LockManager
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.doctor.checks.node_view import NodeView
    from sotbus.plugin.installer import Installer

PROBE_FILES = ".sotbus-probe-"
"""How the names of the proofs' own files in ``inbox/`` begin; they are nobody's mail."""


class Place:
    """A comm folder, this box, and its config.

    :param folder: None where its path is not known; ``folder_problem`` then says why.
    :param config_path: the config file, or None where there is none.
    :param config_problem: why that file cannot be used.
    :param plugin_names: the plugins that the config names, or None for the bundled ones.
    :param plugins: loads the configured plugins and describes them; its SotbusError is a fault.
    :param topology: whose comm folder it is; without one this box acts as the folder's hub.
    :param environ: names the node's socket and the folder of the peers file; by default this process's environment.
    :param clock: seconds since the epoch.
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

    def __repr__(self) -> str:
        return f"<Place {self.named_folder} on {self.box.declared_host}>"

    @cached_property
    def folder(self) -> Folder:
        """The comm folder, where it is one. *Errors*: :class:`NotChecked`."""
        if self.named_folder is None:
            raise NotChecked("the location of the comm folder is unknown (see folder)")
        if not os.path.isdir(self.named_folder.root):
            raise NotChecked("there is no comm folder (see folder)")
        if not os.access(self.named_folder.root, os.X_OK, effective_ids=os.access in os.supports_effective_ids):
            raise NotChecked("this user has no access to the comm folder (see folder)")
        return self.named_folder

    @cached_property
    def mount(self) -> Mount:
        """The mount of the inboxes. *Errors*: :class:`NotChecked` where it is not known."""
        found = self.box.mount_of(self.folder.inboxes)
        if found is None:
            raise NotChecked(f"the mount of {self.folder.inboxes} cannot be found in {self.box.mountinfo_path}")
        return found

    @property
    def boots(self) -> Boots | None:
        """This machine's boots in the folder, None where no other machine mounts it, or the mount is not known."""
        try:
            return Boots.on(self.mount, self.folder, self.box)
        except NotChecked:
            return None

    @cached_property
    def lock_manager(self) -> LockManager | None:
        """This box's lock manager for the inboxes, None where it is not known. *Errors*: :class:`NotChecked`."""
        return inbox_lock_manager(self.folder.inboxes, self.box)

    @property
    def identity(self) -> str | None:
        """The identity of that lock manager, None where it is not known. *Errors*: :class:`NotChecked`."""
        return self.lock_manager.identity if self.lock_manager is not None else None

    @property
    def role(self) -> str:
        """This box's role in the folder, ``HUB`` or ``GUEST``. *Errors*: :class:`NotChecked`."""
        return self.topology.role(self.identity, self.box.declared_host)

    @property
    def role_described(self) -> str:
        """The role as the end of a sentence; ``""`` where no topology is configured. *Errors*: :class:`NotChecked`."""
        described = self.topology.described(self.identity, self.box.declared_host)
        return described and f"; {described}"

    @cached_property
    def config(self) -> Config:
        """The config file's settings. *Errors*: :class:`NotChecked` where they cannot be used, ConfigError."""
        if self.config_problem is not None:
            raise NotChecked("the config is invalid (see config)")
        return configuration.load(self.config_path)

    @cached_property
    def client(self) -> Client:
        """A client of the comm folder with default settings. *Errors*: :class:`NotChecked`."""
        return Client(self.folder, self.box, self.environ, Settings(), notify=lambda _: None)

    @cached_property
    def installers(self) -> Mapping[str, Installer]:
        """Those of the bundled harnesses, and of the config's if it can be used."""
        with suppress(NotChecked, SotbusError):  # the checks of the config and of the plugins report it
            harnesses.configure(self.config.plugins, "", self.box.declared_host, lambda _: None)
        return harnesses.installers(self.environ)

    @cached_property
    def node(self) -> NodeView:
        """This box's node, asked once a run, for two seconds at most. *Errors*: as :attr:`config`."""
        from sotbus.doctor.checks.node_view import ask_node

        return ask_node(self.environ, self.box, self.config.node_socket, self.named_folder)

    @cached_property
    def relay(self) -> NodeView:
        """The daemon at the hub's address (``$SOT_RELAY_ENDPOINT``), asked as :attr:`node` is."""
        from sotbus.doctor.checks.node_view import ask_relay

        return ask_relay(self.environ, self.box.declared_host)

    @cached_property
    def peers(self) -> Sequence[Peer]:
        """The nodes that this box's peers file names; none without a file. *Errors*: ConfigError."""
        from sotbus.config.peers import peers_file, read

        path = peers_file(configuration.config_folder(self.environ), self.box.declared_host)
        found = read(path)
        if all(peer.public_key for peer in found):  # then a plugin that fails to load does not hide them
            return found
        return self.own_node.read_peers(path, Plugins.configured(self.config, lambda _: None))

    @cached_property
    def own_node(self) -> OwnNode:
        """This box's node. *Errors*: as :attr:`config`; SotbusError for a credential that cannot be used."""
        return OwnNode.of(self.config, self.box.declared_host)

    @cached_property
    def state_folder(self) -> str | None:
        """The node's state folder, None where there is none yet or the config cannot be used."""
        from sotbus.node.store.database import state_folder

        try:
            path = state_folder(self.environ, self.config.node_state, self.box.mountinfo())
        except (NotChecked, SotbusError):
            return None
        return path if os.path.isdir(path) else None

    @cached_property
    def registry_text(self) -> bytes:
        """The registry's bytes, ``b""`` for an empty one that stays so. *Errors*: :class:`NotChecked`."""
        try:
            if os.path.isfile(self.folder.registry):
                Registry(self.folder, self.box).read()  # which tries again where it is empty for a moment
        except RegistryUnreadable:
            pass  # the checks find the reason in the bytes
        try:
            return read_file(self.folder.registry)
        except OSError as error:
            raise NotChecked("the registry cannot be read (see registry)") from error

    @cached_property
    def agents(self) -> dict[str, Any]:
        """The registry's entries. *Errors*: :class:`NotChecked` where it cannot be read."""
        try:
            agents: dict[str, Any] = registry_json.parse(self.registry_text)["agents"]
        except registry_json.NotARegistryError as error:
            raise NotChecked("the registry cannot be read (see registry-empty, registry-json)") from error
        return agents

    def handles_in(self, name: str, ending: str) -> list[str]:
        """The handles that have a file in a part of the folder: ``inbox`` and ``.jsonl``, ``read`` and ``.cursor``."""
        handles = [leaf.removesuffix(ending) for leaf in self.names_in(name) if leaf.endswith(ending)]
        return [handle for handle in handles if is_handle(handle) and not handle.startswith(PROBE_FILES)]

    def names_in(self, name: str) -> list[str]:
        """The sorted names in a part of the folder. *Errors*: :class:`NotChecked` where it cannot be listed."""
        try:
            return sorted(os.listdir(f"{self.folder.root}/{name}"))
        except OSError as error:
            raise NotChecked(f"{name or self.folder.root}/ cannot be listed (see folder-parts)") from error
