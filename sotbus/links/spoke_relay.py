"""A hub's listing of its spokes for other nodes (docs/links.md, Forwarding)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.config.peers import Right
from sotbus.errors import Refused, SotbusError
from sotbus.links import rights
from sotbus.links.links import LIST_S
from sotbus.links.listing import NodeListing, failed, list_node
from sotbus.links.lookup import ROAMING_S, ask_own_boxes
from sotbus.machine.text import bounded, seconds
from sotbus.wire.kinds import RecipientKind, Role
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.resolve.errors import Unavailable, UnknownNode
from sotbus.wire.results import NodeAnswer, Recipients, Spoke, Spokes

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.wire.listing import Filter
    from sotbus.wire.results import Listed


class SpokeRelay:
    """The hub's side. *Errors* of every method: Refused with ``op_denied`` unless the caller may see the spokes.

    :param select: returns the names of the nodes that a selector in forwarded mail matches.
    """

    def __init__(self, links: Links, select: Callable[[str], list[str]]) -> None:
        self._links = links
        self._select = select

    def names(self, caller: Peer) -> Spokes:
        """Return the spokes that ``caller`` may list, and the colleagues' hubs."""
        found = Spokes(spokes=list(map(self._describe, other_spokes(self._links, caller).values())))
        if not caller.same_user or caller.targets is not None:
            return found
        if daemons := sorted(self._links.linked_daemons()):
            found["daemons"] = daemons
        if self._links.colleagues:
            found["colleagues"] = sorted(hub.name for hub in self._links.colleagues.values())
            if roaming := [name for name in found.colleagues if self._links.peers[name].roams]:
                found["roaming"] = roaming
        return found

    def _describe(self, peer: Peer) -> Spoke:
        spoke = Spoke(node=peer.name, selector=peer.host if self._select(peer.host) == [peer.name] else peer.name)
        if peer.roams:
            spoke["roams"] = True
        return spoke

    async def recipients(
        self, caller: Peer, node: str, deadline: float, wanted: Filter, *, states: bool
    ) -> NodeListing:
        """Return the recipients of one spoke that ``caller`` may see and send to.

        *Errors*: UnknownNode; Unavailable if the spoke does not answer, or would refuse forwarded mail.
        """
        if (spoke := other_spokes(self._links, caller).get(node)) is None:
            raise UnknownNode(f"unknown node {bounded(node)}")
        if lacks := lacking_options(spoke):
            raise Unavailable(f"on its hub, run 'sotbus keys trust {node} {lacks}'")
        found = await list_spoke(self._links, spoke, deadline, wanted, states=states)
        return (
            found if caller.targets is None else NodeListing(found.answer, _within_targets(caller, spoke, found.rows))
        )

    async def matches(self, caller: Peer, name: str, deadline: float) -> Recipients:
        """Return the other spokes' matches for a name that ``caller`` may send to; see :class:`PeerSpokeMatches`."""
        spokes = {
            node: spoke for node, spoke in other_spokes(self._links, caller).items() if not lacking_options(spoke)
        }
        found = Recipients(recipients=[], nodes=[])
        for listing in await ask_own_boxes(self._links, list(spokes), name, deadline):
            spoke = spokes[listing.answer.node]
            rows = _within_targets(caller, spoke, listing.rows)
            is_blocking = listing.answer.status != QueryStatus.OK and rights.may_reach(
                caller, rights.as_known(spoke), RecipientKind.HANDLE, name
            )
            if rows or is_blocking:
                found.recipients.extend(rows)
                found.nodes.append(listing.answer)
        return found

    def last_seen(self, caller: Peer, name: str) -> Recipients:
        """Return the other spokes that were last seen to have a name that ``caller`` may send to."""
        shown = [
            node
            for node, spoke in other_spokes(self._links, caller).items()
            if self._links.known_names.had(node, name)
            and rights.may_reach(caller, rights.as_known(spoke), RecipientKind.HANDLE, name)
        ]
        return Recipients(recipients=[], nodes=[NodeAnswer(node=node, status=QueryStatus.OK) for node in shown])


async def list_spoke(links: Links, spoke: Peer, deadline: float, wanted: Filter, *, states: bool) -> NodeListing:
    """List a spoke for another node. *Errors*: Unavailable if it does not answer, or would refuse forwarded mail."""
    await _check_takes_mail(links, spoke, deadline)
    found = await list_node(links, spoke.name, deadline, wanted=wanted, states=states)
    if found.answer.status != QueryStatus.OK:
        raise Unavailable(found.answer.detail)
    return found


async def _check_takes_mail(links: Links, spoke: Peer, deadline: float) -> None:
    """Check that a spoke is up and accepts forwarded mail. Its hello says so."""
    bound_s = max(0.0, min(deadline - trio.current_time(), LIST_S if spoke.in_view else ROAMING_S))
    try:
        with trio.fail_after(bound_s):
            hello = await links.greet(spoke.name)
        hello.check()
    except trio.TooSlowError:
        raise Unavailable(f"no answer within {seconds(bound_s)}") from None
    except SotbusError as error:
        raise Unavailable(failed(spoke.name, error).answer.detail) from error
    granted = hello.payload.get("allow")
    for right in (Right.LIST, Right.SEND, Right.RELAYED):
        if not isinstance(granted, list) or right not in granted:
            raise Unavailable(f"it does not grant its hub the right '{right}'")


def other_spokes(links: Links, caller: Peer) -> dict[str, Peer]:
    """Return the user's spokes except ``caller``, also those whose entries keep them from being listed.

    *Errors*: Refused unless it may see them.
    """
    rights.require(caller, Right.LIST)
    rights.require(caller, Right.FORWARD)
    spokes = {name: peer for name, peer in sorted(links.peers.items()) if peer.role in (Role.LINKED, Role.GUEST)}
    may_be_own = caller.same_user or links.here.startswith(f"{caller.user}.")
    if spokes.pop(caller.name, None) is None or not may_be_own:  # another user must not learn whether there are any
        raise Refused(f"it does not count {caller.name} as a spoke of the same user", "op_denied")
    others = {name: peer for name, peer in spokes.items() if peer.same_user or peer.user == caller.user}
    if others and not caller.same_user:
        remedy = f"if both boxes are yours, run 'sotbus keys trust {caller.name} --same-user' there"
        raise Refused(f"it does not count this node as the same user's; {remedy}", "op_denied")
    return others


def lacking_options(peer: Peer) -> str:
    """Return the options of ``keys trust`` that a hub's or a spoke's entry needs for listing through the hub."""
    needed = {
        "--same-user": peer.same_user,
        "--default-route": peer.default_route or peer.role != Role.HUB,
        f"--allow {Right.SEND},{Right.REPLY},{Right.LIST},{Right.FORWARD}": peer.is_federated or peer.role == Role.HUB,
    }
    return " ".join(option for option, is_set in needed.items() if not is_set)


def _within_targets(caller: Peer, spoke: Peer, rows: list[Listed]) -> list[Listed]:
    """Return the rows of a spoke that the caller's ``targets`` name. A session and its handles match together."""
    aliases: dict[str, list[str]] = {}
    for row in rows:
        if row.kind == RecipientKind.HANDLE:
            aliases.setdefault(row.instance, []).append(f"@{row.address.partition('@')[0]}")

    def is_target(row: Listed) -> bool:
        name = row.address.partition("@")[0]
        others = [row.instance] if row.kind == RecipientKind.HANDLE else aliases.get(name.partition("/")[0], [])
        return rights.may_reach(caller, rights.as_known(spoke), row.kind, name, *others)

    return [row for row in rows if is_target(row)]
