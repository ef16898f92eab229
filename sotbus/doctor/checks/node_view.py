"""Asks this box's node for its state, over its socket."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.client.connection import NoDaemonError, NoResponse, version_problem
from sotbus.client.node import RELAY_ENDPOINT, NodeClient
from sotbus.comm.topology import HUB
from sotbus.errors import Busy, Refused, SotbusError
from sotbus.machine.runtime_folder import NODE_LOCK, folders, sockets_of
from sotbus.wire.operations import StatusRequest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.comm.folder import Folder
    from sotbus.machine.box import Box
    from sotbus.wire.results import LinkStatus, NodeStatus

ASK_S = 2.0
"""How long a node may take to answer, in seconds: it does so from memory, in milliseconds."""


@dataclass(frozen=True)
class NodeView:
    """A node's state, or why there is none; one of the first four is set.

    :param status: what ``sotbus node --json`` shows.
    :param absent: why there is none to ask: nothing was sent.
    :param problem: why a node that runs gave no valid answer.
    :param strange: the answer of a daemon that has no state: another program's, or a node that is ending.
    :param version_problem: how the node's version differs from this one, if it does.
    """

    status: NodeStatus | None = None
    absent: str = ""
    problem: str = ""
    strange: str = ""
    version_problem: str = ""

    @property
    def pid(self) -> object:
        return self.status.pid if self.status else "?"

    @property
    def comm_folder(self) -> str:
        """The folder that it serves; ``""`` where it does not say."""
        return self.status.comm_folder if self.status else ""

    @property
    def folder_trouble(self) -> str:
        """What is wrong with its comm folder, as it sees it; ``""`` for nothing."""
        return self.status.folder_trouble if self.status else ""

    @property
    def holds_links(self) -> bool:
        """Whether a plugin of its config can hold links."""
        return bool(self.status and self.status.deliveries)

    @property
    def links(self) -> list[LinkStatus]:
        return self.status.links if self.status else []

    @property
    def hub(self) -> LinkStatus | None:
        """Its link to its hub; a node has one hub at most (:mod:`sotbus.config.peers`)."""
        return next((link for link in self.links if link.role == HUB), None)

    @property
    def deaf(self) -> list[str]:
        """Its deliveries that were started again and do not listen."""
        deliveries, restarts = (self.status.deliveries, self.status.restarts) if self.status else ({}, {})
        transports = {name: one.get("transport") for name, one in deliveries.items()}
        return [
            name
            for name, transport in transports.items()
            if restarts.get(name) and isinstance(transport, dict) and not transport.get("listening")
        ]

    @property
    def transport_faults(self) -> list[str]:
        """What its transports report as wrong with themselves, whatever the peer."""
        transports = (one.get("transport") for one in (self.status.deliveries.values() if self.status else ()))
        return [str(one["fault"]) for one in transports if isinstance(one, dict) and one.get("fault")]

    def serves(self, root: str) -> bool:
        """Whether its comm folder is this one, or it does not name any."""
        return not self.comm_folder or os.path.realpath(self.comm_folder) == os.path.realpath(root)


def ask_node(environ: Mapping[str, str], box: Box, configured: str | None, folder: Folder | None) -> NodeView:
    """Ask this box's node, at the socket that the commands use, for at most ``ASK_S`` seconds. Never raises.

    :param configured: the socket that the config names, or None.
    :param folder: the comm folder, where it is known.
    """
    home = folder.root if folder is not None else None
    try:
        return _view(NodeClient(environ, box.declared_host, socket=configured, comm_home=home))
    except NoDaemonError as error:
        holder = _holder(environ, folder, box) if folder is not None else ""
        return NodeView(problem=f"{holder}; {error}") if holder else NodeView(absent=str(error))


def _holder(environ: Mapping[str, str], folder: Folder, box: Box) -> str:
    """Which node holds a comm folder though it cannot be asked, as a sentence; ``""`` where none does."""
    if not any(sockets_of(environ, folder.root)) and not _had_node(folder):
        return ""  # the usual case, without the import
    from sotbus.node.setup import own_lock
    from sotbus.node.sockets.node_lock import check_unlocked, folder_lock_paths

    own = own_lock(folder, box)
    try:
        paths = [path for one in folders(environ) for path in folder_lock_paths(one, folder.root)]
        for path in [*paths, *([own] if own is not None else [])]:
            check_unlocked(path, f"the comm folder {folder.root}")
    except SotbusError as error:
        return str(error)
    return ""


def _had_node(folder: Folder) -> bool:
    """Whether a node has ever made its lock file in a comm folder."""
    try:
        return any(name.startswith(NODE_LOCK) for name in os.listdir(folder.state))
    except OSError:
        return False


def ask_relay(environ: Mapping[str, str], host: str) -> NodeView:
    """The same of the daemon at ``$SOT_RELAY_ENDPOINT``, which commands hand mail to where this box has none."""
    try:
        daemon = NodeClient.relay(environ, host)
        if daemon is None:
            return NodeView(absent=f"${RELAY_ENDPOINT} is not set")
        return _view(daemon)
    except NoDaemonError as error:
        return NodeView(absent=str(error))


def _view(node: NodeClient) -> NodeView:
    """*Errors*: NoDaemonError."""
    try:
        found = node.call(StatusRequest(), ASK_S)
    except Refused as error:
        if error.code in ("unknown_op", Busy.code) or str(error).startswith("unknown op"):
            return NodeView(strange=str(error))
        if isinstance(error, NoResponse):
            return NodeView(problem=str(error))
        return NodeView(problem=f"the node is running, but the request for its status failed: {error}")
    if found.status is None and found.version:
        return NodeView(problem="the node sent an invalid response: it contains no status")
    if found.status is None:
        return NodeView(strange="its response contains no status")
    return NodeView(status=found.status, version_problem=version_problem(found.version))
