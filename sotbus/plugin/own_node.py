"""This node's name and its list of peers.

Both depend on the node's identity (a name taken from a credential such as a certificate), if a plugin provides one.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.config import loader
from sotbus.config.node_name import check_hub, own_user
from sotbus.errors import ConfigError, PluginError
from sotbus.plugin.catalog import Catalog
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.folder.context import Context
    from sotbus.plugin.manager import Plugins
    from sotbus.protocols import Identity


def may_have_identity(config: Config, host: str) -> bool:
    """Check whether a configured plugin may provide the node's name. An agent's hook can ask, since this loads none."""
    return bool(Catalog.of(config, os.environ, host, lambda _: None).having("sotbus_identity"))


class OwnNode:
    """The name of this machine's node, as a user and a host.

    :param identity: the name that a plugin took from a credential such as a certificate, or None. If given, it supplies
        the user and the host.

    *Errors*: ConfigError if the node has no valid name, or the config contradicts ``identity``.
    """

    def __init__(self, config: Config, declared_host: str, identity: Identity | None) -> None:
        self.identity = identity
        self._config = config
        self._declared_host = declared_host
        if identity is None:
            self.user, self.host = own_user(config, declared_host), declared_host
            return
        check_hub(config, declared_host)
        if config.node_user not in (None, identity.user):
            raise ConfigError(
                f"{config.path}: [node] user is {config.node_user}, but this node's identity is {identity.name}",
                hint="remove that key",
            )
        self.user, self.host = identity.user, identity.host

    @classmethod
    def of(cls, config: Config, declared_host: str) -> OwnNode:
        """Describe this box's node, given the config.

        The plugins are loaded only if one of them may provide an identity (a node name taken from a credential).

        *Errors*: as for the class; also SotbusError for an unusable credential.
        """
        if not may_have_identity(config, declared_host):
            return cls(config, declared_host, None)
        from sotbus.plugin.manager import Plugins

        try:
            plugins = Plugins.configured(config, lambda _: None, if_installed=True)
        except (ConfigError, PluginError):  # reported by the code that needs the plugins; a node cannot start
            return cls(config, declared_host, None)
        return cls(config, declared_host, plugins.identity())

    @property
    def name(self) -> str:
        return f"{self.user}.{self.host}"

    def read_peers(
        self,
        path: str,
        plugins: Plugins,
        grants: Mapping[str, str] | None = None,
        roaming: Collection[str] | None = None,
    ) -> tuple[Peer, ...]:
        """Read a peers file and return its peers. *Errors*: ConfigError.

        If a peer's address contains an identity (a name from a credential such as a certificate), the peer's ``owner``
        is taken from it. An entry with this node's own identity is left out, so that all nodes can use copies of one
        file.

        :param grants: the value of ``[link] all_boxes``, if it may have changed since the config was read.
        :param roaming: the same for ``[link] roaming``.
        """
        from sotbus.config import peers
        from sotbus.config.all_boxes import apply_grants
        from sotbus.config.roaming import apply_marks

        if grants is None:
            grants = self._config.all_boxes or {}
        if roaming is None:
            roaming = self._config.roaming or ()
        found = (self.complete(peer, plugins) for peer in peers.read(path, lambda p: self.peer_problem(p, plugins)))
        others = [peer for peer in found if peer is not None]
        return apply_grants(apply_marks(others, roaming), grants, self.user)

    def complete(self, peer: Peer, plugins: Plugins) -> Peer | None:
        """Return an entry with what follows from the identity in its address, or None if that is this node's own.

        Another user's node is outside the view by default, since it could take the mail for any bare name by
        registering a service.
        """
        from dataclasses import replace

        identity, own = plugins.identify(self._declared_host, peer.address), self.identity
        if identity is None:
            return peer
        if identity == own:
            return None
        same_user = peer.same_user or (own is not None and identity.owner == own.owner)
        view = peer.view and (peer.states_view or same_user or peer.role != Role.PEER)
        return replace(peer, owner=identity.owner, same_user=same_user, view=view)

    def peer_problem(self, peer: Peer, plugins: Plugins) -> str:
        """Validate an entry of the peers file against the plugins. Return the problem, or ``""`` if there is none.

        The problem is worded to follow the entry's name in an error message, as in "has this node's name ...".
        """
        from sotbus.config.peers import LACKS_KEY
        from sotbus.config.table import quoted

        host, address = self._declared_host, peer.address or ""
        if peer.via and all(plugin.name != peer.via for plugin in plugins.loaded):
            return f"via is {quoted(peer.via)}, which is not in the config's 'plugins'; correct one of the two"
        if address and (why := plugins.address_problem(host, address)):
            return f"address is {quoted(address)}; {why}"
        own = plugins.addresses(host).get(peer.via or "")
        if address and own and not own.has(address):
            return f"address is {quoted(address)}; expected {own.form}, because of via"
        identity = plugins.identify(host, address)
        if identity is None:
            return LACKS_KEY if not peer.public_key and plugins.needs_key(host, peer) else ""
        if not peer.is_called(identity.name):
            return f"has the address of the node {identity.name}; an entry must have the name of its identity"
        if peer.is_called(self.name) and identity != self.identity:
            return "has this node's name and another identity; two nodes cannot share a name"
        return ""


def own_node_name(context: Context) -> str:
    """Return the name of this box's node, which need not be running. *Errors*: as :meth:`OwnNode.of`."""
    environ, host = context.environ, context.box.declared_host
    return OwnNode.of(loader.load_own(environ, host, lenient=True), host).name
