"""The choice of how a message travels, for the command line, MCP and Python (docs/adr/0012-send-pipeline.md).

Modules are imported where they are used, because plain mail and a send through the node need different ones.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from sotbus.client.session.client import NO_HANDLE
from sotbus.errors import CannotAppend, FilingFailed, NeedsNode, NotHere, NotJoined, Refused
from sotbus.wire.kinds import RecipientKind, SendOutcome

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.client.session.outbox import Outbox
    from sotbus.folder.registry.registry import RegistryFile
    from sotbus.wire.sending import SendRequest, SendResult

PLAIN_FIELDS = frozenset({"to", "text", "sender", "tool", "describe", "hold"})
"""The fields of a request that plain mail carries, or that it can do without."""

ABSENT_S = 0.1
"""Seconds for which a node that was not found is not sought again. The search costs more than an append."""


def may_be_plain(request: SendRequest) -> bool:
    """Check whether a message could be sent as plain mail: it is for an ``@handle``, and no option needs the node.

    A script's line can be marked as quiet. A session's ID can be handed to a daemon, which would drop a script's name.
    """
    own_field = "id" if request.sender is None else "quiet"
    return request.to.startswith("@") and request.payload().keys() - {own_field} <= PLAIN_FIELDS


class Mailer:
    """A blocking sender of messages, for one thread at a time.

    ``prefers_node`` is true if the node has taken the last message, and the box has no other daemon for mail. A program
    may then offer the next one to the node on a connection of its own, and call :meth:`send` if that fails.

    :param handle: the handle that the session must still have to send plain mail, or ``""`` for any.
    :param registers: the caller registers with the node and sends again if the node cannot identify it.
    """

    def __init__(self, client: Client, handle: str = "", *, registers: bool = False) -> None:
        self._client = client
        self._handle = handle
        self._registers = registers
        self._outbox: Outbox | None = None
        self._registry: RegistryFile | None = None
        self._absent_until = 0.0
        self.prefers_node = False

    def send(self, request: SendRequest) -> SendResult:
        """Send a message through this box's node, which is started if need be.

        A message that :func:`may_be_plain` is sent as plain mail instead, in three cases, unless it is the person's:

        - Another daemon, such as a ``sotd``, takes this box's mail for that handle.
        - No node of this comm folder can be reached. Only then does this process append to the inbox itself.
        - The caller has a handle, but the node cannot identify it, so that a reply by ID could never reach it.

        *Durability*: when this returns the message is on disk.
        *Errors*: SotbusError. Nothing was sent, unless the error has ``outcome_unknown``.
        """
        self.prefers_node = False
        if self._client.as_person or not may_be_plain(request):
            return self._call_node(request)
        if time.monotonic() < self._absent_until:
            return self._send_plain(request)
        has_relay = self._has_relay()
        if has_relay and self._is_for_relay(request.to[1:]):
            return self._send_plain(request)
        try:
            self._check_node_folder()
            sent = self._call_node(request)
        except NeedsNode:
            self._absent_until = time.monotonic() + ABSENT_S
            return self._send_plain(request)
        except Refused as refusal:
            if not refusal.unattested or self._registers or not self._has_joined():
                raise
            return self._send_plain(request, by_node=True)
        self.prefers_node = not has_relay
        return sent

    def _call_node(self, request: SendRequest) -> SendResult:
        from sotbus.client.session.autostart import make_node_client

        try:
            return make_node_client(self._client, self._handle).call(request)
        except Refused as error:
            if error.code == NotHere.code and request.to.startswith("@"):
                from sotbus.client.session.relay import explain

                explain(self._client, request.to[1:], error)
            raise

    def _check_node_folder(self) -> None:
        """Check that the node in reach looks up handles in the caller's comm folder. *Errors*: NeedsNode."""
        from sotbus.client.served_folder import OtherFolderError, describe_mismatch, is_served, read_served_folder
        from sotbus.client.session.autostart import make_node_client

        home = self._client.folder.root
        socket = make_node_client(self._client).candidates()[0]
        served = read_served_folder(socket)
        if served and not is_served(home, served, socket):
            raise OtherFolderError(describe_mismatch(socket, served, home))

    def _has_relay(self) -> bool:
        from sotbus.client.session.relay import Relay

        return Relay.find(self._client) is not None

    def _is_for_relay(self, handle: str) -> bool:
        from sotbus.client.session.relay import Relay

        if self._is_filed_here(handle):
            return False
        return Relay.chosen(self._client, handle, self._client.entries()) is not None

    def _is_filed_here(self, handle: str) -> bool:
        """Check whether a handle is in this comm folder, and this box may append to its inbox."""
        if handle not in self._client.entries():
            return False
        try:
            self._client.writer_gate.manager()
        except CannotAppend:
            return False
        return True

    def _has_joined(self) -> bool:
        """Check whether the caller has a handle. *Errors*: NotJoined if it may not use the one that it has."""
        try:
            self.outbox()
        except NotJoined as error:
            if error.subcode != NO_HANDLE:
                raise
            return False
        return True

    def _send_plain(self, request: SendRequest, *, by_node: bool = False) -> SendResult:
        """Send plain mail by the rules of sot-comm. With ``by_node``, this process does not append it itself."""
        from sotbus.wire.sending import Addressed, SendResult

        handle = request.to[1:]
        outbox = self._open_outbox(request)
        try:
            if by_node:
                is_here = self._is_filed_here(handle)
                outbox.hand_over(handle, request.text, _node_stopped, message_id=request.id)
            else:
                is_here = outbox.send(handle, request.text, message_id=request.id)
        except OSError as error:  # raised before the append, which converts its own errors
            raise FilingFailed(f"the append failed: {error.strerror or error}") from error
        to = Addressed(kind=RecipientKind.HANDLE, address=request.to, live=True)
        sent = SendResult(outcome=SendOutcome.DELIVERED, id=request.id or "", to=to)
        if not is_here:
            sent["forwarded"] = True
        return sent

    def _open_outbox(self, request: SendRequest) -> Outbox:
        if request.sender is None:
            return self.outbox()
        from sotbus.client.session.anonymous import AnonymousOutbox
        from sotbus.plugin.own_node import own_node_name

        self._client.ensure()
        return AnonymousOutbox(self._client, request.sender, own_node_name(self._client), quiet=request.quiet)

    def outbox(self) -> Outbox:
        """Return the session's sender of plain mail. Its identity is checked again whenever the registry has changed.

        *Errors*: NotJoined, GateRefused; FolderError.
        """
        from sotbus.client.session.outbox import Outbox, check_same_handle
        from sotbus.folder.registry.registry import RegistryFile

        if self._registry is None:
            self._client.ensure()
            self._registry = RegistryFile(self._client)
        if self._registry.changed() or self._outbox is None:
            self._outbox = None
            outbox = Outbox(self._client)
            if self._handle:
                check_same_handle(outbox.sender.handle, self._handle)
            self._outbox = outbox
        return self._outbox

    def touch(self) -> None:
        """Refresh the sender's ``last_seen`` if it has sent plain mail. The node does so for the sessions it knows."""
        if self._outbox is not None:
            from sotbus.client.session.outbox import touch

            touch(self._client, self._outbox.sender.handle, self._outbox.agents)


def _node_stopped() -> NeedsNode:
    return NeedsNode("the node has just stopped; nothing was sent")
