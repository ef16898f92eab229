"""The user's other boxes, and the ssh destination that leads to each. A destination never comes from a peer."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING
from urllib.parse import unquote

from sotbus.admin.link import endpoints, selection
from sotbus.admin.link.memo import Memo, memo_path
from sotbus.admin.link.remote_command import SshRoute
from sotbus.config import loader, peers
from sotbus.config.pool import members
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine import installation, ssh_command
from sotbus.machine.text import did_you_mean, quoted
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode
from sotbus.wire.boxes import NeedsRequest
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.nodes import KnownNode, select, similar_nodes

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.node import NodeClient
    from sotbus.config.peers import Peer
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
        config = loader.load_own(os.environ, host)
        self._own = OwnNode.of(config, host)
        path = peers.peers_file(folder, host)
        if self._own.identity is None:
            self._peers = peers.read(path)
        else:  # the certificates say which peers are the user's
            self._peers = self._own.read_peers(path, Plugins.configured(config, lambda _: None, if_installed=True))
        self._own_peers = [peer for peer in self._peers if peer.same_user]
        self._recorded = Memo.load(memo_path(os.environ, host)).ssh
        self._pool = {f"{self._own.user}.{member}": member for member in members(folder)}

    def names(self) -> list[str]:
        """Return the node names of the user's other boxes."""
        own = (peer.name for peer in self._own_peers)
        return [name for name in dict.fromkeys([*own, *self._other_spokes]) if name != self._own.name]

    def is_this_box(self, name: str) -> bool:
        """Check whether a name means this box, as it would after the ``@`` of an address."""
        known = [KnownNode(peer.user, peer.host, peer.nickname or "") for peer in self._peers]
        return self._own.name in select(name, [KnownNode(self._own.user, self._own.host), *known])

    def route(self, name: str) -> SshRoute:
        """Find the way to another box. *Errors*: BadRequest."""
        node = self._select(name)
        if route := self._direct_route(name, node):
            return route
        through_hub = self._direct_route(name, self._hub)
        assert through_hub is not None  # only the hub names boxes that have no direct route
        return through_hub._replace(onward=node)

    def _select(self, name: str) -> str:
        """Return the node that a name means. On a host with several users, that is the own one.

        *Errors*: BadRequest.
        """
        linked = selection.matching(self._peers, name, self._recorded, {})
        for peer in linked:
            is_named = peer.is_called(name) or name.lower() == (peer.nickname or "").lower()
            if is_named and not peer.same_user:
                raise self._not_own(peer)
        found = (
            [peer.name for peer in selection.matching(self._own_peers, name, self._recorded, {})]
            or self._matching(name, self._without_peers([*self._recorded, *self._pool]))
            or self._matching(name, self._other_spokes)
        )
        if len(found) == 1:
            return found[0]
        if linked and not found:
            raise self._not_own(linked[0])
        problem = "matches several" if found else "is not one"
        similar = [] if found else similar_nodes(name, list(map(self._split, self.names())))
        hint = did_you_mean(similar, self._choices(found))
        raise BadRequest(f"{quoted(name)} {problem} of your linked boxes; nothing was run", hint=hint)

    def _matching(self, name: str, nodes: list[str]) -> list[str]:
        """Return the nodes with this name or host, or else with this recorded destination."""
        named = select(name, [self._split(node) for node in nodes])
        return named or [node for node in nodes if name in self._recorded.get(node, ())[:1]]

    def _without_peers(self, nodes: Iterable[str]) -> list[str]:
        return sorted({node for node in nodes if not any(peer.is_called(node) for peer in self._peers)})

    def _choices(self, found: list[str]) -> str:
        choices = ", ".join(found or self.names())
        return f"choose one of: {choices}" if choices else "link a box with 'sotbus link [USER@]HOST'"

    def _not_own(self, peer: Peer) -> BadRequest:
        """Return the refusal of a peer. An entry with an identity may be shared, so it should get no ``same_user``."""
        may_be_own = not peer.owner and (peer.role != Role.PEER or peer.user == self._own.user)
        if not may_be_own:
            return BadRequest(f"{peer.name} is another user's node; nothing was run", hint=self._choices([]))
        return BadRequest(
            f"{peer.name} is not marked as your own node; nothing was run",
            hint=f"if it is yours, run 'sotbus keys trust {peer.name} --same-user'",
        )

    def _direct_route(self, name: str, node: str) -> SshRoute | None:
        if node in self._recorded:
            destination, program = self._recorded[node]
            return SshRoute(name, self._split(node).host, destination, program)
        if node in self._pool:  # the hosts share this installation
            return SshRoute(name, self._pool[node], self._pool[node], ssh_command.join(installation.command()))
        return next((_route_from_entry(name, peer) for peer in self._own_peers if peer.name == node), None)

    def _split(self, node: str) -> KnownNode:
        """Split a node's name, whose user and host may both have dots."""
        for peer in self._peers:
            if peer.name == node:
                return KnownNode(peer.user, peer.host)
        users = (self._own.user, *(peer.user for peer in self._own_peers))
        user = next((user for user in users if node.startswith(f"{user}.")), node.rpartition(".")[0])
        return KnownNode(user, node.removeprefix(f"{user}."))

    @property
    def _hub(self) -> str:
        return next((peer.name for peer in self._own_peers if peer.role == Role.HUB), "")

    @cached_property
    def _other_spokes(self) -> list[str]:
        if self._hub:
            with suppress(SotbusError):
                return self._without_peers(box.node for box in self._node.call(NeedsRequest(ASK_S), 2 * ASK_S).boxes)
        return []


def _route_from_entry(name: str, peer: Peer) -> SshRoute:
    """Derive the way to a peer from its entry: the destination of a link over ssh, or else ``USER@HOST``."""
    address = peer.address or ""
    if peer.is_dialled_over_ssh:
        destination, _, program = address.partition("?command=")
        if not destination.startswith("ssh://"):
            destination = destination.removeprefix("ssh:")
        return SshRoute(name, peer.host, destination, unquote(program))
    by_name = f"{peer.user}@{peer.host}"
    dialled = endpoints.split(address)[0] if endpoints.can_dial(address) else peer.host
    if dialled == peer.host or _is_known_to_ssh(by_name):
        return SshRoute(name, peer.host, by_name, is_guess=True)
    return SshRoute(name, peer.host, f"{peer.user}@{dialled}", is_guess=True)


def _is_known_to_ssh(destination: str) -> bool:
    """Check, without connecting, whether ssh would find a destination's host, or leave that to a proxy."""
    settings = ssh_command.settings(destination)
    if "hostname" not in settings or "proxyjump" in settings or "proxycommand" in settings:
        return True
    try:
        socket.getaddrinfo(settings["hostname"], None)
    except (OSError, UnicodeError):
        return False
    return True
