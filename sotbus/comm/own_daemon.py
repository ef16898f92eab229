"""What a join asks this box's daemon, where one runs (sot-comm v1, The wire: ``agent.join``)."""

from __future__ import annotations

import os

from sotbus.comm.autostart import node_of as node_of
from sotbus.errors import NeedsNode, SotbusError
from sotbus.machine.runtime_folder import socket_path, sockets_of
from sotbus.wire.message import shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.client import Client

WAIT_S = 2.0
"""How long a join waits for each answer of the daemon, in seconds; it goes on without it then."""

HELD = "held_by_row"
"""The code of the refusal that keeps a session from taking a handle."""

NO_ANSWER = ("unknown_op", "unknown_workspace")
"""Codes of daemons that do not know the question."""


def has_socket(client: Client) -> bool:
    """Whether a daemon may be running. Cheaper than importing the client to find out."""
    environ = client.environ
    named = environ.get("SOT_SOCKET") or client.settings.node_socket
    return bool(named) or os.path.exists(socket_path(environ)) or any(sockets_of(environ, client.folder.root))


def held_by_row(client: Client, handle: str) -> str:
    """The daemon's refusal where a row of this box holds a handle, else ``""``; a failure is a warning.

    A session outside any row asks with ``agent.join`` and an empty ``workspace_id``.
    """
    if not has_socket(client):
        return ""
    from sotbus.wire.operations import JoinRequest

    try:
        node_of(client).call(JoinRequest("", handle, client.session.row), WAIT_S)
    except SotbusError as error:
        if error.code == HELD:
            return str(error) or HELD
        if not (isinstance(error, NeedsNode) or error.code in NO_ANSWER or str(error).startswith("unknown op")):
            why = shown(str(error))
            client.notify(f"warning: cannot ask the node whether another session holds @{handle}: {why}")
    return ""


def watch(client: Client, process: tuple[int, str]) -> str:
    """Have the node watch a process and keep its handle live; returns the row's workspace ID, or ``""``."""
    if not has_socket(client):
        return ""
    from sotbus.wire.operations import RowRequest

    try:
        return node_of(client).call(RowRequest(process[0], int(process[1])), WAIT_S).workspace_id
    except SotbusError:
        return ""


def declare(client: Client, handle: str) -> None:
    """Report the row's handle to the daemon. A failure is only a warning, because the join has succeeded."""
    if not (client.session.row and has_socket(client)):
        return
    from sotbus.wire.operations import JoinRequest

    try:
        node_of(client).call(JoinRequest(client.session.row, handle), WAIT_S)
    except NeedsNode:
        return
    except SotbusError as error:
        client.notify(f"warning: cannot report this session's handle @{handle} to the node: {shown(str(error))}")
