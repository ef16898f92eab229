"""The state of this box's node, requested over its socket."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.client.connection import NoDaemonError, NoResponse, version_problem
from sotbus.client.node import RELAY_ENDPOINT, NodeClient
from sotbus.client.served_folder import is_same_folder
from sotbus.client.session.relay import endpoint_hint
from sotbus.errors import Busy, Refused, SotbusError
from sotbus.machine.runtime_folder import NODE_LOCK, find_node_sockets, folders
from sotbus.wire import subcodes
from sotbus.wire.kinds import Role
from sotbus.wire.operations import StatusRequest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.folder.folder import Folder
    from sotbus.machine.box import Box
    from sotbus.wire.results import LinkStatus, NodeStatus

ASK_S = 2.0
"""Timeout of the status request, in seconds. A node answers from memory, within milliseconds."""


@dataclass(frozen=True)
class NodeView:
    """A node's status, or the reason why it is unavailable.

    Exactly one of ``status``, ``absent``, ``problem`` and ``strange`` is set.

    :param status: the status, as ``sotbus node --json`` shows it.
    :param absent: the reason why no connection to a node could be made.
    :param problem: the reason why a running node gave no valid response.
    :param strange: a response that contains no status. It comes from another program, or from a node that is stopping.
    :param version_problem: how the node's sotbus version differs from this process's, if it does.
    :param hint: the remedy if the daemon at ``$SOT_RELAY_ENDPOINT`` is ``absent``.
    """

    status: NodeStatus | None = None
    absent: str = ""
    problem: str = ""
    strange: str = ""
    version_problem: str = ""
    hint: str = ""

    @property
    def pid(self) -> object:
        return self.status.pid if self.status else "?"

    @property
    def comm_folder(self) -> str:
        """The comm folder that the node serves, or ``""`` if unknown."""
        return self.status.comm_folder if self.status else ""

    @property
    def folder_trouble(self) -> str:
        """The problem that the node reports with its comm folder, or ``""``."""
        return self.status.folder_trouble if self.status else ""

    @property
    def holds_links(self) -> bool:
        """Whether the node has a transport plugin for links to other nodes."""
        return bool(self.status and self.status.deliveries)

    @property
    def links(self) -> list[LinkStatus]:
        return self.status.links if self.status else []

    @property
    def hub(self) -> LinkStatus | None:
        """The status of the link to the node's hub, the peer that forwards its mail; None if it has no hub.

        A node has at most one hub (:mod:`sotbus.config.peers`).
        """
        return next((link for link in self.links if link.role == Role.HUB), None)

    @property
    def deaf(self) -> list[str]:
        """The names of the delivery plugins that the node has had to restart, and that now accept no connections."""
        deliveries, restarts = (self.status.deliveries, self.status.restarts) if self.status else ({}, {})
        transports = {name: delivery.get("transport") for name, delivery in deliveries.items()}
        return [
            name
            for name, transport in transports.items()
            if restarts.get(name) and isinstance(transport, dict) and not transport.get("listening")
        ]

    @property
    def transport_faults(self) -> list[str]:
        """The faults that the node's transports report about themselves, as opposed to a particular peer."""
        transports = (
            delivery.get("transport") for delivery in (self.status.deliveries.values() if self.status else ())
        )
        return [str(state["fault"]) for state in transports if isinstance(state, dict) and state.get("fault")]

    def serves(self, root: str) -> bool:
        """Return whether the node serves the comm folder ``root``.

        A node that reports no folder is assumed to serve it.
        """
        return not self.comm_folder or is_same_folder(self.comm_folder, root)


def ask_node(environ: Mapping[str, str], box: Box, configured: str | None, folder: Folder | None) -> NodeView:
    """Request the status of this box's node at the usual socket, waiting at most ``ASK_S`` seconds. Never raises.

    :param configured: the socket path from the config, or None.
    :param folder: the comm folder, or None if it is unknown.
    """
    home = folder.root if folder is not None else None
    try:
        return _request_status(NodeClient(environ, box.declared_host, socket=configured, comm_home=home))
    except NoDaemonError as error:
        holder = _describe_lock_holder(environ, folder, box) if folder is not None else ""
        return NodeView(problem=f"{holder}; {error}") if holder else NodeView(absent=str(error))


def _describe_lock_holder(environ: Mapping[str, str], folder: Folder, box: Box) -> str:
    """Return a message about the running node that has locked the comm folder, or ``""`` if no node has.

    Doctor uses this when nothing answers at the usual socket, to tell whether a node is running nevertheless.
    """
    if not any(find_node_sockets(environ, folder.root)) and not _had_node(folder):
        return ""  # the usual case, which avoids the imports below
    from sotbus.node.sockets.node_lock import check_unlocked, folder_lock_paths
    from sotbus.state.config import own_lock

    own = own_lock(folder, box)
    try:
        paths = [path for base in folders(environ) for path in folder_lock_paths(base, folder.root)]
        for path in [*paths, *([own] if own is not None else [])]:
            check_unlocked(path, f"the comm folder {folder.root}", folder.root)
    except SotbusError as error:
        return str(error)
    return ""


def _had_node(folder: Folder) -> bool:
    """Return whether a node has ever created its lock file in the comm folder."""
    try:
        return any(name.startswith(NODE_LOCK) for name in os.listdir(folder.state))
    except OSError:
        return False


def ask_relay(environ: Mapping[str, str], host: str) -> NodeView:
    """Request the status of the daemon at ``$SOT_RELAY_ENDPOINT``. A box without a node sends its mail there."""
    try:
        daemon = NodeClient.relay(environ, host)
        if daemon is None:
            return NodeView(absent=f"${RELAY_ENDPOINT} is not set")
        return _request_status(daemon)
    except NoDaemonError as error:
        return NodeView(absent=str(error), hint=endpoint_hint(error))


def _request_status(node: NodeClient) -> NodeView:
    """Request a daemon's status, and classify the response. *Errors*: NoDaemonError."""
    try:
        found = node.call(StatusRequest(), ASK_S)
    except Refused as error:
        if error.code in ("unknown_op", Busy.code) or error.subcode == subcodes.UNKNOWN_OP:
            return NodeView(strange=str(error))
        if isinstance(error, NoResponse):
            return NodeView(problem=str(error))
        return NodeView(problem=f"the node is running, but the request for its status failed: {error}")
    if found.status is None and found.version:
        return NodeView(problem="the node sent an invalid response: it contains no status")
    if found.status is None:
        return NodeView(strange="its response contains no status")
    return NodeView(status=found.status, version_problem=version_problem(found.version))
