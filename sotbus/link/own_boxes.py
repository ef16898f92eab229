"""The user's other boxes, and the ssh destination that leads to each. A destination never comes from a peer."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

from sotbus.comm.session.pool import members
from sotbus.comm.settings import HUB
from sotbus.config import loader, peers
from sotbus.errors import BadRequest, ConfigError, SotbusError
from sotbus.link import selection
from sotbus.link.memo import Memo, memo_path
from sotbus.link.remote_command import Route
from sotbus.machine import installation, ssh_command
from sotbus.plugin.own_node import OwnNode
from sotbus.resolve.nodes import KnownNode, may_select, select
from sotbus.text import quoted
from sotbus.wire.boxes import NeedsRequest

if TYPE_CHECKING:
    from sotbus.client.node import NodeClient
    from sotbus.machine.box import Box

ASK_S = 2.0


class OwnBoxes:
    """The boxes of this user that this box knows: its peers, the hosts of its pool, and its hub's other spokes.

    :param node: a client of this box's node, which is asked only for those spokes.

    *Errors*: ConfigError, OSError.
    """

    def __init__(self, box: Box, node: NodeClient) -> None:
        host, folder = box.declared_host, loader.config_folder(os.environ)
        self._node = node
        self._own = OwnNode.of(loader.load_own(os.environ, host), host)
        self._peers = peers.read(peers.peers_file(folder, host))
        self._recorded = Memo.load(memo_path(os.environ, host)).ssh
        self._pool = {f"{self._own.user}.{member}": member for member in members(folder)}

    def names(self) -> list[str]:
        """Return the node names of the user's other boxes."""
        own = (peer.name for peer in self._peers if peer.same_user)
        return [name for name in dict.fromkeys([*own, *self._known_to_node]) if name != self._own.name]

    def is_this_box(self, name: str) -> bool:
        """Check whether a name means this box, as it would after the ``@`` of an address."""
        known = [KnownNode(peer.user, peer.host, peer.nickname or "") for peer in self._peers]
        return self._own.name in select(name, [KnownNode(self._own.user, self._own.host), *known])

    def route(self, name: str) -> Route:
        """Find the way to another box. *Errors*: BadRequest; ConfigError if no destination is recorded."""
        node = self._select(name)
        if route := self._direct_route(name, node):
            return route
        hub = next((peer.name for peer in self._peers if peer.role == HUB and peer.same_user), "")
        if all(peer.name != node for peer in self._peers) and (route := self._direct_route(name, hub)):
            return route._replace(onward=node)
        raise ConfigError(
            f"{self._own.host} has no recorded ssh destination for {node}; nothing was run",
            hint="run the command on that box, or record a destination with 'sotbus link [USER@]HOST'",
        )

    def _select(self, name: str) -> str:
        """Return the node that a name means. *Errors*: BadRequest."""
        linked = selection.matching(self._peers, name, self._recorded, {})
        if linked and not any(peer.same_user for peer in linked):
            raise BadRequest(
                f"{linked[0].name} is not marked as your own node; nothing was run",
                hint=f"if it is yours, run 'sotbus keys trust {linked[0].name} --same-user'",
            )
        others = {*self._recorded, *self._pool} - {peer.name for peer in self._peers}
        found = (
            [peer.name for peer in linked if peer.same_user]
            or [node for node in sorted(others) if may_select(name, node) or name in self._recorded.get(node, ())[:1]]
            or [node for node in self._known_to_node if may_select(name, node)]
        )
        if len(found) == 1:
            return found[0]
        choices = ", ".join(found or self.names())
        raise BadRequest(
            f"{quoted(name)} {'matches several' if found else 'is not one'} of your linked boxes; nothing was run",
            hint=f"choose one of: {choices}" if choices else "link a box with 'sotbus link [USER@]HOST'",
        )

    def _direct_route(self, name: str, node: str) -> Route | None:
        if node in self._recorded:
            return Route(name, self._host(node), *self._recorded[node])
        if node in self._pool:  # the hosts share this installation
            return Route(name, self._pool[node], self._pool[node], ssh_command.join(installation.command()))
        return None

    def _host(self, node: str) -> str:
        """Return the host in a node's name, whose user may have dots too."""
        for peer in self._peers:
            if peer.name == node:
                return peer.host
        users = (self._own.user, *(peer.user for peer in self._peers), node.partition(".")[0])
        return next((node[len(user) + 1 :] for user in users if node.startswith(f"{user}.")), node)

    @cached_property
    def _known_to_node(self) -> list[str]:
        with suppress(SotbusError):
            return [box.node for box in self._node.call(NeedsRequest(ASK_S), 2 * ASK_S).boxes]
        return []
