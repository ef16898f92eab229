"""The requests between the nodes that a conversation has run on: its mail one way, and its responses the other.

A response goes through the node that first filed the message, because the sender's node accepts it only from there.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.config.peers import Right
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.links import folder_nodes, rights
from sotbus.machine.text import bounded
from sotbus.state.values import Sender, in_thread
from sotbus.supervision.following import FILE
from sotbus.wire.kinds import Role, SenderKind
from sotbus.wire.operations import AckRequest, SendRequest
from sotbus.wire.peer_operations import PeerMoved
from sotbus.wire.resolve.errors import NotFound, UnknownNode
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.state.sessions.moves import Moves
    from sotbus.state.values import Caller
    from sotbus.supervision.following import Forwarder
    from sotbus.wire.fields import R, Request, Result

NOT_RECEIVED = (NotFound.code, "not_recipient")
"""The error codes which say that a session did not get a message on this node."""

THREADS = 2


class MovedService:
    """The handler of the operation ``moved``, and its caller for responses."""

    def __init__(self, auth: Authenticator, router: Router, moves: Moves, forwarder: Forwarder) -> None:
        self._auth = auth
        self._router = router
        self._links = router.links
        self._node = router.recipients.node
        self._moves = moves
        self._forwarder = forwarder
        self._threads = trio.CapacityLimiter(THREADS)

    async def find_former(self, caller: Caller, error: SotbusError, deadline: float) -> list[tuple[str, str]]:
        """Return each ID and host under which a caller may have got a message, given this node's ``error``."""
        if error.code not in NOT_RECEIVED or caller.sender is not None or not self._links.federated:
            return []
        bound_s = deadline - trio.current_time()
        sender = await self._auth.sender(caller, bound_s)
        return await in_thread(partial(self._moves.find_former, str(sender.recipient)), bound_s, self._threads)

    async def ask_former_nodes(
        self, request: Request[R], caller: Caller, error: SotbusError, deadline: float
    ) -> R | None:
        """Have a reply or acknowledgement made by the node that has its message. Return None if none has.

        *Errors*: SotbusError, from a node that has the message or could not be asked.
        """
        failure = None
        for session, host in await self.find_former(caller, error, deadline):
            moved = PeerMoved(host, session, request.op, request.payload())
            try:
                bound_s = deadline - trio.current_time()
                return request.result.read(await folder_nodes.call(self._router, host, moved, bound_s))
            except SotbusError as refusal:
                if refusal.outcome_unknown:
                    raise
                if refusal.code not in (*NOT_RECEIVED, UnknownNode.code):
                    failure = refusal
                    failure.hint = failure.hint or (
                        f"mail from this conversation's time on {host} is answered through that host; "
                        "try again later, or send to the sender's address"
                    )
        if failure is not None:
            raise failure
        return None

    async def serve(
        self,
        request: PeerMoved,
        caller: Caller,
        bound_s: float,
        send: Callable[[SendRequest, Caller, float], Awaitable[Result]],
        ack: Callable[[AckRequest, Caller, float], Awaitable[Result]],
    ) -> dict[str, Any]:
        """Perform a peer's request, or pass it on. *Errors*: Refused unless the comm folder shows such a move."""
        peer = self._links.peers[caller.name]
        rights.require(peer, Right.SEND)
        if (result := await folder_nodes.relay(self._router, peer, request.node, request, bound_s)) is not None:
            return result
        await in_thread(self._moves.update, bound_s, self._threads)
        node, known = self._moves.nodes.get(request.session), self._router.recipients.instances.with_id(request.session)
        if not (node and known):
            raise NotFound(f"{bounded(request.session)} has not moved to or from this node")
        if request.action == FILE:
            _require(node == self._node)
            await self._forwarder.file(request.session, StoredMessage(request.body), bound_s)
            return {}
        _require(node == peer.name or peer.role == Role.HUB)
        session = known[-1]
        label = self._router.recipients.names.of_session(session)
        public_label = session.handle if session.has_private_label else None
        sender = Sender(SenderKind.INSTANCE, session.instance, self._node, label, public_label=public_label)
        caller = replace(caller, sender=sender)
        if request.action == AckRequest.op:
            return await ack(AckRequest.read(request.body), caller, bound_s)
        if request.action == SendRequest.op and request.body.get("re"):
            return await send(SendRequest.read(request.body), caller, bound_s)
        raise BadRequest("moved: the action must be file, ack, or send with 're'")


def _require(condition: bool) -> None:
    if not condition:
        raise Refused("the comm folder shows that this conversation has moved to another node", "op_denied")
