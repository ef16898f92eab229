"""The choice between this box's node and another daemon, such as sot-comm's ``sotd``, for mail (docs/sot-comm.md).

The daemon is chosen before anything is sent, and its answer is final (sot-comm v1, The wire). Every send to an
``@handle`` calls :meth:`Relay.find`, so what only the rest needs is imported where it is used.
"""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sotbus.client.connection import NoDaemonError
from sotbus.client.node import RELAY_ENDPOINT, SOCKET, NodeClient, is_sotd_socket
from sotbus.client.served_folder import OtherFolderError, is_same_folder, read_served_folder
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import FolderError, NeedsNode, NotHere, Refused, SotbusError
from sotbus.machine.processes import environ_at_start
from sotbus.machine.runtime_folder import check_private_folder, peer_credentials, sotd_socket_path
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from sotbus.client.session.client import Client
    from sotbus.wire.operations import FileRequest
    from sotbus.wire.results import NodeStatus

STATUS_S = 2.0
"""Seconds that this box's node has to report its links. After that, the peers file decides."""

ONLY_PLAIN = "sot-comm's daemon takes only plain mail, as from 'sotbus send @{} TEXT', and carries no reply by ID"


class Relay:
    """The daemon at ``$SOT_RELAY_ENDPOINT`` if ``is_named``, or else the ``sotd`` that listens on this box."""

    def __init__(self, client: Client, endpoint: str, *, is_named: bool) -> None:
        self._client = client
        self.endpoint = endpoint
        self.is_named = is_named

    @classmethod
    def find(cls, client: Client) -> Relay | None:
        """Return the daemon that this box could use, whether it does or not. Nothing is contacted."""
        if endpoint := client.environ.get(RELAY_ENDPOINT):
            return cls(client, endpoint, is_named=True)
        if is_sotd_socket(endpoint := client.environ.get(SOCKET, "")):
            return cls(client, endpoint.removeprefix("unix:"), is_named=False)
        path = sotd_socket_path(client.environ)
        return cls(client, path, is_named=False) if os.path.lexists(path) else None

    @classmethod
    def chosen(cls, client: Client, handle: str, agents: Mapping[str, Any]) -> Relay | None:
        """Return the daemon that gets mail which this process cannot append, or None if this box's own daemon does.

        A box with a sotbus hub or linked boxes uses those. Any other sends here the mail for handles that its registry
        lacks. So does a guest for its listed handles, because its node could only forward them.

        :param agents: the registry's entries.
        """
        from sotbus.folder.lock.gate import determine_role
        from sotbus.folder.registry.entry import Entry

        relay, is_listed = cls.find(client), bool(Entry.find_or_empty(agents, handle).host)
        if relay is None or (is_listed and determine_role(client.folder, client.box, client.topology) != Role.GUEST):
            return None
        if (status := _own_status(client)) is not None:
            if status.socket == relay.endpoint.removeprefix("unix:"):  # the node has taken that daemon's place
                return None
            roles: list[str] = [link.role for link in status.links]
        elif is_listed or (SOCKET in _own_environ(client) and not relay.is_named):
            return None  # the box's own daemon may be another program's, and comes first
        else:
            roles = client.settings.peer_roles()
        return None if has_boxes(roles) else relay

    def send(self, request: FileRequest, unreachable: Callable[[], SotbusError] | None = None) -> None:
        """Have the daemon file a message.

        *Errors*: the daemon's. If it cannot be reached, the one that ``unreachable()`` returns, or else NeedsNode or
        NotHere.
        """
        try:
            if not self.is_named:
                check_private_folder(os.path.dirname(self.endpoint))  # a path that nobody chose may be no symlink
            environ = {**self._client.environ, SOCKET: self.endpoint}
            daemon = NodeClient(environ, self._client.box.declared_host, name=request.sender)
            self._check_folder(daemon)
            _file_by(daemon, request)
        except (NoDaemonError, FolderError) as error:
            if unreachable is not None:
                raise unreachable() from error
            if not self.is_named:
                text = f"no box knows that handle: {request.to} (this box's sotd was not asked: {error})"
                raise NotHere(text) from error
            raise NeedsNode(f"${RELAY_ENDPOINT}: {error}; nothing was sent", hint=endpoint_hint(error)) from error

    def _check_folder(self, daemon: NodeClient) -> None:
        """Check that a ``sotd`` which no variable names serves the comm folder that the caller has named, if any.

        Only its environment says which folder that is. *Errors*: NoDaemonError.
        """
        client = self._client
        is_set = self.is_named or is_sotd_socket(client.environ.get(SOCKET, ""))
        if is_set or not client.folder.is_named:
            return
        connection = daemon.connect()
        pid = peer_credentials(connection.sock).pid
        connection.close()
        served = read_served_folder(self.endpoint) or environ_at_start(pid, client.box.proc).get("SOT_COMM_HOME")
        served = served or os.path.expanduser("~/.sot-comm")
        if not is_same_folder(served, client.folder.root):
            raise OtherFolderError(f"it serves the comm folder {served}; set ${RELAY_ENDPOINT} to use it anyway")


