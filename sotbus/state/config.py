"""The loading and validation of everything that a node needs before it starts serving."""

from __future__ import annotations

import os
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from sotbus.client.connection import NoDaemonError
from sotbus.client.node import SOCKET, NodeClient
from sotbus.client.session.client import Client
from sotbus.config import loader as configuration
from sotbus.config.peers import Peer, peers_file
from sotbus.config.pool import card_path
from sotbus.errors import ConfigError, FolderError
from sotbus.folder.lock import gate
from sotbus.folder.lock.holder import name_in_record
from sotbus.machine.box import Box, host_problem
from sotbus.machine.runtime_folder import NODE_LOCK, runtime_folder
from sotbus.plugin.assembly import assemble
from sotbus.plugin.defaults import DefaultBox
from sotbus.plugin.faults import PluginFaults
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode
from sotbus.protocols import BoxFacts
from sotbus.state.store.database import state_folder

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from sotbus.config.loader import Config
    from sotbus.folder.folder import Folder
    from sotbus.protocols import Delivery

DATABASE = "node.db"

NEEDED_HOOKS = ("sotbus_delivery", "sotbus_addresses", "sotbus_pairing")
"""The hooks whose failure keeps a node from starting, since it would route mail differently without them."""


@dataclass(frozen=True)
class Setup:
    """A node's startup configuration: its box, comm folder, plugins, peers and paths.

    :param own: the node's name and identity.
    :param make_client: creates a comm folder client; each thread needs its own.
    :param in_pool: whether this host is enrolled in a login pool.
    """

    environ: Mapping[str, str]
    config: Config
    box: Box
    own: OwnNode
    make_client: Callable[[], Client]
    plugins: Plugins
    peers: tuple[Peer, ...]
    peers_path: str
    runtime: str
    socket: str
    store: str
    in_pool: bool = False

    @property
    def name(self) -> str:
        """The node's name."""
        return self.own.name

    @property
    def faults(self) -> PluginFaults:
        """The record of the faults of all the node's plugins."""
        return self.plugins.faults

    def deliveries(self) -> dict[str, Delivery]:
        """Create the plugins' deliveries, by name. *Errors*: SotbusError if one of the ``NEEDED_HOOKS`` fails."""
        self._try_link_hooks()
        found = dict(self.plugins.deliveries(self.facts()))
        for fault in self.faults.current(*NEEDED_HOOKS):
            raise fault.error()
        return found

    def try_hooks(self) -> list[str]:
        """Call the hooks of a node's start, so that ``faults`` has their failures. Return the deliveries' names."""
        plugins = self.plugins
        names = [name for name, _ in plugins.deliveries(self.facts())]
        self._try_link_hooks()
        plugins.variables()
        plugins.harnesses()
        plugins.schedulers()
        plugins.wakers(self.facts())
        return names

    def _try_link_hooks(self) -> None:
        self.plugins.addresses(self.box.declared_host)
        self.plugins.link_methods()

    def facts(self, peers: tuple[Peer, ...] | None = None) -> BoxFacts:
        """Build the description of this box that is passed to plugin hooks."""
        client, folder = self.make_client(), configuration.config_folder(self.environ)
        return BoxFacts(
            self.box.declared_host,
            self.own.user,
            self.box.machine_id,
            client.folder.root,
            peers=self.peers if peers is None else peers,
            config_folder=folder,
            key_file=configuration.key_path(self.config.node_key_file, folder, self.box.declared_host),
            topology=client.topology,
            lock_managers=client.box.lock_managers,
            identity=self.own.identity,
            awaits_peers=self.in_pool,
            context=client,
        )

    def read_peers(
        self, grants: Mapping[str, str] | None = None, roaming: Collection[str] | None = None
    ) -> tuple[Peer, ...]:
        """Read the peers file again; see :meth:`OwnNode.read_peers`. *Errors*: ConfigError."""
        return self.own.read_peers(self.peers_path, self.plugins, grants, roaming)


