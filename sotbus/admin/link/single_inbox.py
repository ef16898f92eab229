"""The part of ``sotbus link --inbox`` that points other boxes at the person's inbox on this one.

In a login pool, the first host is changed. Each other host follows when an agent next starts or ends a turn there.
Until then the first host passes its mail on; after ``unlink``, its mail for the person fails until then.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from sotbus.admin.link import inbox_rights
from sotbus.admin.link.facts import Change, LinkFacts
from sotbus.admin.link.inbox_state import InboxState
from sotbus.admin.link.side import Side
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.text import counted
from sotbus.wire.boxes import command_on
from sotbus.wire.kinds import Role
from sotbus.wire.label import HUMAN
from sotbus.wire.resolve.nodes import KnownNode, select


class SingleInbox:
    """The planned changes to ``human.inbox``. *Errors* of all methods: SotbusError.

    ``senders`` are the boxes whose configs will name the inbox on ``home``, with their states before that.

    :param named: the box that the user named.
    :param hub: the hub of ``named``, if that is a third box.
    :param recorded: the nodes that ``sotbus on`` can reach.
    """

    def __init__(self, home: Side, named: Side, hub: Side | None, recorded: Collection[str]) -> None:
        self._home, self._recorded = home, recorded
        self._hubs: dict[Side, Side | None] = {}
        self._own = home.inbox()
        self.address = f"{self._own.name}@{home.facts.name}"
        self.senders: dict[Side, InboxState] = {}
        if self._own.follows_pool:
            raise BadRequest(
                f"{home.facts.host} uses the inbox of its login pool, and cannot have its own; nothing was changed",
                hint=f"run this command on {home.facts.hub_host}",
            )
        if not named.inbox().follows_pool:
            self.include(named, hub)
        elif not hub and named.facts.hub_host != home.facts.host.lower():
            raise BadRequest(
                f"{named.facts.host} takes its settings from the first host of its login pool; nothing was changed",
                hint=f"link with that host, {named.facts.hub_host}",
            )
        if hub and (named.facts.in_pool or _uses_inbox(hub, named.facts)):
            self.include(hub, None)

    @property
    def sides(self) -> list[Side]:
        return [self._home, *self.senders]

    def include(self, side: Side, hub: Side | None) -> None:
        """Add a sender, whose mail may pass through ``hub``. Refuse if that would hide unread mail."""
        side.do("require_control")
        self._hubs[side] = hub
        self.senders[side] = state = side.inbox()
        self._require_read(side, state.unread)

    def left_out(self, side: Side) -> list[str]:
        """Return the nodes of a sender's pool that neither copy its config nor are included."""
        included = {other.facts.name for other in self.sides}
        return [node for node in self.senders[side].independent if node not in included]

    def check_rights(self, changes: Mapping[Side, Change]) -> None:
        """Check that each sender's mail will arrive once these changes are made."""

        def planned(side: Side) -> LinkFacts:
            return (
                replace(side.facts, peers=(changes[side].entry, *side.facts.peers)) if side in changes else side.facts
            )

        for side, state in self.senders.items():
            hub = planned(between) if (between := self._hubs[side]) else None
            inbox_rights.check(planned(side), planned(self._home), hub, self._own.name, relays=state.leads_pool)

    def describe(self, side: Side) -> Iterator[str]:
        """Yield the lines of the plan for one box; none if its setting stays."""
        if side is self._home:
            yield f"{'keep' if self._own.is_own else 'create'} your inbox here, as {self.address}"
            if self._own.node:
                yield f"stop sending to {self._own.configured}; earlier mail stays there"
        elif state := self.senders.get(side):
            former = f", instead of {state.configured}" if state.node and state.configured != self.address else ""
            yield f"send mail for {HUMAN} to {self.address}{former}"
            if state.leads_pool:
                yield "so do the other hosts of its login pool, and those that join it later"
            for node in self.left_out(side):
                yield f"except {node}, which has its own config and was not reached; link it with --inbox too"
            if state.is_own and side.facts.is_set_up:
                yield f"close its own inbox, {state.name}, which has no unread mail; 'sotbus unlink' reopens it"
                others = (peer for peer in side.facts.peers if peer != side.facts.entry_for(self._home.facts))
                if any(peer.same_user and not (state.leads_pool and peer.role == Role.GUEST) for peer in others):
                    yield f"if another box uses {state.name}@{side.facts.host} as its inbox, link it with --inbox too"

    def write(self) -> None:
        """Change the configs. The caller restarts the nodes, and commits or undoes the changes."""
        self._home.do("keep_inbox", [side.facts.name for side in self.senders])
        for side in self.senders:
            side.do("point_inbox", self.address)

    def verify(self) -> None:
        """Check that the restarted nodes use the inbox, and that no mail reached a closed one since the plan."""
        for side in self.sides:
            side.do("require_inbox", self.address)
        for side, state in self.senders.items():
            if state.is_own:
                self._require_read(side, side.count_unread(state.name))

    def _require_read(self, side: Side, unread: int) -> None:
        if unread:
            has_route = side.facts.name in self._recorded or not side.ssh
            first = "" if has_route else "link without --inbox, "
            raise SotbusError(
                f"the inbox on {side.facts.host} has {counted(unread, 'unread message')}, which --inbox would hide; "
                "nothing was changed",
                hint=f"{first}read it with '{command_on(side.facts.host, 'poll')}', then run this command again",
            )


def _uses_inbox(side: Side, other: LinkFacts) -> bool:
    """Check whether a box sends the person's mail to ``other``."""
    entry = side.facts.entry_for(other)
    node = side.inbox().node
    return bool(entry and node and select(node, [KnownNode(entry.user, entry.host, entry.nickname or "")]))