def send_to_own_daemon(client: Client, request: FileRequest) -> None:
    """Have this box's node, or the daemon that ``$SOT_SOCKET`` puts in its place, file a message."""
    environ = _own_environ(client)
    daemon = make_node_client(client, request.sender, environ=environ)
    if SOCKET in environ:
        _file_by(daemon, request)
    else:
        daemon.call(request)


def has_boxes(roles: Iterable[str]) -> bool:
    """Check whether a node whose links have these roles reaches other comm folders by itself."""
    return not {Role.HUB, Role.LINKED, Role.LINK}.isdisjoint(roles)


def endpoint_hint(error: SotbusError) -> str:
    """Return the remedy for a failure to connect to ``$SOT_RELAY_ENDPOINT``."""
    if isinstance(error.__cause__, OSError):  # its own hint is to start a node
        return f"start that daemon, or unset {RELAY_ENDPOINT}"
    return error.hint


def _file_by(daemon: NodeClient, request: FileRequest) -> None:
    """Have a daemon that may be another program's file a message, in a form that it accepts.

    *Errors*: as :meth:`NodeClient.call`; Refused if that daemon would drop the message's ID, or wake for quiet mail.
    """
    from sotbus.folder.registry import handles

    is_plain = request.message_id is None and not request.more.get("quiet")
    if not (is_plain and handles.is_handle(request.sender)) and daemon.is_other_program(request):
        if not is_plain:
            what = "quiet mail" if request.message_id is None else "message IDs"
            raise Refused(
                f"the daemon at unix:{daemon.path} does not support {what}; nothing was sent",
                "file_failed",
                hint=ONLY_PLAIN.format(request.to),
            )
        request = replace(request, sender=handles.for_sender(request.sender), more={})
    daemon.call(request)


def explain(client: Client, handle: str, error: SotbusError) -> None:
    """Add a hint to the node's error for an unknown handle, if plain mail for it would have gone to another daemon."""
    if Relay.chosen(client, handle, {}):
        error.hint = f"the node has not asked the daemon that takes this box's mail; {ONLY_PLAIN.format(handle)}"


def _own_environ(client: Client) -> Mapping[str, str]:
    """Return the client's environment, without a ``$SOT_SOCKET`` that is empty or only names the local ``sotd``."""
    named = client.environ.get(SOCKET, "")
    if named and not is_sotd_socket(named):
        return client.environ
    return {name: value for name, value in client.environ.items() if name != SOCKET}


def _own_status(client: Client) -> NodeStatus | None:
    """Return the status of this box's node, or None if no sotbus node answers."""
    from sotbus.wire.operations import StatusRequest

    try:
        return make_node_client(client, environ=_own_environ(client)).call(StatusRequest(), STATUS_S).status
    except SotbusError:
        return None