def read(
    environ: Mapping[str, str],
    option: str | None,
    *,
    faults: PluginFaults | None = None,
    step: Callable[[str], object] = lambda _: None,
) -> Setup:
    """Load and validate a node's setup.

    :param option: the config file given on the command line, or None.
    :param faults: the record of the plugins' faults; a new one by default.
    :param step: called with the name of each step before it starts: ``box``, ``config``, ``plugins``, ``folder``,
        ``peers``, ``state`` or ``socket``.

    *Errors*: ConfigError, PluginError, FolderError: the node cannot start.
    """
    step("box")
    box = DefaultBox.here(environ)
    problem = host_problem(box.declared_host)
    if problem:
        raise FolderError(
            f"{problem}, so it cannot be used in a node name", hint="set SOT_SELF_HOST to a plain host name"
        )
    step("config")
    config = configuration.load_own(environ, box.declared_host, option)
    step("plugins")
    plugins = Plugins.configured(config, faults or PluginFaults())
    identity = plugins.identity()
    step("config")
    own = OwnNode(config, box.declared_host, identity)
    step("folder")
    make = partial(_client, environ, config, plugins.faults)
    client = make()
    step("peers")
    peers_path = peers_file(configuration.config_folder(environ), box.declared_host)
    try:
        peers = own.read_peers(peers_path, plugins)
    except ConfigError:
        for fault in plugins.faults.current(*NEEDED_HOOKS):  # those hooks say what an entry must have
            step("plugins")
            raise fault.error() from None
        raise
    step("state")
    state = state_folder(environ, config.node_state, box.mountinfo())
    step("socket")
    socket = listening_path(environ, config, box.declared_host)
    return Setup(
        environ,
        config,
        client.box,
        own,
        make,
        plugins,
        peers,
        peers_path,
        runtime_folder(environ),
        socket,
        os.path.join(state, DATABASE),
        os.path.lexists(card_path(configuration.config_folder(environ), box.declared_host)),
    )


def listening_path(environ: Mapping[str, str], config: Config, host: str) -> str:
    """Return the path of the socket that the node listens on. It is the path that clients try first.

    *Errors*: ConfigError for an invalid ``$SOT_SOCKET``.
    """
    try:
        return NodeClient(environ, host, socket=config.node_socket).path
    except NoDaemonError as error:
        raise ConfigError(
            f"cannot listen on ${SOCKET}: {error}", hint=f"unset {SOCKET}, or set it to a socket path"
        ) from error


def _client(environ: Mapping[str, str], config: Config, faults: PluginFaults) -> Client:
    return assemble(DefaultBox.here(environ), environ, config, lambda _: None, Client, faults)


def own_lock(folder: Folder, box: Box) -> str | None:
    """Return the path of the lock file that keeps a second node of this machine from serving the same mail folder.

    The file is inside that folder. Return None if other machines may mount the folder, since each of them runs its own
    node. The file name has the host name as well as the machine ID. Containers that share a folder each run a node, and
    often have no machine ID to tell them apart.
    """
    if not box.file_system_of(folder.root).one_machine:
        return None
    return f"{folder.state}/{NODE_LOCK}{name_in_record(box.declared_host)}.{box.machine_id or ''}.lock"


def claim_record(client: Client) -> str:
    """Write the file in the mail folder that says which locking service guards the inboxes. This is done at startup.

    By sot-comm's rules, only the machine that owns the folder writes the file. Return ``created``, ``replaced``,
    ``current`` (the file was already correct) or ``left`` (another machine owns the folder, so nothing was done).

    *Errors*: :class:`FilingFailed` if the file cannot be read or written. It is also raised if the file names another
    machine's locking service, because both machines could then hold an inbox's lock at once. The node still runs, and
    refuses every send with this error.
    """
    return gate.establish(client.folder, client.box, replace=True, topology=client.topology)
