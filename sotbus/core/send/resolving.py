"""The resolve stage of a send, which finds a message's destination.

:class:`sotbus.links.routing.Router` knows the rules for addresses. This module chooses the rule for each message.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from sotbus.wire.address import parse, without_subagent
from sotbus.wire.resolve.errors import Ambiguous, Gone, NotFound

if TYPE_CHECKING:
    from sotbus.core.send.deliveries import Deliveries
    from sotbus.links.routing import Router
    from sotbus.state.values import Dispatch, Indexed, Outgoing
    from sotbus.wire.resolve.local import ResolvedTarget, ResolveResult

FindHeir = Callable[[str], tuple[str, str] | None]


class Resolver:
    """The source of each message's destination, with the cache of sessions that were found on other nodes.

    :param deliveries: stores a reply whose recipient is gone.
    :param find_heir: see :meth:`Successors.heir`. The heir gets a reply that cannot be queued for the asker.
    """

    def __init__(self, router: Router, deliveries: Deliveries, find_heir: FindHeir) -> None:
        self._router = router
        self._deliveries = deliveries
        self._find_heir = find_heir

    def resolve(self, new: Outgoing) -> Awaitable[ResolveResult]:
        """Find a message's destination, or the reason why it has none. *Errors*: SotbusError."""
        if new.replied_to is not None:
            return self._resolve_reply(new, new.replied_to)
        if new.sender.is_remote and "notice" in new.fields:
            return self._resolve_peers_notice(new)
        if new.sender.is_remote:
            return self._router.resolve_for_peer(new.to, new.deadline, new.hop)
        return self._router.resolve(new.to, new.deadline, new.hop)

    def cached(self, new: Outgoing) -> ResolvedTarget | None:
        """Return the node on which a local sender's recipient was recently found running, or None. No I/O."""
        if new.hop.peer:
            return None
        return self._router.nodes.cached(new.to)

    def confirm(self, new: Outgoing, found: ResolveResult, sent: Dispatch) -> Dispatch:
        """Cache a destination that has taken its message. Return ``sent`` with the nodes that could not be asked."""
        self._router.nodes.remember(new.to, found)
        if found.unreachable:
            return sent._replace(unreachable=found.unreachable)
        return sent

    def forget(self, new: Outgoing) -> None:
        """Drop the cached destination of a message's recipient."""
        self._router.nodes.forget(new.to)

    async def _resolve_peers_notice(self, new: Outgoing) -> ResolveResult:
        """Resolve another node's notice. One that cannot be queued for its session goes to that session's heir."""
        found = await self._router.resolve_for_peer(new.to, new.deadline, new.hop)
        if not isinstance(found.outcome, Ambiguous | Gone):
            return found
        heir = self._find_heirs_id(str(parse(new.to).recipient))
        if heir is None:
            return found
        return await self._router.resolve_for_peer(heir, new.deadline, new.hop)

    async def _resolve_reply(self, reply: Outgoing, question: Indexed) -> ResolveResult:
        """Resolve a reply to its asker, or else to the asker's heir. If both are gone, store it with its thread."""
        found = await self._router.resolve_reply(question, reply.deadline)
        if isinstance(found.outcome, Gone):
            heir = self._find_heirs_id(without_subagent(question.sender))
            if heir is not None:
                found = await self._router.resolve_reply(question._replace(sender=heir), reply.deadline)
        if isinstance(found.outcome, Gone | NotFound):
            stored_line = await self._deliveries.keep(reply)
            if stored_line:
                raise Gone(f"{found.outcome}. Your reply was saved; run 'sotbus thread {question.thread}' to see it")
        return found

    def _find_heirs_id(self, session_id: str) -> str | None:
        heir = self._find_heir(session_id)
        if heir is None:
            return None
        heirs_id, _node = heir
        return heirs_id
